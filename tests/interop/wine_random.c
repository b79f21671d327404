// A replacement for bcryptprimitives.dll, which Wine 8 lacks. Rust's standard library and the getrandom crate get
// random numbers from the DLL's ProcessPrng function, and a program that imports it won't start without the DLL.

#include <windows.h>

#include <ntsecapi.h>

__declspec(dllexport) BOOL WINAPI ProcessPrng(BYTE *data, SIZE_T length) {
    return RtlGenRandom(data, (ULONG)length);
}

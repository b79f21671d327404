// bcryptprimitives.dll for Wine 8, which lacks it. Rust's standard library and the crate getrandom get their
// random numbers from its function ProcessPrng, and no program that imports it would start.

#include <windows.h>

#include <ntsecapi.h>

__declspec(dllexport) BOOL WINAPI ProcessPrng(BYTE *data, SIZE_T length) {
    return RtlGenRandom(data, (ULONG)length);
}

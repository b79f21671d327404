// Lets days pass in an instant for the processes that have this library in LD_PRELOAD.
// shifted_clock.py builds it, and decides when time is skipped.
//
// A shift of the processes' clocks alone would not make a record old, because leaselock takes the age
// of a record from the store, and the clock of a directory store is the kernel's. So we also translate
// the times of files. Each real time is moved by the skips that came before it: a file from before a
// skip keeps its date, and so grows old. libfaketime cannot do that, since it moves all files alike.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

// The file SHIFTED_CLOCK has this size, and is an array of skips that ends with zeros.
#define FILE_BYTES 4096

struct skip {
    int64_t real_nanoseconds;
    int64_t skipped_seconds;
};

static const volatile struct skip *skips;

// The file is mapped, so that a running emulator sees a new skip without a system call for each reading.
__attribute__((constructor)) static void map_skips(void) {
    const char *path = getenv("SHIFTED_CLOCK");
    int file = path ? open(path, O_RDONLY) : -1;
    skips = mmap(NULL, FILE_BYTES, PROT_READ, MAP_SHARED, file, 0);
    if (skips == MAP_FAILED) {
        abort();
    }
    close(file);
}

// The seconds that were skipped up to a real time. The constructors of other libraries may ask before ours has run.
static int64_t skipped_before(int64_t seconds, int64_t nanoseconds) {
    int64_t skipped = 0;
    for (const volatile struct skip *skip = skips; skip && skip->real_nanoseconds != 0; skip++) {
        if (skip->real_nanoseconds <= seconds * 1000000000 + nanoseconds) {
            skipped += skip->skipped_seconds;
        }
    }
    return skipped;
}

#define SHIFT(time) ((time).tv_sec += skipped_before((time).tv_sec, (time).tv_nsec))

// Declares `real` as the function of the C library that we replace.
#define REAL(name)                     \
    static __typeof__(name) *real;     \
    if (!real) {                       \
        real = dlsym(RTLD_NEXT, #name); \
    }

int clock_gettime(clockid_t clock, struct timespec *now) {
    REAL(clock_gettime);
    int result = real(clock, now);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        SHIFT(*now);
    }
    return result;
}

int gettimeofday(struct timeval *now, void *zone) {
    (void)zone;
    struct timespec exact;
    int result = clock_gettime(CLOCK_REALTIME, &exact);
    now->tv_sec = exact.tv_sec;
    now->tv_usec = exact.tv_nsec / 1000;
    return result;
}

time_t time(time_t *now) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    if (now) {
        *now = exact.tv_sec;
    }
    return exact.tv_sec;
}

// Rust's standard library reads all metadata of files with this call.
int statx(int folder, const char *path, int flags, unsigned int mask, struct statx *status) {
    REAL(statx);
    int result = real(folder, path, flags, mask, status);
    if (result == 0) {
        SHIFT(status->stx_mtime);
    }
    return result;
}

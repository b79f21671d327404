// An LD_PRELOAD library that lets tests skip days in an instant. shifted_clock.py builds it and adds the skips.
//
// Shifting the process clock alone wouldn't age a record: leaselock gets a record's age from the store, and a
// directory store's timestamps come from the kernel. So we translate file times too. Each real timestamp is shifted
// only by the skips that preceded it, so a file written before a skip keeps its date and appears older afterwards.
// libfaketime can't do this, because it shifts all files by the same amount.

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

// Size of the file named by SHIFTED_CLOCK, which holds a zero-terminated array of `struct skip`.
#define FILE_BYTES 4096

struct skip {
    int64_t real_nanoseconds;
    int64_t skipped_seconds;
};

static const volatile struct skip *skips;

// Maps the file, so that a running emulator sees new skips without a system call on every clock read.
__attribute__((constructor)) static void map_skips(void) {
    const char *path = getenv("SHIFTED_CLOCK");
    int file = path ? open(path, O_RDONLY) : -1;
    skips = mmap(NULL, FILE_BYTES, PROT_READ, MAP_SHARED, file, 0);
    if (skips == MAP_FAILED) {
        abort();
    }
    close(file);
}

// Returns the total seconds skipped up to the given real time. `skips` can be null, because another library's
// constructor may call us before ours has run.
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

// Declares `real` as the libc function that we're overriding.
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

// Rust's standard library uses this call for all file metadata.
int statx(int folder, const char *path, int flags, unsigned int mask, struct statx *status) {
    REAL(statx);
    int result = real(folder, path, flags, mask, status);
    if (result == 0) {
        SHIFT(status->stx_mtime);
    }
    return result;
}

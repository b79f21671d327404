// Gives a Linux program some of macOS's limits, so that it takes the branches that it would take there. Load it with
// LD_PRELOAD.
//
// - There is no /proc, and no subreaper.
// - Paths and link targets have at most 1023 bytes, and a new name must be valid UTF-8.
// - With LIKE_MACOS_SMB set, the C library's fsync fails as F_FULLFSYNC does on an SMB mount. Rust's `sync_all` uses
//   those two, while rustix's `fsync` goes straight to the kernel.
//
// File names stay case-sensitive, and code that is compiled only for macOS doesn't run.
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <unistd.h>

#define REAL(function) ((__typeof__(&function))dlsym(RTLD_NEXT, #function))

enum { LONGEST_PATH = 1023 };

static bool fails_with(int code) {
    errno = code;
    return true;
}

static bool is_utf8(const char *text) {
    int missing = 0;
    for (const unsigned char *byte = (const unsigned char *)text; *byte; byte++) {
        bool is_continuation = (*byte & 0xc0) == 0x80;
        if (is_continuation != (missing > 0) || *byte > 0xf4) return false;
        missing = is_continuation ? missing - 1 : (*byte >= 0xc0) + (*byte >= 0xe0) + (*byte >= 0xf0);
    }
    return missing == 0;
}

// These two set errno if they return true.
static bool cannot_find(const char *path) {
    if (strlen(path) > LONGEST_PATH) return fails_with(ENAMETOOLONG);
    if (strcmp(path, "/proc") == 0 || strncmp(path, "/proc/", 6) == 0) return fails_with(ENOENT);
    return false;
}

static bool cannot_create(const char *path) { return cannot_find(path) || (!is_utf8(path) && fails_with(EILSEQ)); }

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    mode_t mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, mode_t) : 0;
    va_end(rest);
    return (flags & O_CREAT ? cannot_create(path) : cannot_find(path)) ? -1 : REAL(open64)(path, flags, mode);
}

DIR *opendir(const char *path) { return cannot_find(path) ? NULL : REAL(opendir)(path); }

int statx(int directory, const char *path, int flags, unsigned mask, struct statx *status) {
    // Rust probes for this call with null pointers, although the declaration forbids them.
    const char *volatile given = path;
    return given && cannot_find(given) ? -1 : REAL(statx)(directory, path, flags, mask, status);
}

int mkdir(const char *path, mode_t mode) { return cannot_create(path) ? -1 : REAL(mkdir)(path, mode); }

int rename(const char *from, const char *to) {
    return cannot_find(from) || cannot_create(to) ? -1 : REAL(rename)(from, to);
}

int symlink(const char *target, const char *path) {
    bool is_too_long = strlen(target) > LONGEST_PATH && fails_with(ENAMETOOLONG);
    return is_too_long || cannot_create(path) ? -1 : REAL(symlink)(target, path);
}

int fsync(int file) { return getenv("LIKE_MACOS_SMB") && fails_with(ENOTSUP) ? -1 : REAL(fsync)(file); }

int prctl(int option, ...) {
    unsigned long words[4];
    va_list rest;
    va_start(rest, option);
    for (int index = 0; index < 4; index++) words[index] = va_arg(rest, unsigned long);
    va_end(rest);
    if (option == PR_SET_CHILD_SUBREAPER && fails_with(EINVAL)) return -1;
    return REAL(prctl)(option, words[0], words[1], words[2], words[3]);
}

// An LD_PRELOAD library that stalls a Delta Lake commit in a directory, just before its rename. See table_scenes.py.
//
// It creates the file named by HELD_RENAME, and lets the rename proceed once the test has deleted that file. We can't
// stall the job from Python, because Delta looks for other jobs' commits immediately before the rename.

#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int rename(const char *from, const char *to) {
    const char *marker = getenv("HELD_RENAME");
    if (marker && strstr(to, "/_delta_log/")) {
        close(creat(marker, 0600));
        while (access(marker, F_OK) == 0) {
            usleep(10000);
        }
    }
    return renameat(AT_FDCWD, from, AT_FDCWD, to);
}

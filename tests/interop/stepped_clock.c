// A fake clock for Debian's cron. Time advances only when the daemon calls `sleep`, which skips the delay.
// test_schedulers.py builds this library and loads it with LD_PRELOAD.
//
// The clock doesn't advance until the daemon's jobs have exited, so cron fires at the same times even on a very busy
// host. If the clock simply ran fast, cron would mistake every stall for a clock change.

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static time_t now, end;
static pid_t daemon_process;

// Both environment variables are Unix timestamps in seconds.
__attribute__((constructor)) static void start(void) {
    now = atoll(getenv("STEPPED_CLOCK_START"));
    end = atoll(getenv("STEPPED_CLOCK_END"));
    daemon_process = getpid();
}

time_t time(time_t *result) {
    if (result) {
        *result = now;
    }
    return now;
}

unsigned int sleep(unsigned int seconds) {
    if (getpid() != daemon_process) {
        return 0;
    }
    while (wait(NULL) > 0 || errno == EINTR) {
    }
    now += seconds;
    if (now >= end) {
        _exit(0);
    }

    // Jobs don't run on this clock, so they read the time from this file.
    FILE *file = fopen("/run/now", "w");
    fprintf(file, "%lld\n", (long long)now);
    fclose(file);
    return 0;
}

// Stubbed out because the real call is forbidden in a user namespace, which would stop cron from starting any job.
int initgroups(const char *user, gid_t group) {
    (void)user;
    (void)group;
    return 0;
}

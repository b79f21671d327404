// A clock for Debian's cron on which time passes only when the daemon sleeps, and then at once.
// schedulers.py builds it, and puts it into LD_PRELOAD.
//
// The daemon's jobs end before the clock moves on, so even a very busy host gives the same firings.
// With a clock that merely ran fast, cron would take each stall for a change of the time.

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

static time_t now, end;
static pid_t daemon_process;

// Both variables are seconds since 1970.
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

    // The jobs do not have this clock, so they read the time here.
    FILE *file = fopen("/run/now", "w");
    fprintf(file, "%lld\n", (long long)now);
    fclose(file);
    return 0;
}

// A user namespace forbids this call, and cron would then start no job.
int initgroups(const char *user, gid_t group) {
    (void)user;
    (void)group;
    return 0;
}

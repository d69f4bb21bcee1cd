/* Moves a program's wall clock by TEST_CLOCK_OFFSET seconds, through LD_PRELOAD. tests/run.sh builds it for QUIRE_TEST_TIME.
 *
 * libfaketime does not suit the whole suite: it fails in a program that changes its user, and long tests time out under it. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

/* A deadline above this is of the wall clock; the monotonic one counts from the boot. */
#define MIN_WALL_CLOCK_SECONDS 1000000000

static time_t offset;
static int (*next_gettime)(clockid_t, struct timespec *);
static int (*next_timedwait)(pthread_cond_t *, pthread_mutex_t *, const struct timespec *);

__attribute__((constructor)) static void start(void) {
    const char *text = getenv("TEST_CLOCK_OFFSET");
    offset = text ? atoll(text) : 0;

    next_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    next_timedwait = dlsym(RTLD_NEXT, "pthread_cond_timedwait");
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    /* Other libraries' constructors may run before this one's. */
    int result = next_gettime ? next_gettime(clock, now) : (int)syscall(SYS_clock_gettime, clock, now);

    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        now->tv_sec += offset;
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

time_t time(time_t *result) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);

    if (result) {
        *result = now.tv_sec;
    }
    return now.tv_sec;
}

int pthread_cond_timedwait(pthread_cond_t *condition, pthread_mutex_t *mutex, const struct timespec *deadline) {
    struct timespec real = *deadline;
    if (real.tv_sec > MIN_WALL_CLOCK_SECONDS) {
        real.tv_sec -= offset;
    }
    return next_timedwait(condition, mutex, &real);
}

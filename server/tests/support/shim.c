// A library for LD_PRELOAD that moves the wall clock and makes syncs hang. The file $SHIM_STATE
// holds two 64-bit numbers, which the test may change at any time.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static volatile struct {
    int64_t seconds_ahead, syncs_hang;
} *state;
static int (*real_clock)(clockid_t, struct timespec *);

__attribute__((constructor)) static void begin(void) {
    int fd = open(getenv("SHIM_STATE"), O_RDONLY | O_CLOEXEC);
    void *mapped = mmap(NULL, sizeof *state, PROT_READ, MAP_SHARED, fd, 0);
    if (mapped == MAP_FAILED) abort();
    close(fd);
    state = mapped;
    real_clock = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = real_clock ? real_clock(clock, now) : syscall(SYS_clock_gettime, clock, now);
    if (!result && state && clock == CLOCK_REALTIME) now->tv_sec += state->seconds_ahead;
    return result;
}

int fsync(int fd) {
    while (state->syncs_hang) usleep(10000);
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    while (state->syncs_hang) usleep(10000);
    return syscall(SYS_fdatasync, fd);
}

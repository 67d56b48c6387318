// A library for LD_PRELOAD that moves the wall clock and makes syncs hang or slow. The file
// $SHIM_STATE holds four 64-bit numbers, which the test may change at any time.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <ucontext.h>
#include <unistd.h>

static volatile struct {
    int64_t seconds_ahead, syncs_hang, sync_micros, syncs_per_second;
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

static int64_t micros_now(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

// Waits for a device that serves one sync at a time.
static void take_turn(int64_t rate) {
    static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
    static int64_t busy_until;
    pthread_mutex_lock(&lock);
    int64_t now = micros_now();
    busy_until = (busy_until > now ? busy_until : now) + 1000000 / rate;
    int64_t wait = busy_until - now;
    pthread_mutex_unlock(&lock);
    usleep(wait);
}

static void wait_for_disk(void) {
    while (state->syncs_hang) usleep(10000);
    if (state->sync_micros) usleep(state->sync_micros);
    int64_t rate = state->syncs_per_second;
    if (rate) take_turn(rate);
}

// With $SHIM_FOLDER_SYNCS, the sync of a folder fails with that error number.
int fsync(int fd) {
    const char *error = getenv("SHIM_FOLDER_SYNCS");
    struct stat file;
    if (error && !fstat(fd, &file) && S_ISDIR(file.st_mode)) {
        errno = atoi(error);
        return -1;
    }
    wait_for_disk();
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    wait_for_disk();
    return syscall(SYS_fdatasync, fd);
}

// With $SHIM_REMOVALS=stall, the removal of a tree takes the segments last, and hangs before them.
int unlinkat(int folder, const char *name, int flags) {
    const char *mode = getenv("SHIM_REMOVALS"), *suffix = strrchr(name, '.');
    int stalls = mode && !strcmp(mode, "stall");
    if (stalls && suffix && !strcmp(suffix, ".log")) return 0;
    int result = syscall(SYS_unlinkat, folder, name, flags);
    while (stalls && result && errno == ENOTEMPTY) sleep(1);
    return result;
}

// With $SHIM_FOLDERS, no partition's folder can be renamed. The value "mounted" makes each look
// like a mount point, and any other like a folder in a layer of an image.
static int error_of_folder(const char *path) {
    const char *mode = getenv("SHIM_FOLDERS"), *name = strstr(path, "/partitions/");
    if (!mode || !name || strpbrk(name + strlen("/partitions/"), "./") || access(path, F_OK)) return 0;
    return strcmp(mode, "mounted") ? EXDEV : EBUSY;
}

int rename(const char *from, const char *to) {
    int error = error_of_folder(from);
    if (!error) return syscall(SYS_renameat2, AT_FDCWD, from, AT_FDCWD, to, 0);
    errno = error;
    return -1;
}

int rmdir(const char *path) {
    if (error_of_folder(path) != EBUSY) return syscall(SYS_unlinkat, AT_FDCWD, path, AT_REMOVEDIR);
    errno = EBUSY;
    return -1;
}

// As its unused second argument, this lets a call of syncfs pass the filter.
#define HAS_WAITED 0x5ca1ab1e

static int is_syncfs_missing;

static void on_syncfs(int signal, siginfo_t *info, void *context) {
    mcontext_t *machine = &((ucontext_t *)context)->uc_mcontext;
#if defined(__x86_64__)
    greg_t fd = machine->gregs[REG_RDI], *result = &machine->gregs[REG_RAX];
#else
    unsigned long long fd = machine->regs[0], *result = machine->regs;
#endif
    if (is_syncfs_missing) {
        *result = -ENOSYS;
        return;
    }
    int error = errno;
    wait_for_disk();
    *result = syscall(SYS_syncfs, fd, HAS_WAITED) ? -errno : 0;
    errno = error;
}

// The node calls syncfs without the C library. With $SHIM_SYNCFS that is turned into a signal,
// and with the value "missing" the call fails.
__attribute__((constructor)) static void trap_syncfs(void) {
    struct sigaction action = {.sa_sigaction = on_syncfs, .sa_flags = SA_SIGINFO};
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_syncfs, 0, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[1])),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, HAS_WAITED, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRAP),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    const char *mode = getenv("SHIM_SYNCFS");
    is_syncfs_missing = mode && !strcmp(mode, "missing");
    if (mode &&
        (sigaction(SIGSYS, &action, NULL) || prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) ||
         prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program)))
        abort();
}

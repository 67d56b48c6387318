// A library for LD_PRELOAD that records what a power cut would leave of the files below
// $POWER_DATA. Each sync copies the file to $POWER_STATE/{inode}. A link {inode}.live keeps the
// file system from giving that number to another file.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <limits.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <ucontext.h>
#include <unistd.h>

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

static void must(int holds, const char *what) {
    if (!holds) {
        perror(what);
        abort();
    }
}

static char *state(char *path, ino_t inode, const char *ending) {
    snprintf(path, PATH_MAX, "%s/%llu%s", getenv("POWER_STATE"), (unsigned long long)inode, ending);
    return path;
}

static void record(int fd) {
    char opened[64], live[PATH_MAX], next[PATH_MAX], synced[PATH_MAX];
    struct stat file;
    if (fstat(fd, &file) || !S_ISREG(file.st_mode)) return;
    snprintf(opened, sizeof opened, "/proc/self/fd/%d", fd);
    if (linkat(AT_FDCWD, opened, AT_FDCWD, state(live, file.st_ino, ".live"), AT_SYMLINK_FOLLOW)) {
        if (errno == ENOENT) return;
        must(errno == EEXIST, live);
    }
    pthread_mutex_lock(&lock);
    int from = open(live, O_RDONLY | O_CLOEXEC);
    int to = open(state(next, file.st_ino, ".next"), O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    ssize_t copied;
    while ((copied = sendfile(to, from, NULL, INT_MAX)) > 0) {}
    must(!copied && !rename(next, state(synced, file.st_ino, "")), next);
    close(from);
    close(to);
    pthread_mutex_unlock(&lock);
}

int fsync(int fd) {
    record(fd);
    return 0;
}

int fdatasync(int fd) {
    return fsync(fd);
}

static int record_path(const char *path, const struct stat *file, int kind, struct FTW *place) {
    int fd = kind == FTW_F ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (fd >= 0) {
        record(fd);
        close(fd);
    }
    return 0;
}

static void on_syncfs(int signal, siginfo_t *info, void *context) {
    int error = errno;
    // A walk fails if another thread removes a directory under it.
    while (nftw(getenv("POWER_DATA"), record_path, 16, FTW_PHYS)) must(errno == ENOENT, "a walk");
#if defined(__x86_64__)
    ((ucontext_t *)context)->uc_mcontext.gregs[REG_RAX] = 0;
#else
    ((ucontext_t *)context)->uc_mcontext.regs[0] = 0;
#endif
    errno = error;
}

// The program calls syncfs without the C library, so the call is turned into a signal.
__attribute__((constructor)) static void trap_syncfs(void) {
    struct sigaction action = {.sa_sigaction = on_syncfs, .sa_flags = SA_SIGINFO};
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_syncfs, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRAP),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    must(!sigaction(SIGSYS, &action, NULL) && !prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) &&
             !prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program),
         "trapping syncfs");
}

// A library for LD_PRELOAD that fails chosen syncs as Linux does: the unsynced bytes count as
// clean, and no later sync writes them. It watches the files below $FAILED_SYNCS_DATA, and keeps
// its state in $FAILED_SYNCS_STATE, so that it outlasts the process:
//
//   {inode}.live    a link to the file: what the page cache has
//   {inode}.disk    what a power cut would leave of it
//   {inode}.dirty   the ranges that were written since its last sync
//   armed/{name}    a pattern; the next sync of a matching path fails. After a leading '!' the
//                   pages are also evicted
//   fired/{name}    the inode whose sync has failed
//   folders         the directories that were synced, one a line
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <ucontext.h>
#include <unistd.h>

struct range {
    off_t start, len;
};

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

static void must(int holds, const char *what) {
    if (!holds) {
        perror(what);
        abort();
    }
}

static char *state(char *path, const char *folder, const char *name) {
    snprintf(path, PATH_MAX, "%s/%s%s", getenv("FAILED_SYNCS_STATE"), folder, name);
    return path;
}

static char *part(char *path, ino_t inode, const char *ending) {
    char number[32];
    snprintf(number, sizeof number, "%llu", (unsigned long long)inode);
    return state(path, number, ending);
}

static int open_part(ino_t inode, const char *ending, int flags) {
    char path[PATH_MAX];
    int fd = open(part(path, inode, ending), flags | O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    must(fd >= 0, path);
    return fd;
}

static void name_of(int fd, char *path) {
    char link[64];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t len = readlink(link, path, PATH_MAX - 1);
    path[len < 0 ? 0 : len] = 0;
}

// What `from` lacks is copied as zeros.
static void copy(int from, int to, struct range range) {
    char *bytes = calloc(1, range.len + 1);
    must(bytes && pread(from, bytes, range.len, range.start) >= 0, "reading a range");
    must(syscall(SYS_pwrite64, to, bytes, range.len, range.start) == range.len, "writing a range");
    free(bytes);
}

static int is_watched(int fd, struct stat *file, char *path) {
    if (fstat(fd, file) || !S_ISREG(file->st_mode)) return 0;
    const char *data = getenv("FAILED_SYNCS_DATA");
    name_of(fd, path);
    return !strncmp(path, data, strlen(data));
}

// What a file holds when it is first seen is on the disk. `0` for a file without a name.
static int follow(const char *path, const struct stat *file) {
    char live[PATH_MAX];
    if (link(path, part(live, file->st_ino, ".live"))) return errno == EEXIST;
    int from = open_part(file->st_ino, ".live", 0), to = open_part(file->st_ino, ".disk", 0);
    copy(from, to, (struct range){0, file->st_size});
    close(from);
    close(to);
    return 1;
}

static ssize_t write_slices(int fd, const struct iovec *slices, int count, off_t at) {
    ssize_t total = 0;
    for (; count > 0; slices++, count--) {
        ssize_t written = syscall(SYS_pwrite64, fd, slices->iov_base, slices->iov_len, at + total);
        if (written < 0) return total > 0 ? total : -1;
        total += written;
        if ((size_t)written < slices->iov_len) break;
    }
    return total;
}

// The range is noted first: a kill in between leaves one that was not written, which is harmless.
static ssize_t write_at(int fd, const struct iovec *slices, int count, off_t at) {
    char path[PATH_MAX];
    struct stat file;
    int is_locked = is_watched(fd, &file, path);
    if (is_locked) {
        pthread_mutex_lock(&lock);
        struct range range = {at < 0 ? lseek(fd, 0, SEEK_CUR) : at, 0};
        for (int index = 0; index < count; index++) range.len += slices[index].iov_len;
        if (follow(path, &file)) {
            int dirty = open_part(file.st_ino, ".dirty", O_APPEND);
            must(syscall(SYS_write, dirty, &range, sizeof range) > 0, "noting a range");
            close(dirty);
        }
    }
    ssize_t written = at < 0 ? syscall(SYS_writev, fd, slices, count)
                             : write_slices(fd, slices, count, at);
    int error = errno;
    if (is_locked) pthread_mutex_unlock(&lock);
    errno = error;
    return written;
}

ssize_t write(int fd, const void *bytes, size_t len) {
    return write_at(fd, &(struct iovec){(void *)bytes, len}, 1, -1);
}

ssize_t writev(int fd, const struct iovec *slices, int count) {
    return write_at(fd, slices, count, -1);
}

ssize_t pwrite64(int fd, const void *bytes, size_t len, off64_t at) {
    return write_at(fd, &(struct iovec){(void *)bytes, len}, 1, at);
}

static void on_pwritev(int signal, siginfo_t *info, void *context) {
    mcontext_t *machine = &((ucontext_t *)context)->uc_mcontext;
#if defined(__x86_64__)
    greg_t *all = machine->gregs, *result = &all[REG_RAX];
    greg_t args[] = {all[REG_RDI], all[REG_RSI], all[REG_RDX], all[REG_R10]};
#else
    unsigned long long *args = machine->regs, *result = args;
#endif
    int error = errno;
    ssize_t written = write_at(args[0], (const struct iovec *)args[1], args[2], args[3]);
    *result = written < 0 ? -errno : written;
    errno = error;
}

// The node makes this system call without the C library, so it is turned into a signal.
__attribute__((constructor)) static void trap_pwritev(void) {
    struct sigaction action = {.sa_sigaction = on_pwritev, .sa_flags = SA_SIGINFO};
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_pwritev, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRAP),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {sizeof filter / sizeof *filter, filter};
    must(!sigaction(SIGSYS, &action, NULL) && !prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) &&
             !prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program),
         "trapping pwritev");
}

enum fate { SYNCED, FAILED, EVICTED };

// Takes a fault that is armed for `path`, and moves it to the folder `fired`.
static enum fate take_fault(const char *path, ino_t inode) {
    char armed[PATH_MAX], fired[PATH_MAX];
    enum fate fate = SYNCED;
    DIR *faults = opendir(state(armed, "armed", ""));
    must(faults != NULL, armed);
    for (struct dirent *fault; fate == SYNCED && (fault = readdir(faults));) {
        char pattern[PATH_MAX] = {0};
        int fd = open(state(armed, "armed/", fault->d_name), O_RDWR | O_CLOEXEC);
        if (fd < 0) continue;
        int evicts = read(fd, pattern, sizeof pattern - 1) > 0 && pattern[0] == '!';
        if (!fnmatch(pattern + evicts, path, 0)) {
            int len = snprintf(pattern, sizeof pattern, "%llu", (unsigned long long)inode);
            must(!ftruncate(fd, len) && syscall(SYS_pwrite64, fd, pattern, len, 0L) == len, armed);
            must(!rename(armed, state(fired, "fired/", fault->d_name)), fired);
            fate = evicts ? EVICTED : FAILED;
        }
        close(fd);
    }
    closedir(faults);
    return fate;
}

static enum fate sync_file(const char *path, const struct stat *file) {
    int live = open_part(file->st_ino, ".live", 0), disk = open_part(file->st_ino, ".disk", 0);
    int dirty = open_part(file->st_ino, ".dirty", 0);
    off_t size = lseek(live, 0, SEEK_END);
    struct range range;
    // Only a sync that has bytes to write can fail to.
    int has_bytes = pread(dirty, &range, sizeof range, 0) > 0;
    enum fate fate = has_bytes ? take_fault(path, file->st_ino) : SYNCED;
    while (fate != FAILED && read(dirty, &range, sizeof range) == sizeof range) {
        if (range.start + range.len > size) range.len = size - range.start;
        if (range.len > 0) copy(fate == SYNCED ? live : disk, fate == SYNCED ? disk : live, range);
    }
    must(!ftruncate(dirty, 0) && (fate != SYNCED || !ftruncate(disk, size)), "ending a sync");
    close(live);
    close(disk);
    close(dirty);
    return fate;
}

static enum fate sync_folder(const char *path, ino_t inode) {
    char list[PATH_MAX], line[PATH_MAX + 1];
    if (take_fault(path, inode) != SYNCED) return FAILED;
    int fd = open(state(list, "folders", ""), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
    must(syscall(SYS_write, fd, line, snprintf(line, sizeof line, "%s\n", path)) > 0, list);
    close(fd);
    return SYNCED;
}

int fsync(int fd) {
    char path[PATH_MAX];
    struct stat file = {0};
    enum fate fate = SYNCED;
    pthread_mutex_lock(&lock);
    if (is_watched(fd, &file, path)) {
        if (follow(path, &file)) fate = sync_file(path, &file);
    } else if (S_ISDIR(file.st_mode)) {
        name_of(fd, path);
        fate = sync_folder(path, file.st_ino);
    }
    pthread_mutex_unlock(&lock);
    if (fate == SYNCED) return 0;
    errno = EIO;
    return -1;
}

int fdatasync(int fd) {
    return fsync(fd);
}

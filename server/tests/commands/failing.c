// A library for LD_PRELOAD that fails what $FAILING names: "sync", as a broken disk does, or
// "ipv6", as a kernel without it does.
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

static int fails(const char *what, int error) {
    if (strcmp(getenv("FAILING"), what)) return 0;
    errno = error;
    return 1;
}

int fdatasync(int fd) {
    return fails("sync", EIO) ? -1 : syscall(SYS_fdatasync, fd);
}

int socket(int domain, int type, int protocol) {
    if (domain == AF_INET6 && fails("ipv6", EAFNOSUPPORT)) return -1;
    return syscall(SYS_socket, domain, type, protocol);
}

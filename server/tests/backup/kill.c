// A library for LD_PRELOAD that kills the process before its change of the disk with the number
// $KILL_AT, counting from 0.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <unistd.h>

static atomic_long changes;

#define COUNTED(type, name, parameters, arguments)                     \
    type name parameters {                                             \
        if (changes++ == atol(getenv("KILL_AT"))) raise(SIGKILL);      \
        return ((type(*) parameters)dlsym(RTLD_NEXT, #name))arguments; \
    }

COUNTED(int, fsync, (int fd), (fd))
COUNTED(int, rename, (const char *from, const char *to), (from, to))
COUNTED(int, unlink, (const char *path), (path))
COUNTED(int, ftruncate64, (int fd, off64_t length), (fd, length))
COUNTED(ssize_t, pwrite64, (int fd, const void *data, size_t n, off64_t at), (fd, data, n, at))

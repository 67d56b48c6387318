// A library for LD_PRELOAD that gives a process the name servers and the cgroups that the folder
// $SURROUNDINGS describes. No lookup reaches a real name server.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <limits.h>
#include <netdb.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

// The file names/NAME holds addresses with commas between them, perhaps with the seconds that the
// answer takes, or "silent". Without the file the name servers answer with a failure.
int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints,
                struct addrinfo **found) {
    char path[PATH_MAX], address[64];
    unsigned seconds = 0;
    snprintf(path, sizeof path, "%s/names/%s", getenv("SURROUNDINGS"), name);
    for (;; usleep(50000)) {
        FILE *file = fopen(path, "r");
        if (!file) return EAI_AGAIN;
        int fields = fscanf(file, "%63s %u", address, &seconds);
        fclose(file);
        if (fields > 0 && strcmp(address, "silent")) break;
    }
    sleep(seconds);
    struct addrinfo numeric = {.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM};
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    for (char *rest = address; rest; found = &(*found)->ai_next) {
        int error = real(strsep(&rest, ","), service, &numeric, found);
        if (error) return error;
    }
    return 0;
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = va_arg(rest, int);
    va_end(rest);
    char moved[PATH_MAX];
    if (!strcmp(path, "/proc/self/cgroup") || !strcmp(path, "/etc/resolv.conf") ||
        strstr(path, "/sys/fs/cgroup") == path) {
        snprintf(moved, sizeof moved, "%s%s", getenv("SURROUNDINGS"), path);
        path = moved;
    }
    return openat(AT_FDCWD, path, flags, mode);
}

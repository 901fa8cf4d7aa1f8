/* Records in ROOST_SYNC_JOURNAL what survives a power loss: the size of each file at its last sync, and every rename,
 * truncation and removal, which count as durable at once. Writes in place are recorded too: to the mark, and to the
 * segments of the Raft log.
 * The child of a crash test preloads this library. The nodes of scripts/chaos preload it within tests/chaos/shim.c. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/types.h>
#include <unistd.h>

#ifndef SYNC_FAILS
/* Ends the process in place of the sync or the write to a segment whose number is ROOST_POWER_FAILS_AT. */
static int count_write(void) {
    static long count;
    const char *at = getenv("ROOST_POWER_FAILS_AT");
    if (!at || __atomic_add_fetch(&count, 1, __ATOMIC_RELAXED) < atol(at)) return 0;
    fputs("the power fails: abort\n", stderr);
    _exit(1);
}
#define SYNC_FAILS() count_write()
#define WRITE_FAILS() count_write()
#endif

/* Whether an access to `path` fails. */
#ifndef REFUSES
#define REFUSES(path) 0
#endif

/* Returns the file to open in place of `path`. */
#ifndef OPENED_FOR
#define OPENED_FOR(path) (path)
#endif

static int journal_fd(void) {
    static int fd = -2;
    if (fd == -2) {
        const char *path = getenv("ROOST_SYNC_JOURNAL");
        int (*real)(const char *, int, ...) = dlsym(RTLD_NEXT, "open");
        fd = path ? real(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0644) : -1;
    }
    return fd;
}

static void note(const char *line) {
    int fd = journal_fd();
    if (fd >= 0 && write(fd, line, strlen(line)) < 0) abort();
}

static int synced(int fd, int (*real)(int)) {
    struct stat before;
    char link[64], path[4096], line[8300];
    int known = fstat(fd, &before) == 0;
    if (SYNC_FAILS()) return -1;
    int result = real(fd);
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path - 1);
    if (result == 0 && known && S_ISREG(before.st_mode) && length > 0) {
        path[length] = 0;
        snprintf(line, sizeof line, "S\t%lld\t%s\n", (long long)before.st_size, path);
        note(line);
    }
    return result;
}

int fsync(int fd) { return synced(fd, (int (*)(int))dlsym(RTLD_NEXT, "fsync")); }
int fdatasync(int fd) { return synced(fd, (int (*)(int))dlsym(RTLD_NEXT, "fdatasync")); }

int rename(const char *from, const char *to) {
    int (*real)(const char *, const char *) = dlsym(RTLD_NEXT, "rename");
    int result = real(from, to);
    char line[8300];
    snprintf(line, sizeof line, "R\t%s\t%s\n", from, to);
    if (result == 0) note(line);
    return result;
}

int unlink(const char *path) {
    int (*real)(const char *) = dlsym(RTLD_NEXT, "unlink");
    if (REFUSES(path)) return -1;
    char line[8300];
    snprintf(line, sizeof line, "U\t%s\n", path);
    note(line);
    return real(path);
}

/* A write in place does not change the size. So the mark's versions are recorded, and a segment's unsynced ranges. */
ssize_t pwrite64(int fd, const void *bytes, size_t length, off64_t offset) {
    ssize_t (*real)(int, const void *, size_t, off64_t) = dlsym(RTLD_NEXT, "pwrite64");
    char link[64], path[4096] = "", line[8300];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t known = readlink(link, path, sizeof path - 1);
    if (strstr(path, ".seg")) {
        if (WRITE_FAILS()) return -1;
        snprintf(line, sizeof line, "P\t%lld\t%lld\t%s\n", (long long)offset, (long long)(offset + length), path);
        note(line);
    }
    ssize_t result = real(fd, bytes, length, offset);
    if (result == (ssize_t)length && length <= 64 && known > 0 && strstr(path, "synced.mark")) {
        int at = snprintf(line, sizeof line, "W\t%lld\t", (long long)offset);
        for (size_t i = 0; i < length; i++) at += sprintf(line + at, "%02x", ((const unsigned char *)bytes)[i]);
        snprintf(line + at, sizeof line - at, "\n");
        note(line);
    }
    return result;
}

static void opened(const char *path, int flags) {
    char line[8300];
    snprintf(line, sizeof line, "T\t%s\n", path);
    if (flags & O_TRUNC) note(line);
}

int open(const char *path, int flags, ...) {
    int (*real)(const char *, int, ...) = dlsym(RTLD_NEXT, "open");
    va_list rest;
    va_start(rest, flags);
    mode_t mode = va_arg(rest, mode_t);
    va_end(rest);
    opened(path, flags);
    return real(OPENED_FOR(path), flags, mode);
}

int open64(const char *path, int flags, ...) {
    int (*real)(const char *, int, ...) = dlsym(RTLD_NEXT, "open64");
    if (REFUSES(path)) return -1;
    va_list rest;
    va_start(rest, flags);
    mode_t mode = va_arg(rest, mode_t);
    va_end(rest);
    opened(path, flags);
    return real(OPENED_FOR(path), flags, mode);
}

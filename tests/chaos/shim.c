/* Preloaded into every node of scripts/chaos, and into those of other tests whose disks fail.
 * In addition to the journal of synced data:
 *   - connections to the first port of a pair in ROOST_SHIM_ROUTES (PORT=PORT,...) go to the second, the fault proxy's;
 *   - the file ROOST_SHIM_CLOCKSOURCE contains the kernel's clock source, as the node sees it;
 *   - with ROOST_SHIM_STRICT, the node aborts if one of its server's threads accesses a folder that the nodes share;
 *   - the file ROOST_SHIM_CONTROL contains the 64-bit numbers below, in native byte order. Changes apply at once.
 * Clocks are also changed for code that bypasses libc and calls the kernel's function in the vDSO, as 0.4.0 does (only
 * on x86-64). RocksDB's wall clock, gettimeofday, stays correct, because RocksDB waits by it. */
#define _GNU_SOURCE
#include <stddef.h>
#include <stdint.h>

struct control {
    /* Error of CLOCK_REALTIME in nanoseconds. */
    int64_t clock_step_ns;
    /* Additional duration of every sync in microseconds. */
    int64_t sync_delay_us;
    /* Drift of CLOCK_REALTIME in microseconds per second, starting when the clock is first read. */
    int64_t drift_ppm;
    /* Total pause of the machine in nanoseconds, during which its monotonic clock stood still. */
    int64_t paused_ns;
    /* The part of it during which the clocks that continue during a suspension stood still too. */
    int64_t hidden_ns;
    /* Microseconds that Raft's thread sleeps after half of the times at which it wakes another one. */
    int64_t stall_us;
    /* Additional duration of each access to the folders "store" and "backups", and the percentage that fails. */
    int64_t store_delay_us;
    int64_t store_refused_percent;
    /* While it is set, syncs, writes to files and reads of tables and of the Raft log do not return. */
    int64_t disk_hangs;
    /* While it is set, those reads fail as on a bad sector. */
    int64_t disk_is_unreadable;
    /* While it is set, those reads fail (1) or return a flipped bit (2). */
    int64_t spoiled_reads;
    /* While it is set, accesses to the folders "store", "backups" and "exports" do not return. */
    int64_t store_hangs;
    /* While it is set, reads of synced.mark fail as on a bad sector. */
    int64_t mark_is_unreadable;
    /* While they are set, syncs fail with EIO, and writes to files with ENOSPC. */
    int64_t syncs_fail;
    int64_t writes_fail;
    /* Unless it is 0, the process ends with POWER_LOSS in place of this write or sync, counted from when it is set. */
    int64_t power_fails_at;
    /* Unless it is 0, no disk seems to have more free bytes. */
    int64_t free_bytes;
    /* Of a million empty reads at each offset, this many fail. raft/src/failpoint.rs says what they stand for. */
    int64_t failed_probes_ppm[2];
};

static volatile struct control *control;
#define POWER_LOSS 77

static int sync_fails(void);
static int write_fails(void);
static const char *opened_for(const char *path);
static int store_refuses(const char *path);

#define SYNC_FAILS() sync_fails()
#define WRITE_FAILS() write_fails()
#define REFUSES(path) store_refuses(path)
#define OPENED_FOR(path) opened_for(path)
#include "../../raft/tests/it/sync_shim.c"

#include <arpa/inet.h>
#include <dirent.h>
#include <errno.h>
#include <link.h>
#include <linux/futex.h>
#include <netinet/in.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/statvfs.h>
#include <sys/syscall.h>
#include <time.h>

#define ROUTES_MAX 64

static struct {
    uint16_t from, to;
} routes[ROUTES_MAX];
static int route_count;
static const char *clock_source;
static long (*real_syscall)(long, ...);
static int (*real_clock_gettime)(clockid_t, struct timespec *);
static int (*real_connect)(int, const struct sockaddr *, socklen_t);

static void find_real(void) {
    if (!real_syscall) real_syscall = dlsym(RTLD_NEXT, "syscall");
    if (!real_clock_gettime) real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
    if (!real_connect) real_connect = dlsym(RTLD_NEXT, "connect");
}

static void shift(struct timespec *time, int64_t by_ns) {
    int64_t now = (int64_t)time->tv_sec * 1000000000 + time->tv_nsec + by_ns;
    time->tv_sec = now / 1000000000;
    time->tv_nsec = now % 1000000000;
}

/* Returns the drift of the wall clock so far, in nanoseconds. */
static int64_t drifted(void) {
    static int64_t since;
    int64_t ppm = control->drift_ppm;
    if (!ppm) {
        since = 0;
        return 0;
    }
    struct timespec now;
    if (real_clock_gettime(CLOCK_MONOTONIC, &now)) return 0;
    int64_t now_us = (int64_t)now.tv_sec * 1000000 + now.tv_nsec / 1000;
    if (!since) since = now_us;
    return (now_us - since) * ppm / 1000;
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!real_clock_gettime) find_real();
    int64_t paused;
    do {
        /* A time read before a pause must not be corrected for it. */
        paused = control ? control->paused_ns : 0;
        if (real_clock_gettime(clock, time)) return -1;
    } while (control && control->paused_ns != paused);
    if (!control || clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID) return 0;
    int goes_on = clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE || clock == CLOCK_BOOTTIME;
    int64_t wrong_by = clock == CLOCK_REALTIME ? control->clock_step_ns + drifted() : 0;
    wrong_by -= goes_on ? control->hidden_ns : paused;
    if (wrong_by) shift(time, wrong_by);
    return 0;
}

/* Lets the thread that was woken run first, as a busy machine may. */
static void stall(void) {
    char name[16];
    if (!control || !control->stall_us || prctl(PR_GET_NAME, name) || strcmp(name, "raft") || rand() % 2) return;
    int before = errno;
    usleep((useconds_t)control->stall_us);
    errno = before;
}

static int listing_fails(int fd);

/* Rust's standard library waits until a time of the monotonic clock, which it calculates from the changed clock. This
 * converts that time back. */
long syscall(long number, ...) {
    long words[6];
    va_list rest;
    va_start(rest, number);
    for (int i = 0; i < 6; i++) words[i] = va_arg(rest, long);
    va_end(rest);
    if (!real_syscall) find_real();
    if (number == SYS_getdents64 && listing_fails((int)words[0])) return -1;
    struct timespec until;
    int until_monotonic = FUTEX_WAIT_BITSET | FUTEX_PRIVATE_FLAG;
    if (number == SYS_futex && (int)words[1] == until_monotonic && words[3] && control && control->paused_ns) {
        until = *(struct timespec *)words[3];
        shift(&until, control->paused_ns);
        words[3] = (long)&until;
    }
    long result = real_syscall(number, words[0], words[1], words[2], words[3], words[4], words[5]);
    if (number == SYS_futex && ((int)words[1] & FUTEX_CMD_MASK) == FUTEX_WAKE) stall();
    return result;
}

static void wait_for_disk(void) {
    while (control && control->disk_hangs) usleep(10000);
}

static void count_write(void) {
    static int64_t count;
    if (!control->power_fails_at) count = 0;
    else if (__atomic_add_fetch(&count, 1, __ATOMIC_RELAXED) >= control->power_fails_at) _exit(POWER_LOSS);
}

int statvfs(const char *path, struct statvfs *disk) {
    int (*real)(const char *, struct statvfs *) = dlsym(RTLD_NEXT, "statvfs");
    int result = real(path, disk);
    if (result || !control || !control->free_bytes) return result;
    disk->f_bfree = disk->f_bavail = control->free_bytes / disk->f_frsize;
    return 0;
}

int statvfs64(const char *path, struct statvfs64 *disk) { return statvfs(path, (struct statvfs *)disk); }

static int is_mark(int fd) {
    char link[64], path[4096] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path - 1) > 0 && strstr(path, "synced.mark");
}

ssize_t pread(int fd, void *data, size_t length, off_t offset) {
    if (!real_syscall) find_real();
    if (!length) {
        int64_t ppm = control && offset < 2 ? control->failed_probes_ppm[offset] : 0;
        if (!ppm || rand() % 1000000 >= ppm) return 0;
        errno = EMFILE;
        return -1;
    }
    wait_for_disk();
    int is_bad_mark = control && control->mark_is_unreadable && is_mark(fd);
    if (is_bad_mark || (control && (control->disk_is_unreadable || control->spoiled_reads == 1))) {
        errno = EIO;
        return -1;
    }
    ssize_t count = real_syscall(SYS_pread64, fd, data, length, offset);
    if (control && control->spoiled_reads == 2 && count > 0) ((char *)data)[count / 2] ^= 0x10;
    return count;
}

/* Rust's name for the same call. */
ssize_t pread64(int fd, void *data, size_t length, off64_t offset) { return pread(fd, data, length, offset); }

static int write_fails(void) {
    if (!control) return 0;
    wait_for_disk();
    count_write();
    if (!control->writes_fail) return 0;
    errno = ENOSPC;
    return 1;
}

/* The node's log is on another disk. Tokio wakes a thread that waits for sockets by writing a counter. */
ssize_t write(int fd, const void *data, size_t length) {
    if (!real_syscall) find_real();
    struct stat file;
    int is_troubled = control && (control->disk_hangs || control->writes_fail || control->power_fails_at);
    int is_data = is_troubled && fd > STDERR_FILENO && fd != journal_fd() && !fstat(fd, &file) && S_ISREG(file.st_mode);
    if (is_data && write_fails()) return -1;
    ssize_t result = real_syscall(SYS_write, fd, data, length);
    if (length == sizeof(uint64_t)) stall();
    return result;
}

#ifdef __x86_64__
/* Makes the vDSO's symbol table point to a jump to [`clock_gettime`]. libc has already looked up the real function. The
 * jump is written into the header, over e_shoff and e_flags: a lookup needs an address within the vDSO, but not these
 * fields. */
static void bend_vdso(void) {
    const char *vdso = (const char *)getauxval(AT_SYSINFO_EHDR);
    const ElfW(Ehdr) *header = (const void *)vdso;
    int memory = vdso ? open("/proc/self/mem", O_RDWR | O_CLOEXEC, 0) : -1;
    if (memory < 0) return;
    const ElfW(Phdr) *segments = (const void *)(vdso + header->e_phoff);
    const ElfW(Dyn) *entry = NULL;
    for (int i = 0; i < header->e_phnum; i++) {
        if (segments[i].p_type == PT_DYNAMIC) entry = (const void *)(vdso + segments[i].p_offset);
    }
    const ElfW(Sym) *symbols = NULL;
    const char *names = NULL;
    for (; entry && entry->d_tag != DT_NULL; entry++) {
        if (entry->d_tag == DT_SYMTAB) symbols = (const void *)(vdso + entry->d_un.d_ptr);
        if (entry->d_tag == DT_STRTAB) names = vdso + entry->d_un.d_ptr;
    }
    /* mov rax, target; jmp rax */
    unsigned char jump[12] = {0x48, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xe0};
    void *target = (void *)clock_gettime;
    memcpy(jump + 2, &target, sizeof target);
    off_t at = offsetof(ElfW(Ehdr), e_shoff);
    int bent = pwrite(memory, jump, sizeof jump, (off_t)vdso + at) == sizeof jump;
    /* The names follow the symbols. */
    for (; bent && symbols && (const char *)symbols < names; symbols++) {
        if (strcmp(names + symbols->st_name, "__vdso_clock_gettime")) continue;
        bent = pwrite(memory, &at, sizeof at, (off_t)&symbols->st_value) == sizeof at;
    }
    close(memory);
    if (!bent) abort();
}
#else
static void bend_vdso(void) {}
#endif

__attribute__((constructor)) static void begin(void) {
    find_real();
    clock_source = getenv("ROOST_SHIM_CLOCKSOURCE");
    const char *path = getenv("ROOST_SHIM_CONTROL");
    int fd = path ? open(path, O_RDWR | O_CLOEXEC, 0) : -1;
    if (fd >= 0) {
        void *map = mmap(NULL, sizeof(struct control), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
        if (map != MAP_FAILED) control = map;
        close(fd);
        bend_vdso();
    }
    const char *text = getenv("ROOST_SHIM_ROUTES");
    while (text && *text && route_count < ROUTES_MAX) {
        unsigned from, to;
        if (sscanf(text, "%u=%u", &from, &to) != 2) break;
        routes[route_count].from = (uint16_t)from;
        routes[route_count++].to = (uint16_t)to;
        text = strchr(text, ',');
        if (text) text++;
    }
}

static int sync_fails(void) {
    if (!control) return 0;
    wait_for_disk();
    count_write();
    if (control->sync_delay_us > 0) usleep((useconds_t)control->sync_delay_us);
    if (!control->syncs_fail) return 0;
    errno = EIO;
    return 1;
}

static const char *opened_for(const char *path) {
    int asked = clock_source && !strcmp(path, "/sys/devices/system/clocksource/clocksource0/current_clocksource");
    return asked ? clock_source : path;
}

static int is_in(const char *path, const char *folder) {
    const char *found = path ? strstr(path, folder) : NULL;
    if (!found) return 0;
    char next = found[strlen(folder)];
    return next == '/' || !next || is_in(found + 1, folder);
}

static void wait_for_store(const char *path) {
    if (!control || !(is_in(path, "/store") || is_in(path, "/backups") || is_in(path, "/exports"))) return;
    char name[16];
    if (getenv("ROOST_SHIM_STRICT") && !prctl(PR_GET_NAME, name) && !(strcmp(name, "roost") && strcmp(name, "raft"))) {
        dprintf(STDERR_FILENO, "the thread %s accesses %s, which only a FilePool may do\n", name, path);
        abort();
    }
    while (control->store_hangs) usleep(100000);
}

char *realpath(const char *path, char *resolved) {
    char *(*real)(const char *, char *) = dlsym(RTLD_NEXT, "realpath");
    wait_for_store(path);
    return real(path, resolved);
}

int statx(int dir, const char *path, int flags, unsigned mask, struct statx *status) {
    if (!real_syscall) find_real();
    wait_for_store(path);
    return (int)real_syscall(SYS_statx, dir, path, flags, mask, status);
}

static int store_refuses(const char *path) {
    wait_for_store(path);
    if (!control || !control->store_delay_us || !(strstr(path, "/store/") || strstr(path, "/backups"))) return 0;
    usleep((useconds_t)control->store_delay_us);
    if (rand() % 100 >= control->store_refused_percent) return 0;
    errno = EAGAIN;
    return 1;
}

/* walkdir reads a directory without opendir. */
static int listing_fails(int fd) {
    if (!control || !(control->store_hangs || control->store_delay_us)) return 0;
    char link[32], path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    return readlink(link, path, sizeof path - 1) > 0 && store_refuses(path);
}

DIR *opendir(const char *path) {
    DIR *(*real)(const char *) = dlsym(RTLD_NEXT, "opendir");
    return store_refuses(path) ? NULL : real(path);
}

int connect(int fd, const struct sockaddr *to, socklen_t length) {
    if (!real_connect) find_real();
    if (to && to->sa_family == AF_INET && length >= sizeof(struct sockaddr_in)) {
        struct sockaddr_in other;
        memcpy(&other, to, sizeof other);
        for (int i = 0; i < route_count; i++) {
            if (ntohs(other.sin_port) == routes[i].from) {
                other.sin_port = htons(routes[i].to);
                return real_connect(fd, (struct sockaddr *)&other, sizeof other);
            }
        }
    }
    return real_connect(fd, to, length);
}

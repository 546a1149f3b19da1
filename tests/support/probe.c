// A preloaded library that delays a server's syncs and, with -DCOUNT, counts its work.
//
// Each process shares its state with probe.rs through the file DIRECTORY/PID. Only calls that go
// through glibc are seen.
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/fuse.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/sysmacros.h>
#include <unistd.h>

// In the order of `Field` in probe.rs.
struct state {
    _Atomic uint64_t delay_micros, syncs, fuse_requests, allocations, syncs_in_a_row;
};

// Other libraries allocate before the constructor runs.
static struct state unshared;
static struct state *state = &unshared;

__attribute__((constructor)) static void share_state(void) {
    char path[4096];
    snprintf(path, sizeof path, "%s/%d", DIRECTORY, getpid());
    int fd = open(path, O_RDWR | O_CREAT, 0600);
    if (fd < 0 || ftruncate(fd, sizeof *state) < 0) abort();

    state = mmap(NULL, sizeof *state, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
    if (state == MAP_FAILED) abort();
    close(fd);

    // For the syncs of a start.
    const char *delay = getenv("PROBE_DELAY_MICROS");
    if (delay) state->delay_micros = strtoull(delay, NULL, 10);
}

// Without a delay, a benchmark must not pay for this library.
static int is_active(void) {
#ifdef COUNT
    return 1;
#else
    return state->delay_micros > 0;
#endif
}

static void before_sync(void) {
    uint64_t delay = state->delay_micros;
    uint64_t earlier = state->syncs_in_a_row;
    state->syncs++;
    if (delay > 0) usleep(delay);

    // If another sync has ended meanwhile, it has counted for both.
    atomic_compare_exchange_strong(&state->syncs_in_a_row, &earlier, earlier + 1);
}

int fsync(int fd) {
    if (is_active()) before_sync();
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    if (is_active()) before_sync();
    return syscall(SYS_fdatasync, fd);
}

ssize_t pwrite64(int fd, const void *data, size_t size, off64_t offset) {
    if (is_active() && (fcntl(fd, F_GETFL) & O_DSYNC)) before_sync();
    return syscall(SYS_pwrite64, fd, data, size, offset);
}

#ifdef COUNT
#define FUSE_DEVICE makedev(10, 229)

ssize_t read(int fd, void *data, size_t size) {
    struct stat file;
    ssize_t length = syscall(SYS_read, fd, data, size);
    int may_be_request = length > 0 && size >= FUSE_MIN_READ_BUFFER;
    if (may_be_request && fstat(fd, &file) == 0 && file.st_rdev == FUSE_DEVICE) {
        state->fuse_requests++;
    }
    return length;
}

void *__libc_malloc(size_t);
void *__libc_calloc(size_t, size_t);
void *__libc_realloc(void *, size_t);
void *__libc_memalign(size_t, size_t);

void *malloc(size_t size) {
    state->allocations++;
    return __libc_malloc(size);
}

void *calloc(size_t count, size_t size) {
    state->allocations++;
    return __libc_calloc(count, size);
}

void *realloc(void *old, size_t size) {
    state->allocations++;
    return __libc_realloc(old, size);
}

int posix_memalign(void **block, size_t alignment, size_t size) {
    state->allocations++;
    *block = __libc_memalign(alignment, size);
    return *block ? 0 : ENOMEM;
}
#endif

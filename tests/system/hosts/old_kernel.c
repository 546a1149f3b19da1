// A preloaded library that removes the kernel features named in $WITHOUT from a process.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

static int without(const char *feature) {
    const char *features = getenv("WITHOUT");
    return features && strstr(features, feature);
}

// Makes a system call fail if the masked bits of one argument have this value.
static void deny(int call, int argument, unsigned mask, unsigned value, int error) {
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, call, 0, 4),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args) + 8 * argument),
        BPF_STMT(BPF_ALU | BPF_AND | BPF_K, mask),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, value, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | error),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof steps / sizeof *steps, steps};
    if (prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter)) abort();
}

__attribute__((constructor)) static void remove_calls(void) {
    if (without("pidfd_open")) deny(SYS_pidfd_open, 0, 0, 0, ENOSYS);
    if (without("mount_setattr")) deny(SYS_mount_setattr, 0, 0, 0, ENOSYS);
    if (without("pidfd_info")) deny(SYS_ioctl, 1, 0xffff, 0xff0b, ENOTTY);
    if (without("connector")) deny(SYS_socket, 0, ~0u, AF_NETLINK, EPROTONOSUPPORT);
    if (without("auxv")) deny(SYS_prctl, 0, ~0u, 0x41555856, EINVAL); // PR_GET_AUXV
}

int open64(const char *path, int flags, ...) {
    __builtin_va_list rest;
    __builtin_va_start(rest, flags);
    int mode = flags & O_CREAT ? __builtin_va_arg(rest, int) : 0600;
    __builtin_va_end(rest);
    if (without("children") && !fnmatch("/proc/*/children", path, 0)) return errno = ENOENT, -1;
    if (without("own_fdinfo") && !fnmatch("/proc/self/fdinfo/*", path, 0))
        return errno = EACCES, -1;
    int real = openat(AT_FDCWD, path, flags, mode);
    if (real < 0 || !without("ino") || fnmatch("/proc/*/fdinfo/*", path, 0)) return real;
    int copy = memfd_create("filtered", MFD_CLOEXEC);
    FILE *lines = fdopen(real, "r");
    for (char line[4096]; fgets(line, sizeof line, lines);)
        if (strncmp(line, "ino:", 4)) dprintf(copy, "%s", line);
    fclose(lines);
    lseek(copy, 0, SEEK_SET);
    return copy;
}

// Linux 6.19 to 7.1 refuse to invalidate a negative entry. The tests begin such names with "new-".
ssize_t writev(int fd, const struct iovec *parts, int count) {
    enum { INVAL_ENTRY = 3 };
    int names_entry = count == 4 && parts[0].iov_len == 16 && parts[2].iov_len >= 4 &&
                      ((int *)parts[0].iov_base)[1] == INVAL_ENTRY;
    if (names_entry && without("absences") && !memcmp(parts[2].iov_base, "new-", 4))
        return errno = ENOENT, -1;
    return syscall(SYS_writev, fd, parts, count);
}

// A preloaded library that injects the faults of one machine into a node. Files in the directory $MACHINE_FAULTS switch them on:
//
//   sync-delay    Each fsync takes as many more milliseconds as this file has bytes.
//   cut-ADDRESS   Everything that the node sends on its own connections to this IPv4 address is lost.

#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <limits.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

enum { DESCRIPTORS_MAX = 65536, STEP_MS = 10 };

// The connections that the node has opened, by descriptor.
static struct {
    struct in_addr peer;
    bool has_lost_data;
} connections[DESCRIPTORS_MAX];

static off_t file_size(const char *prefix, const char *name) {
    char path[PATH_MAX];
    struct stat found;
    snprintf(path, sizeof path, "%s/%s%s", getenv("MACHINE_FAULTS"), prefix, name);
    return stat(path, &found) ? -1 : found.st_size;
}

static void delay_sync(void) {
    for (off_t ms = 0; ms < file_size("", "sync-delay"); ms += STEP_MS) usleep(STEP_MS * 1000);
}

int fsync(int fd) {
    delay_sync();
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    delay_sync();
    return syscall(SYS_fdatasync, fd);
}

static void set_peer(int fd, in_addr_t peer) {
    if (fd < 0 || fd >= DESCRIPTORS_MAX) return;
    connections[fd].peer.s_addr = peer;
    connections[fd].has_lost_data = false;
}

int connect(int fd, const struct sockaddr *address, socklen_t length) {
    set_peer(fd, address->sa_family == AF_INET ? ((const struct sockaddr_in *)address)->sin_addr.s_addr : 0);
    return syscall(SYS_connect, fd, address, length);
}

int close(int fd) {
    set_peer(fd, 0);
    return syscall(SYS_close, fd);
}

// Returns whether a send must not reach the kernel, and then sets its result. TCP cannot continue after a gap, so a connection that
// has lost data breaks when the cut ends.
static bool is_lost(int fd, const struct iovec *parts, size_t count, ssize_t *result) {
    char peer[INET_ADDRSTRLEN];
    if (fd < 0 || fd >= DESCRIPTORS_MAX || !connections[fd].peer.s_addr) return false;

    if (file_size("cut-", inet_ntop(AF_INET, &connections[fd].peer, peer, sizeof peer)) >= 0) {
        *result = 0;
        for (size_t part = 0; part < count; part++) *result += parts[part].iov_len;
        return connections[fd].has_lost_data = true;
    }

    *result = -1;
    errno = ECONNRESET;
    return connections[fd].has_lost_data;
}

ssize_t send(int fd, const void *bytes, size_t length, int flags) {
    ssize_t result;
    return is_lost(fd, &(struct iovec){(void *)bytes, length}, 1, &result) ? result : syscall(SYS_sendto, fd, bytes, length, flags, NULL, 0);
}

ssize_t sendmsg(int fd, const struct msghdr *message, int flags) {
    ssize_t result;
    return is_lost(fd, message->msg_iov, message->msg_iovlen, &result) ? result : syscall(SYS_sendmsg, fd, message, flags);
}

ssize_t writev(int fd, const struct iovec *parts, int count) {
    ssize_t result;
    return is_lost(fd, parts, count, &result) ? result : syscall(SYS_writev, fd, parts, count);
}

/* Opens and reads static files. Each operation has a form for the event loop, which uses only the kernel's caches, and
 * a form for a thread. */
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/magic.h>
#include <linux/openat2.h>
#include <stdlib.h>
#include <sys/statfs.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#include "internal.h"

#ifndef RESOLVE_CACHED /* Linux 5.12 */
#define RESOLVE_CACHED 0x20
#endif

/* Without O_NONBLOCK, opening a FIFO would wait for a writer. */
#define FILE_FLAGS (O_RDONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC)
#define DIRECTORY_FLAGS (O_PATH | O_DIRECTORY | O_CLOEXEC)
#define SAMPLE_STEP 65536
#define RENAME_RETRIES 8

static int or_errno(long result) { return result < 0 ? -errno : (int)result; }

static int open_resolving(int directory, const char *path, int flags, uint64_t resolve)
{
    struct open_how how = {.flags = (uint64_t)flags, .resolve = resolve};
    return or_errno(syscall(SYS_openat2, directory, path, &how, sizeof how));
}

/* Open a path from the configuration, whose symbolic links may lead anywhere. */
static int open_trusted(const char *path, int flags, bool may_block)
{
    return may_block ? or_errno(open(path, flags)) : open_resolving(AT_FDCWD, path, flags, RESOLVE_CACHED);
}

/* Open a relative path without dot segments, following no symbolic links at all. */
static int open_by_segments(int root, const char *path)
{
    for (int directory = root;;) {
        char name[NAME_MAX + 1] = {0};
        size_t n = strcspn(path, "/");
        int fd = -ENAMETOOLONG;
        if (n < sizeof name)
            fd = or_errno(
                openat(directory, memcpy(name, path, n), O_NOFOLLOW | (path[n] ? DIRECTORY_FLAGS : FILE_FLAGS)));
        if (directory != root)
            close(directory);
        if (fd < 0 || !path[n])
            return fd;
        directory = fd;
        path += n + 1;
    }
}

/* The root is opened each time, because it may be a symbolic link that a deployment replaces. */
static int open_beneath(const char *root, const char *path, bool follows_links, bool may_block)
{
    int directory = open_trusted(root, DIRECTORY_FLAGS, may_block), fd, retries = may_block ? RENAME_RETRIES : 0;
    if (directory < 0)
        return directory;
    uint64_t resolve = (follows_links ? 0 : RESOLVE_BENEATH) | RESOLVE_NO_MAGICLINKS | (may_block ? 0 : RESOLVE_CACHED);
    do /* The kernel also returns EAGAIN if a rename races with a ".." in a symbolic link. */
        fd = open_resolving(directory, path, FILE_FLAGS, resolve);
    while (fd == -EAGAIN && retries--);
    if (may_block && (fd == -ENOSYS || fd == -EPERM)) /* An old kernel or a seccomp filter lacks openat2. */
        fd = follows_links ? or_errno(openat(directory, path, FILE_FLAGS)) : open_by_segments(directory, path);
    close(directory);
    return fd;
}

static bool is_on_tmpfs(int fd)
{
    struct statfs system;
    return fstatfs(fd, &system) == 0 && system.f_type == TMPFS_MAGIC;
}

static int read_at(int fd, void *p, size_t n, uint64_t at, bool may_block)
{
    if (!may_block) {
        int got = or_errno(preadv2(fd, &(struct iovec){p, n}, 1, (off_t)at, RWF_NOWAIT));
        if (got != -EOPNOTSUPP || !is_on_tmpfs(fd)) /* tmpfs lacks RWF_NOWAIT, but has no disk to wait for. */
            return got;
    }
    return or_errno(pread(fd, p, n, (off_t)at));
}

static int load(static_handle *handle, bool may_block)
{
    if (fstat(handle->fd, &handle->stat) < 0)
        return -errno;
    if (!S_ISREG(handle->stat.st_mode))
        return S_ISDIR(handle->stat.st_mode) ? -EISDIR : -ENOENT;
    size_t size = (size_t)handle->stat.st_size;
    if (size <= STATIC_INLINE_MAX && !(handle->content = malloc(size + 1)))
        return -ENOMEM;
    size_t n = handle->content ? size : sizeof handle->tail;
    int got = read_at(handle->fd, handle->content ? handle->content : handle->tail, n, size - n, may_block);
    return got < 0 ? got : (size_t)got < n ? -EAGAIN : 0;
}

int static_open(const char *root, const char *path, bool follows_links, bool may_block, static_handle *out)
{
    out->content = NULL;
    out->fd = *root ? open_beneath(root, path, follows_links, may_block) : open_trusted(path, FILE_FLAGS, may_block);
    int rc = out->fd < 0 ? out->fd : load(out, may_block);
    if (rc == 0)
        return 0;
    static_close(out);
    /* ENXIO or ENODEV is a socket or device. */
    if (rc == -ENOTDIR || rc == -ENAMETOOLONG || rc == -ELOOP || rc == -ENXIO || rc == -ENODEV)
        return -ENOENT;
    return may_block || rc == -ENOENT || rc == -EISDIR || rc == -EXDEV ? rc : -EAGAIN;
}

void static_close(static_handle *handle)
{
    if (handle->fd >= 0)
        close(handle->fd);
    free(handle->content);
    handle->fd = -1;
    handle->content = NULL;
}

bool static_is_overwritten(const static_handle *handle)
{
    struct stat now;
    if (fstat(handle->fd, &now) < 0 || now.st_size < handle->stat.st_size)
        return true;
    if (now.st_size == handle->stat.st_size)
        return static_time_ns(now.st_mtim) != static_time_ns(handle->stat.st_mtim);
    /* These bytes are in the page cache, because the file has just been written there. */
    char tail[sizeof handle->tail];
    return read_at(handle->fd, tail, sizeof tail, (uint64_t)handle->stat.st_size - sizeof tail, true) != sizeof tail ||
           memcmp(tail, handle->tail, sizeof tail) != 0;
}

/* mincore and cachestat would be exact, but they only report on files that the process owns or may write. */
bool static_is_resident(int fd, uint64_t from, uint64_t to)
{
    char byte;
    for (uint64_t at = from; at < to; at += SAMPLE_STEP)
        if (read_at(fd, &byte, 1, at, false) != 1)
            return false;
    return read_at(fd, &byte, 1, to - 1, false) == 1;
}

int static_prefetch(int fd, uint64_t from, uint64_t to)
{
    char discarded[32768];
    for (int got; from < to; from += (uint64_t)got)
        if ((got = read_at(fd, discarded, sizeof discarded, from, true)) <= 0)
            return got < 0 ? got : -ESTALE;
    return 0;
}

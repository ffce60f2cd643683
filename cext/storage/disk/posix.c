/* POSIX implementation of fc_disk. Files are opened relative to a directory descriptor. */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/uio.h>
#include <unistd.h>

#include "fc/storage/disk_posix.h"

/* Bytes of writeback that may be in flight before a writer blocks (2 ms at 2 GB/s). */
#define WRITEBACK_WINDOW_BYTES (4u << 20)
/* Bytes per write when a file is filled with zeros. Larger writes make the kernel cache the file in larger units
 * (folios), and ext4 iterates over a whole folio whenever part of it is written. With a value of 1 MiB, this took a
 * quarter of the time of each later small append. */
#define ZERO_WRITE_BYTES (64u << 10)

typedef struct posix_disk {
    fc_disk disk;
    int dir;
    atomic_uint operations; /* Running operations that fc_disk_close_descriptors must wait for. */
    atomic_bool closed;     /* fc_disk_close_descriptors has been called. */
    pthread_mutex_t files_lock;
    LIST_HEAD(, posix_file) files;
} posix_disk;

typedef struct posix_file {
    fc_file file;
    int fd;
    pid_t locked_by; /* The process that locked the file, or 0. */
    LIST_ENTRY(posix_file) link;
} posix_file;

static void end_operation(posix_disk **d) { atomic_fetch_sub(&(*d)->operations, 1); }

/* Make fc_disk_close_descriptors wait until the calling function returns. Otherwise a file descriptor that the function
 * uses could be closed and reassigned to an unrelated file. */
#define HOLD_DESCRIPTORS(d)                                                       \
    __attribute__((cleanup(end_operation))) posix_disk *held = (posix_disk *)(d); \
    atomic_fetch_add(&held->operations, 1);                                       \
    if (atomic_load(&held->closed))                                               \
    return -EBADF

static int dir_of(fc_disk *d) { return ((posix_disk *)d)->dir; }

static int fd_of(fc_file *f) { return ((posix_file *)f)->fd; }

static int check_errno(int status) { return status < 0 ? -errno : 0; }

static int wrap(fc_disk *d, int fd, fc_file **out)
{
    posix_file *f = malloc(sizeof *f);
    if (f == NULL) {
        close(fd);
        return -ENOMEM;
    }
    *f = (posix_file){.file = {d}, .fd = fd};
    posix_disk *disk = (posix_disk *)d;
    pthread_mutex_lock(&disk->files_lock);
    LIST_INSERT_HEAD(&disk->files, f, link);
    pthread_mutex_unlock(&disk->files_lock);
    *out = &f->file;
    return 0;
}

static int posix_open(fc_disk *d, const char *name, int mode, fc_file **out)
{
    HOLD_DESCRIPTORS(d);
    int flags = mode == FC_FILE_READ ? O_RDONLY : O_RDWR | (mode == FC_FILE_CREATE ? O_CREAT | O_EXCL : 0);
    int fd = openat(dir_of(d), name, flags | O_CLOEXEC, 0600);
    return fd < 0 ? -errno : wrap(d, fd, out);
}

static int posix_rename(fc_disk *d, const char *from, const char *to)
{
    return check_errno(renameat(dir_of(d), from, dir_of(d), to));
}

static int posix_link(fc_disk *d, const char *from, const char *to)
{
    return check_errno(linkat(dir_of(d), from, dir_of(d), to, 0));
}

static int posix_remove(fc_disk *d, const char *name)
{
    HOLD_DESCRIPTORS(d);
    return check_errno(unlinkat(dir_of(d), name, 0));
}

static int posix_make_dir(fc_disk *d, const char *name)
{
    return mkdirat(dir_of(d), name, 0700) < 0 && errno != EEXIST ? -errno : 0;
}

static int posix_remove_dir(fc_disk *d, const char *name)
{
    return check_errno(unlinkat(dir_of(d), name, AT_REMOVEDIR));
}

/* Open a directory ("" for the root) with a new descriptor, so that its read position is not shared. */
static int open_dir(fc_disk *d, const char *name)
{
    return openat(dir_of(d), *name ? name : ".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
}

static int posix_list(fc_disk *d, const char *name, fc_disk_name_fn fn, void *ctx)
{
    HOLD_DESCRIPTORS(d);
    int fd = open_dir(d, name), stop = 0;
    DIR *dir = fd < 0 ? NULL : fdopendir(fd);
    if (dir == NULL) {
        int error = -errno;
        if (fd >= 0)
            close(fd);
        return error;
    }
    errno = 0;
    for (struct dirent *entry; stop == 0 && (entry = readdir(dir)) != NULL; errno = 0)
        if (strcmp(entry->d_name, ".") != 0 && strcmp(entry->d_name, "..") != 0)
            stop = fn(ctx, entry->d_name);
    int error = -errno;
    closedir(dir);
    return stop ? stop : error;
}

static int posix_sync_dir(fc_disk *d, const char *name)
{
    if (!*name) /* Sync the root through its open descriptor, which cannot fail with EMFILE. */
        return check_errno(fsync(dir_of(d)));
    int fd = open_dir(d, name);
    if (fd < 0)
        return -errno;
    int error = check_errno(fsync(fd));
    close(fd);
    return error;
}

/* Take an open file description (OFD) lock. Unlike a classic POSIX lock, it excludes a second open in the same process
 * and survives closing another descriptor of the file. */
static int posix_lock(fc_disk *d, const char *name, fc_file **out)
{
    int fd = openat(dir_of(d), name, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0)
        return -errno;
    struct flock whole = {.l_type = F_WRLCK, .l_whence = SEEK_SET};
    if (fcntl(fd, F_OFD_SETLK, &whole) < 0) {
        int error = errno == EACCES ? -EAGAIN : -errno;
        close(fd);
        return error;
    }
    int error = wrap(d, fd, out);
    if (error == 0)
        ((posix_file *)*out)->locked_by = getpid();
    return error;
}

static int64_t posix_free_bytes(fc_disk *d)
{
    struct statvfs stat;
    return fstatvfs(dir_of(d), &stat) < 0 ? -errno : (int64_t)(stat.f_bavail * stat.f_frsize);
}

static void posix_close(fc_disk *d)
{
    if (dir_of(d) >= 0)
        close(dir_of(d));
    pthread_mutex_destroy(&((posix_disk *)d)->files_lock);
    free(d);
}

static int posix_read(fc_file *f, void *buf, size_t n, uint64_t offset)
{
    HOLD_DESCRIPTORS(f->disk);
    for (char *p = buf; n > 0;) {
        ssize_t got = pread(fd_of(f), p, n, (off_t)offset);
        if (got < 0 && errno == EINTR)
            continue;
        if (got <= 0)
            return got < 0 ? -errno : FC_DISK_SHORT;
        p += got;
        n -= (size_t)got;
        offset += (size_t)got;
    }
    return 0;
}

/* Read from the page cache without blocking. A short read means either an uncached page or the end of the file, so the
 * loop reads again to find out which. */
static int posix_read_nowait(fc_file *f, void *buf, size_t n, uint64_t offset)
{
    HOLD_DESCRIPTORS(f->disk);
    for (char *p = buf; n > 0;) {
        struct iovec rest = {p, n};
        ssize_t got = preadv2(fd_of(f), &rest, 1, (off_t)offset, RWF_NOWAIT);
        if (got < 0 && errno == EINTR)
            continue;
        if (got < 0)
            return errno == EOPNOTSUPP || errno == ENOSYS ? -EAGAIN : -errno;
        if (got == 0)
            return FC_DISK_SHORT;
        p += got;
        n -= (size_t)got;
        offset += (size_t)got;
    }
    return 0;
}

/* Write all `n` bytes, continuing after short writes and EINTR. */
static int posix_write(fc_file *f, const void *buf, size_t n, uint64_t offset)
{
    for (const char *p = buf; n > 0;) {
        ssize_t written = pwrite(fd_of(f), p, n, (off_t)offset);
        if (written < 0 && errno == EINTR)
            continue;
        if (written <= 0)
            return written < 0 ? -errno : -EIO;
        p += written;
        n -= (size_t)written;
        offset += (size_t)written;
    }
    return 0;
}

/* Start writing a byte range from the page cache to disk. Wait only for earlier data that lies more than
 * WRITEBACK_WINDOW_BYTES before `offset`. Waiting for every range would cost a 4 ms scheduler tick each on busy cores,
 * or about a second per allocated WAL segment. */
static int posix_writeback(fc_file *f, uint64_t offset, uint64_t n)
{
    uint64_t before = offset < WRITEBACK_WINDOW_BYTES ? 0 : offset - WRITEBACK_WINDOW_BYTES;
    if (before > 0 && sync_file_range(fd_of(f), 0, (off_t)before, SYNC_FILE_RANGE_WAIT_BEFORE) < 0)
        return errno == ENOSYS ? 0 : -errno;
    return sync_file_range(fd_of(f), (off_t)offset, (off_t)n, SYNC_FILE_RANGE_WRITE) < 0 && errno != ENOSYS ? -errno
                                                                                                            : 0;
}

/* Extend the file to `size` and fill the new part with zeros. fallocate alone reserves the space, but the first write
 * to each extent would then force a file system journal commit. */
static int posix_allocate(fc_file *f, uint64_t size)
{
    struct stat before;
    if (fstat(fd_of(f), &before) < 0)
        return -errno;
    uint64_t old = (uint64_t)before.st_size;
    while (size > old && fallocate(fd_of(f), 0, (off_t)old, (off_t)(size - old)) < 0) {
        if (errno == EOPNOTSUPP)
            break;
        if (errno != EINTR)
            return -errno;
    }
    char *zeros = calloc(1, ZERO_WRITE_BYTES);
    int error = zeros == NULL ? -ENOMEM : 0;
    for (uint64_t at = old; error == 0 && at < size; at += FC_DISK_WRITEBACK_BYTES) {
        size_t n = size - at < FC_DISK_WRITEBACK_BYTES ? size - at : FC_DISK_WRITEBACK_BYTES;
        for (size_t done = 0; error == 0 && done < n; done += ZERO_WRITE_BYTES)
            error = posix_write(f, zeros, n - done < ZERO_WRITE_BYTES ? n - done : ZERO_WRITE_BYTES, at + done);
        if (error == 0)
            error = posix_writeback(f, at, n);
    }
    free(zeros);
    return error ? error : check_errno(fsync(fd_of(f)));
}

static int posix_reserve(fc_file *f, uint64_t size)
{
    while (fallocate(fd_of(f), FALLOC_FL_KEEP_SIZE, 0, (off_t)size) < 0)
        if (errno != EINTR)
            return errno == EOPNOTSUPP ? posix_allocate(f, size) : -errno;
    return 0;
}

static int posix_truncate(fc_file *f, uint64_t size) { return check_errno(ftruncate(fd_of(f), (off_t)size)); }

static int posix_sync(fc_file *f) { return check_errno(fdatasync(fd_of(f))); }

static int64_t posix_size(fc_file *f)
{
    HOLD_DESCRIPTORS(f->disk);
    struct stat stat;
    return fstat(fd_of(f), &stat) < 0 ? -errno : (int64_t)stat.st_size;
}

/* Unlock and close the file. Closing alone would keep the lock for as long as a forked child has the descriptor. */
static void close_descriptor(posix_file *f)
{
    if (f->locked_by != 0 && f->locked_by == getpid())
        fcntl(f->fd, F_OFD_SETLK, &(struct flock){.l_type = F_UNLCK, .l_whence = SEEK_SET});
    close(f->fd);
    f->fd = -1;
}

static void posix_close_file(fc_file *file)
{
    posix_file *f = (posix_file *)file;
    posix_disk *d = (posix_disk *)file->disk;
    pthread_mutex_lock(&d->files_lock);
    if (f->fd >= 0)
        LIST_REMOVE(f, link);
    pthread_mutex_unlock(&d->files_lock);
    /* Close after releasing files_lock, because closing a removed file frees its blocks, which is slow. */
    if (f->fd >= 0)
        close_descriptor(f);
    free(f);
}

static const fc_disk_ops posix_ops = {
    .open = posix_open,
    .rename = posix_rename,
    .link = posix_link,
    .remove = posix_remove,
    .make_dir = posix_make_dir,
    .remove_dir = posix_remove_dir,
    .list = posix_list,
    .sync_dir = posix_sync_dir,
    .lock = posix_lock,
    .free_bytes = posix_free_bytes,
    .close = posix_close,
    .read = posix_read,
    .read_nowait = posix_read_nowait,
    .write = posix_write,
    .allocate = posix_allocate,
    .truncate = posix_truncate,
    .writeback = posix_writeback,
    .sync = posix_sync,
    .size = posix_size,
    .close_file = posix_close_file,
    .reserve = posix_reserve,
};

void fc_disk_close_descriptors(fc_disk *disk)
{
    posix_disk *d = (posix_disk *)disk;
    if (disk->ops != &posix_ops || atomic_exchange(&d->closed, true))
        return;
    while (atomic_load(&d->operations) > 0)
        usleep(100);
    pthread_mutex_lock(&d->files_lock);
    for (posix_file *f; (f = LIST_FIRST(&d->files)) != NULL;) {
        LIST_REMOVE(f, link);
        close_descriptor(f);
    }
    pthread_mutex_unlock(&d->files_lock);
    close(d->dir);
    d->dir = -1;
}

/* Sync the parent directory to make a new directory's entry durable. */
static int sync_parent(int dir)
{
    if (faccessat(dir, "..", W_OK, AT_EACCESS) < 0 && (errno == EACCES || errno == EROFS))
        return 0; /* No sync is needed: this user cannot write to the parent, and so did not create the directory. */
    int parent = openat(dir, "..", O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (parent < 0)
        return errno == EACCES ? check_errno(syncfs(dir)) : -errno;
    int error = check_errno(fsync(parent));
    close(parent);
    return error;
}

static int stop_at_first_name(void *ctx, const char *name) { return 1; }

int fc_disk_open(const char *path, bool create, fc_disk **out)
{
    bool created = create && mkdir(path, 0700) == 0;
    if (create && !created && errno != EEXIST)
        return -errno;
    int dir = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (dir < 0)
        return -errno;
    posix_disk *d = malloc(sizeof *d);
    if (d == NULL) {
        close(dir);
        return -ENOMEM;
    }
    *d = (posix_disk){.disk.ops = &posix_ops, .dir = dir};
    pthread_mutex_init(&d->files_lock, NULL);
    /* An empty directory may be new, even if this call did not create it. Sync its parent, so that the directory
     * survives a power loss. */
    int error = create && posix_list(&d->disk, "", stop_at_first_name, NULL) <= 0 ? sync_parent(dir) : 0;
    if (error) {
        posix_close(&d->disk);
        if (created) /* A second sync would skip the directory's name, so the next attempt must create it again. */
            rmdir(path);
        return error;
    }
    *out = &d->disk;
    return 0;
}

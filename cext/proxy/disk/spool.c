#include "spool.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/statvfs.h>
#include <sys/uio.h>
#include <unistd.h>

#include "fc/net/accept.h"
#include "proxy/disk/file_io.h"

#define WRITE_SEGMENTS 24
#define READERS 2
/* Holes end on a multiple of this size, because file systems free only whole blocks. */
#define HOLE_ALIGNMENT 65536u
/* The free space that the spool leaves to other programs. If it could use less than twice this, it leaves half. */
#define FLOOR_BYTES (1ull << 30)
/* A browser downloads fewer files than this at a time. */
#define MANY_UNREAD 8u

typedef struct spool spool;

struct spool_reader {
    spool *spool;
    void (*wake)(void *owner);
    void *owner; /* NULL if this reader is not in use. */
    uint64_t position;
    fc_buf *block; /* The bytes at `position`, after they were read from the file. */
    bool waiting;
};

struct spool {
    fc_proxy *proxy;
    spool_kind kind;
    spool_reader readers[READERS];
    uint32_t refs;
    /* The file holds the body from file_start to memory_start, and `memory` holds the rest. */
    uint64_t file_start, memory_start;
    fc_outq memory;
    fc_buf *tail;               /* The buffer into which short pieces are copied. */
    uint64_t disk_bytes;        /* This spool's part of the total disk usage. */
    uint64_t reserved, charged; /* The declared length of an upload, and the disk space charged to the client. */
    uint64_t hole_bytes;        /* Length of the start of the file that has been returned to the file system. */
    bool has_file, busy, full, exhausted, failure_counted;
    bool reclaims; /* Disk space has run out once, so the file is freed as it is read. */
    int read_error;
    /* The remaining members belong to the thread while `busy` is set. */
    int fd;
    proxy_file_op op;
    uint64_t offset, hole_end;
    size_t size;
    ssize_t result; /* A byte count or -errno. */
    fc_buf *block;
    int iov_len;
    struct iovec iov[WRITE_SEGMENTS];
};

static void advance(spool *s);

static spool *spool_of(proxy_file_op *op) { return FC_CONTAINER_OF(op, spool, op); }
static uint64_t smaller(uint64_t a, uint64_t b) { return a < b ? a : b; }
static const fc_seg *segment(const fc_outq *q, uint32_t i) { return &q->segs[(q->head + i) & (q->cap - 1)]; }

/* --- on a thread -------------------------------------------------------------------------------------------------- */

static int create_file(const char *directory)
{
    int fd = open(directory, O_TMPFILE | O_EXCL | O_RDWR | O_CLOEXEC, 0600);
    if (fd >= 0 || (errno != EOPNOTSUPP && errno != EISDIR))
        return fd;
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/fastcore-XXXXXX", directory);
    if ((fd = mkostemp(path, O_CLOEXEC)) >= 0)
        unlink(path);
    return fd;
}

static void run_write(proxy_file_op *op)
{
    spool *s = spool_of(op);
    if (s->fd < 0)
        s->fd = create_file(s->proxy->spool.directory);
    if (s->fd < 0 || (s->result = pwritev(s->fd, s->iov, s->iov_len, (off_t)s->offset)) < 0)
        s->result = -errno;
}

static void run_read(proxy_file_op *op)
{
    spool *s = spool_of(op);
    if ((s->result = pread(s->fd, s->block->data, s->size, (off_t)s->offset)) <= 0)
        s->result = s->result ? -errno : -EIO;
    if (s->hole_end > s->hole_bytes && fallocate(s->fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE,
                                                 (off_t)s->hole_bytes, (off_t)(s->hole_end - s->hole_bytes)) < 0)
        s->hole_end = s->hole_bytes;
}

/* Closing an unlinked file frees its blocks, which can take long. */
static void run_close(proxy_file_op *op)
{
    spool *s = spool_of(op);
    if (s->fd >= 0)
        close(s->fd);
    s->fd = -1;
}

/* --- accounting --------------------------------------------------------------------------------------------------- */

static void release_memory(spool *s, size_t n)
{
    fc_outq_consume(&s->memory, n);
    s->memory_start += n;
    if (!s->memory.bytes)
        fc_buf_clear(&s->tail);
}

/* Record the size of the file. The client is charged for at least its reservation. */
static void set_disk_bytes(spool *s, uint64_t n)
{
    fc_spool_storage *storage = &s->proxy->spool;
    fc_budget_release(&storage->disk, s->memory.account, s->charged);
    fc_budget_charge(&storage->disk, s->memory.account, s->charged = n > s->reserved ? n : s->reserved);
    storage->disk_bytes += n - s->disk_bytes;
    s->disk_bytes = n;
}

static void release_file(spool *s)
{
    s->reserved = s->hole_bytes = 0;
    set_disk_bytes(s, 0);
    fc_budget_release(&s->proxy->spool.files, s->memory.account, 1);
    s->proxy->spool.unread[s->memory.account] -= s->kind == SPOOL_RESPONSE;
    s->has_file = false;
}

static void count_failure(spool *s, int rc)
{
    s->proxy->spool.failures += !s->failure_counted;
    s->proxy->spool.last_errno = -rc;
    s->failure_counted = true;
}

/* Stop writing. `rc` is 0 at the limit of a single response, which is not a failure. */
static void set_exhausted(spool *s, int rc)
{
    s->exhausted = true;
    s->reclaims = s->kind == SPOOL_RESPONSE;
    if (rc)
        count_failure(s, rc);
}

static size_t read_size(const spool *s) { return fc_bufpool_read_size(s->proxy->server.loop->bufs, s->memory.account); }

static fc_buf *allocate(const spool *s, size_t n)
{
    return fc_buf_charge(fc_buf_get(s->proxy->server.loop->bufs, smaller(n, read_size(s))), s->memory.account);
}

static bool exceeds_memory(const spool *s)
{
    size_t size = read_size(s);
    return size < FC_BUF_LARGE ? s->memory.bytes > size
                               : s->kind != SPOOL_MEMORY && s->memory.bytes > SPOOL_MEMORY_BYTES;
}

/* Return how many bytes the file may grow by. Other workers and programs share the file system, so the total follows
 * its free space, which the kernel knows without disk I/O. A file system without a size limit reports no blocks. */
static uint64_t disk_available(const spool *s)
{
    fc_spool_storage *storage = &s->proxy->spool;
    struct statvfs fs;
    bool known = statvfs(storage->directory, &fs) == 0 && fs.f_blocks;
    uint64_t usable = known ? (uint64_t)fs.f_bavail * fs.f_frsize + storage->disk_bytes : UINT64_MAX;
    uint64_t total = storage->disk.total = smaller(storage->disk_bytes_max, usable - smaller(usable / 2, FLOOR_BYTES));
    return smaller(fc_budget_available(&storage->disk, s->memory.account) + s->charged - s->disk_bytes,
                   total - smaller(total, storage->disk_bytes));
}

static int disk_error(const spool *s)
{
    return s->proxy->spool.disk.total < s->proxy->spool.disk_bytes_max ? -ENOSPC : -EDQUOT;
}

static bool reserve_file(spool *s)
{
    fc_spool_storage *storage = &s->proxy->spool;
    storage->files.total = fc_fd_clients_max(false) / 4;
    if (!fc_fd_available(s->proxy->server.loop, FC_FD_CLIENT) ||
        !fc_budget_acquire(&storage->files, s->memory.account, 1))
        return false;
    storage->unread[s->memory.account] += s->kind == SPOOL_RESPONSE;
    s->has_file = true;
    s->file_start = s->memory_start;
    return true;
}

/* --- file operations ---------------------------------------------------------------------------------------------- */

static int submit(spool *s, void (*run)(proxy_file_op *op), void (*done)(proxy_file_op *op))
{
    s->op = (proxy_file_op){.run = run, .done = done};
    int rc = proxy_file_submit(s->proxy, &s->op);
    s->busy = rc == 0;
    return rc;
}

static void complete(spool *s)
{
    s->busy = false;
    if (s->refs) {
        s->refs++; /* A callback may close both readers. */
        advance(s);
        for (spool_reader *r = s->readers; r < s->readers + READERS; r++)
            if (r->owner)
                r->wake(r->owner);
        if (--s->refs)
            return;
    }
    advance(s);
}

static void on_written(proxy_file_op *op)
{
    spool *s = spool_of(op);
    size_t written = s->result > 0 ? (size_t)s->result : 0;
    set_disk_bytes(s, s->disk_bytes - (s->size - written));
    if (written)
        release_memory(s, written);
    else
        set_exhausted(s, s->result ? (int)s->result : -EIO);
    complete(s);
}

static void start_write(spool *s)
{
    uint64_t own = s->kind == SPOOL_RESPONSE ? s->proxy->spool.disk_bytes_max / 4 - s->disk_bytes : UINT64_MAX;
    uint64_t limit = smaller(own, disk_available(s));
    if (!limit || !(s->has_file || reserve_file(s))) {
        set_exhausted(s, limit ? -EMFILE : own ? disk_error(s) : 0);
        return;
    }
    s->offset = s->memory_start - s->file_start;
    s->size = 0;
    s->iov_len = 0;
    for (uint32_t i = 0; i < s->memory.len && i < WRITE_SEGMENTS && s->size < limit; i++) {
        const fc_seg *seg = segment(&s->memory, i);
        s->iov[s->iov_len++] = (struct iovec){(void *)(uintptr_t)seg->p, smaller(seg->n, limit - s->size)};
        s->size += s->iov[i].iov_len;
    }
    int rc = submit(s, run_write, on_written);
    if (rc < 0) {
        set_exhausted(s, rc);
        return;
    }
    set_disk_bytes(s, s->disk_bytes + s->size);
}

static void fail_read(spool *s, int rc)
{
    s->read_error = rc;
    count_failure(s, rc);
    fc_buf_clear(&s->block);
}

static void on_read(proxy_file_op *op)
{
    spool *s = spool_of(op);
    set_disk_bytes(s, s->disk_bytes - (s->hole_end - s->hole_bytes));
    s->hole_bytes = s->hole_end;
    if (s->result < 0)
        fail_read(s, (int)s->result);
    for (spool_reader *r = s->readers; s->block && r < s->readers + READERS; r++) {
        if (r->waiting && r->position == s->file_start + s->offset) {
            r->waiting = false;
            r->block = fc_buf_ref(s->block);
            r->block->used = (uint32_t)s->result;
        }
    }
    fc_buf_clear(&s->block);
    complete(s);
}

static void start_read(spool *s, uint64_t position)
{
    s->offset = position - s->file_start;
    s->size = smaller(s->memory_start - position, read_size(s));
    /* Without holes, an upstream would stall, and time out, until the client has read the whole file. */
    s->hole_end = s->reclaims ? s->offset - s->offset % HOLE_ALIGNMENT : 0;
    s->block = allocate(s, s->size);
    int rc = s->block ? submit(s, run_read, on_read) : -ENOMEM;
    if (rc < 0)
        fail_read(s, rc);
}

static void on_closed(proxy_file_op *op)
{
    release_file(spool_of(op));
    complete(spool_of(op));
}

/* Release the file and the memory that no reader needs any more. */
static void discard(spool *s)
{
    uint64_t end = s->refs ? s->readers[0].position : s->memory_start + s->memory.bytes;
    if (end < s->memory_start)
        return;
    if (s->has_file && submit(s, run_close, on_closed) < 0) {
        run_close(&s->op);
        release_file(s);
    }
    release_memory(s, end - s->memory_start);
}

/* Start the next file operation if one is needed, or free a spool that has no readers. */
static void advance(spool *s)
{
    if (!s->busy && (!s->refs || s->kind == SPOOL_RESPONSE))
        discard(s);
    if (!s->busy && !s->refs) {
        free(s);
        return;
    }
    for (spool_reader *r = s->readers; r < s->readers + READERS; r++)
        if (r->waiting && !s->busy && !s->read_error)
            start_read(s, r->position);
    s->full = exceeds_memory(s);
    if (s->full && !s->busy && !s->exhausted && s->kind != SPOOL_MEMORY)
        start_write(s);
}

/* --- interface ---------------------------------------------------------------------------------------------------- */

static spool_reader *add_reader(spool *s, unsigned index, void (*wake)(void *owner), void *owner)
{
    s->refs++;
    s->readers[index] = (spool_reader){.spool = s, .wake = wake, .owner = owner};
    return &s->readers[index];
}

spool_reader *spool_open(fc_proxy *proxy, fc_account client, spool_kind kind, void (*wake)(void *owner), void *owner)
{
    spool *s = malloc(sizeof *s);
    if (!s)
        return NULL;
    memset(s, 0, offsetof(spool, fd));
    s->proxy = proxy;
    s->kind = kind;
    s->fd = -1;
    fc_outq_init(&s->memory);
    s->memory.account = client;
    return add_reader(s, 0, wake, owner);
}

bool spool_reserve(spool_reader *reader, uint64_t length)
{
    spool *s = reader->spool;
    int rc = length > disk_available(s) ? disk_error(s) : reserve_file(s) ? 0 : -EMFILE;
    if (rc < 0) {
        count_failure(s, rc);
        return false;
    }
    s->reserved = length;
    set_disk_bytes(s, 0);
    return true;
}

static bool is_nearly_used(const fc_budget *budget, fc_account client)
{
    return fc_budget_available(budget, client) < budget->held[client] / 4;
}

bool spool_overused_by(const fc_proxy *proxy, fc_account client)
{
    return proxy->spool.unread[client] >= MANY_UNREAD &&
           (is_nearly_used(&proxy->spool.disk, client) || is_nearly_used(&proxy->spool.files, client));
}

spool_reader *spool_share(spool_reader *first, void (*wake)(void *owner), void *owner)
{
    return add_reader(first->spool, 1, wake, owner);
}

void spool_close(spool_reader **reader)
{
    spool_reader *r = *reader;
    *reader = NULL;
    spool_rewind(r);
    r->owner = NULL;
    if (--r->spool->refs == 0)
        advance(r->spool);
}

static int append_copy(spool *s, const char *p, size_t n)
{
    for (size_t part; n; p += part, n -= part) {
        if (!s->tail || !fc_buf_available(s->tail)) {
            fc_buf_clear(&s->tail);
            if (!(s->tail = allocate(s, smaller(s->memory.bytes + n, FC_BUF_MEDIUM))))
                return -ENOMEM;
        }
        part = smaller(n, fc_buf_available(s->tail));
        char *copy = memcpy(s->tail->data + s->tail->used, p, part);
        s->tail->used += (uint32_t)part;
        if (fc_outq_push(&s->memory, s->tail, copy, part) < 0)
            return -ENOMEM;
    }
    return 0;
}

int spool_append(spool_reader *reader, fc_buf *buf, const char *p, size_t n)
{
    spool *s = reader->spool;
    /* Keep only nearly full buffers. Otherwise a peer that sends single bytes would occupy a buffer with each. */
    int rc = buf && n >= buf->cap - buf->cap / 8 ? fc_outq_push(&s->memory, buf, p, n) : append_copy(s, p, n);
    advance(s);
    return rc;
}

bool spool_full(const spool_reader *reader) { return reader->spool->full; }
bool spool_exhausted(const spool_reader *reader) { return reader->spool->exhausted; }
uint64_t spool_length(const spool_reader *reader) { return reader->spool->memory_start + reader->spool->memory.bytes; }
uint64_t spool_unread(const spool_reader *reader) { return spool_length(reader) - reader->position; }

void spool_rewind(spool_reader *reader)
{
    fc_buf_clear(&reader->block);
    reader->position = 0;
    reader->waiting = false;
}

static fc_seg memory_at(const spool *s, uint64_t position)
{
    size_t skip = position - s->memory_start;
    const fc_seg *seg = segment(&s->memory, 0);
    for (uint32_t i = 1; skip >= seg->n; seg = segment(&s->memory, i++))
        skip -= seg->n;
    return (fc_seg){.buf = fc_buf_ref(seg->buf), .p = seg->p + skip, .n = seg->n - skip};
}

int spool_read(spool_reader *reader, fc_seg *out)
{
    spool *s = reader->spool;
    if (!spool_unread(reader))
        return 0;
    if (reader->block) {
        *out = (fc_seg){.buf = reader->block, .p = reader->block->data, .n = reader->block->used};
        reader->block = NULL;
    } else if (reader->position >= s->memory_start) {
        *out = memory_at(s, reader->position);
    } else {
        reader->waiting = true;
        advance(s);
        return s->read_error;
    }
    reader->position += out->n;
    if (s->kind == SPOOL_RESPONSE) {
        s->exhausted = false; /* Disk space may have become free in the meantime. */
        advance(s);
    }
    return 1;
}

int spool_send(spool_reader *reader, fc_conn *to)
{
    int more = 1;
    do {
        fc_seg seg;
        while (!fc_conn_full(to) && (more = spool_read(reader, &seg)) > 0) {
            int rc = fc_conn_write(to, seg.buf, seg.p, seg.n);
            fc_buf_unref(seg.buf);
            if (rc < 0)
                return rc;
        }
        if (more < 0)
            return more;
        if (fc_conn_flush(to) < 0)
            return -EPIPE;
    } while (more && !fc_conn_full(to));
    return 0;
}

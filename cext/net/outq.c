#include "fc/net/outq.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/sendfile.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <unistd.h>

#define IOV_BATCH 16
#define FIRST_ARRAY 8u /* Segments in the first allocated array; a power of two. */
/* Maximum bytes per sendfile call, so that one fast download does not block the event loop. */
#define FILE_STEP (2u << 20)

void fc_outq_init(fc_outq *q)
{
    q->segs = q->local;
    q->cap = 1;
    q->head = q->len = 0;
    q->bytes = 0;
    q->account = 0;
}

static fc_seg *seg_at(fc_outq *q, uint32_t i) { return &q->segs[(q->head + i) & (q->cap - 1)]; }

static void seg_release(fc_seg *s)
{
    if (s->buf)
        fc_buf_unref(s->buf);
    else if (s->fd >= 0)
        close(s->fd);
}

static void pop(fc_outq *q)
{
    seg_release(seg_at(q, 0));
    q->head = (q->head + 1) & (q->cap - 1);
    if (--q->len == 0 && q->segs != q->local) {
        free(q->segs);
        *q = (fc_outq){.segs = q->local, .cap = 1, .account = q->account};
    }
}

void fc_outq_clear(fc_outq *q)
{
    while (q->len)
        pop(q);
    q->bytes = 0;
}

static fc_seg *append(fc_outq *q)
{
    if (q->len == q->cap) {
        uint32_t cap = q->segs == q->local ? FIRST_ARRAY : 2 * q->cap;
        fc_seg *grown = malloc(cap * sizeof *grown);
        if (!grown)
            return NULL;
        for (uint32_t i = 0; i < q->len; i++)
            grown[i] = *seg_at(q, i);
        if (q->segs != q->local)
            free(q->segs);
        q->segs = grown;
        q->head = 0;
        q->cap = cap;
    }
    return seg_at(q, q->len++);
}

int fc_outq_push(fc_outq *q, fc_buf *buf, const char *p, size_t n)
{
    if (n == 0)
        return 0;
    if (q->len) {
        fc_seg *last = seg_at(q, q->len - 1);
        if (last->fd < 0 && last->buf == buf && last->p + last->n == p) {
            last->n += n;
            q->bytes += n;
            return 0;
        }
    }
    fc_seg *s = append(q);
    if (!s)
        return -ENOMEM;
    if (q->account && buf && !buf->account && buf->cap == FC_BUF_SMALL)
        fc_buf_charge(buf, q->account);
    *s = (fc_seg){.buf = buf ? fc_buf_ref(buf) : NULL, .p = p, .n = n, .fd = -1};
    q->bytes += n;
    return 0;
}

int fc_outq_push_copy(fc_outq *q, fc_bufpool *pool, const char *p, size_t n)
{
    /* Fill the last buffer if only this queue refers to it. Otherwise each unread two-byte reply would occupy 4 KB. */
    fc_seg *last = n && q->len ? seg_at(q, q->len - 1) : NULL;
    if (last && last->fd < 0 && last->buf && last->buf->refs == 1) {
        size_t end = (uintptr_t)last->p + last->n - (uintptr_t)last->buf->data;
        size_t room = end < last->buf->cap ? last->buf->cap - end : 0, part = n < room ? n : room;
        if (part)
            memcpy(last->buf->data + end, p, part);
        last->n += part;
        q->bytes += part;
        p += part;
        n -= part;
    }
    while (n) {
        fc_buf *buf = fc_buf_charge(fc_buf_get(pool, n < FC_BUF_LARGE ? n : FC_BUF_LARGE), q->account);
        if (!buf)
            return -ENOMEM;
        size_t part = n < buf->cap ? n : buf->cap;
        memcpy(buf->data, p, part);
        int rc = fc_outq_push(q, buf, buf->data, part);
        fc_buf_unref(buf);
        if (rc < 0)
            return rc;
        p += part;
        n -= part;
    }
    return 0;
}

int fc_outq_push_small(fc_outq *q, fc_bufpool *pool, fc_buf **shared, const char *p, size_t n)
{
    if (!*shared || fc_buf_available(*shared) < n) {
        fc_buf_clear(shared);
        if (!(*shared = fc_buf_get(pool, FC_BUF_SMALL)))
            return -ENOMEM;
    }
    char *at = (*shared)->data + (*shared)->used;
    memcpy(at, p, n);
    (*shared)->used += (uint32_t)n;
    return fc_outq_push(q, *shared, at, n);
}

int fc_outq_push_file(fc_outq *q, int fd, off_t off, size_t n)
{
    /* Do not queue an empty file. The preceding bytes would be sent with MSG_MORE, and the kernel would delay them for
     * data that never comes. */
    if (n == 0) {
        close(fd);
        return 0;
    }
    fc_seg *s = append(q);
    if (!s)
        return -ENOMEM;
    *s = (fc_seg){.off = off, .n = n, .fd = fd};
    q->bytes += n;
    return 0;
}

int fc_outq_push_shared_file(fc_outq *q, fc_buf *owner, int fd, off_t off, size_t n)
{
    int rc = fc_outq_push_file(q, fd, off, n);
    if (rc == 0)
        seg_at(q, q->len - 1)->buf = fc_buf_ref(owner);
    return rc;
}

void fc_outq_consume(fc_outq *q, size_t n)
{
    q->bytes -= n;
    while (q->len) {
        fc_seg *s = seg_at(q, 0);
        if (n < s->n) {
            if (s->fd >= 0)
                s->off += (off_t)n;
            else
                s->p += n;
            s->n -= n;
            return;
        }
        n -= s->n;
        pop(q);
        if (n == 0)
            return;
    }
}

int fc_outq_move(fc_outq *from, fc_outq *to, size_t n)
{
    while (n) {
        fc_seg *s = seg_at(from, 0);
        size_t part = s->n < n ? s->n : n;
        int rc;
        if (s->fd < 0) {
            rc = fc_outq_push(to, s->buf, s->p, part);
        } else {
            int fd = fcntl(s->fd, F_DUPFD_CLOEXEC, 0); /* Each segment closes its own descriptor. */
            rc = fd < 0 ? -errno : fc_outq_push_file(to, fd, s->off, part);
            if (fd >= 0 && rc < 0)
                close(fd);
        }
        if (rc < 0)
            return rc;
        fc_outq_consume(from, part);
        n -= part;
    }
    return 0;
}

static int send_file(fc_outq *q, int fd)
{
    fc_seg *s = seg_at(q, 0);
    while (s->n) {
        ssize_t sent = sendfile(fd, s->fd, &s->off, s->n < FILE_STEP ? s->n : FILE_STEP);
        if (sent < 0 && errno == EINTR)
            continue;
        if (sent < 0)
            return -errno;
        if (sent == 0)
            return -EIO; /* The file ended before all the bytes that were queued from it could be sent. */
        s->n -= (size_t)sent;
        q->bytes -= (size_t)sent;
    }
    pop(q);
    return 0;
}

int fc_outq_send(fc_outq *q, int fd)
{
    while (q->len) {
        if (seg_at(q, 0)->fd >= 0) {
            int rc = send_file(q, fd);
            if (rc < 0)
                return rc;
            continue;
        }
        struct iovec iov[IOV_BATCH];
        size_t total = 0;
        int n = 0;
        for (uint32_t i = 0; i < q->len && n < IOV_BATCH; i++) {
            fc_seg *s = seg_at(q, i);
            if (s->fd >= 0)
                break;
            iov[n++] = (struct iovec){.iov_base = (void *)(uintptr_t)s->p, .iov_len = s->n};
            total += s->n;
        }
        struct msghdr msg = {.msg_iov = iov, .msg_iovlen = (size_t)n};
        /* send is about 50 ns cheaper than sendmsg, and one segment is the common case. MSG_MORE lets response headers
         * share a packet with the file that follows them. */
        int flags = MSG_NOSIGNAL | ((uint32_t)n < q->len ? MSG_MORE : 0);
        ssize_t sent = n == 1 ? send(fd, iov[0].iov_base, iov[0].iov_len, flags) : sendmsg(fd, &msg, flags);
        if (sent < 0 && errno == EINTR)
            continue;
        if (sent < 0)
            return -errno;
        fc_outq_consume(q, (size_t)sent);
        if ((size_t)sent < total)
            return -EAGAIN;
    }
    return 0;
}

ssize_t fc_outq_peek(fc_outq *q, char *scratch, size_t n, const char **p)
{
    size_t have = 0;
    if (q->len && seg_at(q, 0)->fd < 0 && (q->len == 1 || seg_at(q, 0)->n >= n)) {
        *p = seg_at(q, 0)->p;
        return (ssize_t)(seg_at(q, 0)->n < n ? seg_at(q, 0)->n : n);
    }
    *p = scratch;
    for (uint32_t i = 0; i < q->len && have < n; i++) {
        const fc_seg *s = seg_at(q, i);
        size_t part = s->n < n - have ? s->n : n - have;
        if (s->fd < 0) {
            memcpy(scratch + have, s->p, part);
            have += part;
            continue;
        }
        ssize_t got;
        while ((got = pread(s->fd, scratch + have, part, s->off)) < 0 && errno == EINTR)
            ;
        if (got <= 0)
            return have ? (ssize_t)have : got < 0 ? -errno : -EIO;
        have += (size_t)got;
        if ((size_t)got < part)
            break;
    }
    return (ssize_t)have;
}

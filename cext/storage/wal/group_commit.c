/* WAL appends, group commit, and the log and maintenance threads. */
#include "fc/storage/wal.h"

#include <errno.h>
#include <sched.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "fc/base/array.h"
#include "fc/base/clock.h"
#include "fc/base/hash.h"
#include "fc/base/slice.h"
#include "fc/base/unsafe.h"
#include "wal_internal.h"

#define LOG_SLICE_NS 100000u /* The shortest scheduler time slice that Linux allows. */
#define LINGER_BYTES 65536u  /* Stop waiting for more writers once this much is buffered. */
/* Maximum bytes that fc_wal_write writes on the calling thread, which holds the lock meanwhile. */
#define INLINE_WRITE_BYTES (1u << 20)
#define FULL_DISK_RETRY_NS FC_NS_PER_S

/* Append buffer */

static int buffer_reserve(wal_buffer *b, size_t n)
{
    if (b->n + n > b->capacity) {
        size_t capacity = b->capacity ? b->capacity : 65536;
        while (capacity < b->n + n)
            capacity *= 2;
        char *data = realloc(b->data, capacity);
        if (data == NULL)
            return -ENOMEM;
        b->data = data;
        b->capacity = capacity;
    }
    /* An append may touch two segments. */
    if (b->pieces_len + 2 > b->pieces_cap && !FC_ARRAY_GROW(b->pieces, b->pieces_cap, 8))
        return -ENOMEM;
    return 0;
}

/* Take `bytes` of reserved buffer space for the next record and zero its padding. */
static char *allocate_record(fc_wal *w, uint64_t bytes)
{
    wal_buffer *b = w->active;
    if (b->n == 0)
        b->lazy = true;
    if (b->pieces_len == 0 || b->pieces[b->pieces_len - 1].e.base != w->e.base)
        b->pieces[b->pieces_len++] = (wal_piece){w->next, w->e, b->n, 0};
    char *p = b->data + b->n;
    memset(p + bytes - WAL_ALIGN, 0, WAL_ALIGN);
    b->pieces[b->pieces_len - 1].n += bytes;
    b->n += bytes;
    return p;
}

static void buffer_record(fc_wal *w, uint8_t type, const fc_slice *pieces, size_t n, uint32_t length)
{
    uint64_t bytes = wal_record_bytes(length);
    char *record = allocate_record(w, bytes), *p = record + WAL_RECORD;
    for (size_t i = 0; i < n; i++)
        p = fc_slice_write(p, pieces[i]);
    wal_seal(record, w->e.salt, w->next, (wal_head){length, (uint32_t)(w->next - w->batch), type});
    w->next += bytes;
    w->active->end = w->next;
}

/* Release w->lock, and then wake the log thread if a commit is due. In the opposite order, the woken thread could
 * preempt this one only to block on the lock. */
static void unlock_and_wake(fc_wal *w, bool has_work)
{
    bool wakes = has_work && !w->writing && w->active->n >= w->awaited;
    pthread_mutex_unlock(&w->lock);
    if (wakes)
        pthread_cond_signal(&w->work);
}

/* End the current segment, and continue in a claimed one of `size` bytes. */
static void start_segment(fc_wal *w, uint64_t size)
{
    buffer_record(w, WAL_END, NULL, 0, 0);
    w->e = (wal_extent){w->e.base + w->e.size, size, (uint32_t)fc_hash_next(&w->salts)};
    w->next = w->e.base + WAL_HEADER;
}

int fc_wal_append(fc_wal *w, uint8_t type, const fc_slice *pieces, size_t n, uint32_t flags, fc_wal_pos *pos)
{
    bool urgent = flags & FC_WAL_URGENT;
    uint64_t length = 0;
    for (size_t i = 0; i < n; i++)
        length += pieces[i].n;
    if (type == 0 || type == WAL_END)
        return -EINVAL;
    if (length > (flags & FC_WAL_OVERSIZE ? WAL_SEGMENT_MAX / 2 : w->options.record_bytes_max))
        return FC_WAL_ELARGE;
    uint64_t bytes = wal_record_bytes(length), segment_size = 0;

    pthread_mutex_lock(&w->lock);
    wal_buffer *b = w->active;
    bool roll = w->next - w->e.base + bytes + WAL_RECORD > w->e.size; /* Always leave space for an end marker. */
    int error = w->error ? w->error : w->closing ? FC_WAL_ECLOSED : w->urgent_only && !urgent ? -ENOSPC : 0;
    if (error == 0 && b->n > 0 && b->n + bytes > w->options.buffer_bytes_max && !(flags & FC_WAL_CONTINUES))
        error = FC_WAL_EFULL;
    if (error == 0)
        /* Reserve two extra record headers: one for an end-of-segment marker, and one for the zero bytes that mark the
         * end of the log. */
        error = buffer_reserve(b, bytes + 2 * WAL_RECORD);
    if (error == 0 && roll)
        error = wal_segment_claim(w, WAL_HEADER + bytes + WAL_RECORD, urgent, &segment_size);
    if (error == 0) {
        if (roll)
            start_segment(w, segment_size);
        buffer_record(w, type, pieces, n, (uint32_t)length);
        b->appends++;
        b->lazy = b->lazy && flags & (FC_WAL_LAZY | FC_WAL_CALLER_WRITES);
        w->report.appends++;
        w->report.bytes += length;
        *pos = w->next;
    } else if (error == -ENOSPC) {
        pthread_cond_signal(&w->maintenance); /* Have the maintenance thread check whether disk space was freed. */
    }
    unlock_and_wake(w, error == 0 && !w->holds && !(flags & FC_WAL_CALLER_WRITES));
    return error;
}

int fc_wal_shrink(fc_wal *w, fc_wal_pos *pos)
{
    pthread_mutex_lock(&w->lock);
    wal_buffer *b = w->active;
    int error = w->error ? w->error : w->closing ? FC_WAL_ECLOSED : 0;
    bool shrinks = error == 0 && w->claims == 0 && w->e.size > w->options.first_segment_bytes;
    /* While only urgent appends are accepted, the current segment is the reserved space, so it must stay in use. */
    if (shrinks)
        error = w->urgent_only ? -ENOSPC : buffer_reserve(b, 2 * WAL_RECORD);
    if (shrinks && error == 0)
        error = wal_segment_claim_smallest(w);
    if (shrinks && error == 0) {
        start_segment(w, w->options.first_segment_bytes);
        /* An empty piece makes the log thread create the segment. */
        b->pieces[b->pieces_len++] = (wal_piece){w->next, w->e, b->n, 0};
        b->lazy = false;
        *pos = b->end = w->next;
    }
    unlock_and_wake(w, shrinks && error == 0);
    return error < 0 ? error : shrinks;
}

/* Deferred commits */

/* Return whether a commit is due. During fc_wal_hold, records are committed only when a caller waits for them.
 * FC_WAL_LAZY records are synced when a caller waits or their deadline passes. */
static bool has_work(const fc_wal *w)
{
    bool waits = w->wanted > w->durable || w->closing;
    return (w->active->n > 0 && (w->holds == 0 || waits || w->write_wanted > w->written)) ||
           (w->unsynced && (waits || fc_monotonic_ns() >= w->sync_at_ns));
}

void fc_wal_hold(fc_wal *w)
{
    pthread_mutex_lock(&w->lock);
    w->holds++;
    pthread_mutex_unlock(&w->lock);
}

void fc_wal_release(fc_wal *w)
{
    pthread_mutex_lock(&w->lock);
    if (w->holds > 0)
        w->holds--;
    unlock_and_wake(w, has_work(w));
}

void wal_request_sync(fc_wal *w, fc_wal_pos pos)
{
    if (pos > w->wanted)
        w->wanted = pos;
    /* Wake the log thread if it may be sleeping while records are unsynced. That happens when a commit or sync was
     * deferred, or after an append with FC_WAL_CALLER_WRITES. */
    if (w->holds || w->unsynced || (w->active->n > 0 && w->active->lazy))
        pthread_cond_signal(&w->work);
}

/* Group commit */

void wal_progress(fc_wal *w)
{
    pthread_cond_broadcast(&w->progress);
    for (fc_wal_watch *watch = w->watches; watch != NULL; watch = watch->next) {
        const uint64_t one = 1;
        bool armed = watch->wanted != FC_WAL_NOTHING || watch->written_wanted != FC_WAL_NOTHING;
        bool reached = watch->wanted <= w->durable || watch->written_wanted <= w->written || w->error || w->stopped;
        if (!armed || !reached)
            continue;
        watch->wanted = watch->written_wanted = FC_WAL_NOTHING;
        /* Errors are ignored, because an eventfd whose counter is full is already readable. */
        ssize_t written = write(watch->event_fd, &one, sizeof one);
        (void)written;
    }
}

void wal_fail(fc_wal *w, int error)
{
    if (w->error == 0)
        w->error = w->report.error = error;
    wal_progress(w);
}

/* Write the part of the buffer that belongs to one segment. The last part is followed by zeros, by which recovery
 * recognizes the end of the log. */
static int write_piece(fc_file *file, const wal_buffer *b, size_t i)
{
    const wal_piece *piece = &b->pieces[i];
    size_t terminator = i + 1 == b->pieces_len ? WAL_RECORD : 0;
    memset(b->data + b->n, 0, WAL_RECORD);
    return fc_file_write(file, b->data + piece->at, piece->n + terminator, piece->begin - piece->e.base);
}

static int write_buffer(fc_wal *w, const wal_buffer *b)
{
    for (size_t i = 0; i < b->pieces_len; i++) {
        fc_file *file;
        int error = wal_segment_get(w, b->pieces[i].e, &file);
        if (error == 0)
            error = write_piece(file, b, i);
        if (error < 0)
            return error;
    }
    return 0;
}

static int sync_segment(fc_wal *w, wal_extent e)
{
    fc_file *file;
    int error = wal_segment_get(w, e, &file);
    uint64_t start_ns = fc_monotonic_ns();
    if (error == 0 && !FC_UNSAFE(FC_UNSAFE_LOG_NOT_SYNCED))
        error = fc_file_sync(file);
    if (error < 0)
        return error;
    uint64_t elapsed_ns = fc_monotonic_ns() - start_ns;
    pthread_mutex_lock(&w->lock);
    w->report.syncs++;
    w->report.sync_ns_total += elapsed_ns;
    fc_hist_record(FC_WAL_SYNC_US, w->report.sync_us, (elapsed_ns + 999) / 1000);
    if (elapsed_ns > w->report.sync_ns_max)
        w->report.sync_ns_max = elapsed_ns;
    pthread_mutex_unlock(&w->lock);
    return 0;
}

/* Sync the segments that the buffer was written to. If `unsynced` is not NULL, also sync that segment, which has
 * earlier writes whose sync was deferred. */
static int sync_batch(fc_wal *w, const wal_buffer *b, const wal_extent *unsynced)
{
    int error = 0;
    if (unsynced && (b->pieces_len == 0 || b->pieces[0].e.base != unsynced->base))
        error = sync_segment(w, *unsynced);
    for (size_t i = 0; i < b->pieces_len && error == 0; i++)
        error = sync_segment(w, b->pieces[i].e);
    /* Record the new segment in the state file before acknowledging its data, so that recovery notices if the segment
     * is missing. */
    if (error == 0 && b->pieces_len > 1)
        error = wal_record_state(w, 0, b->end);
    return error;
}

static void mark_unsynced(fc_wal *w, wal_extent e)
{
    if (w->unsynced)
        return;
    w->unsynced = true;
    w->unsynced_e = e;
    w->sync_at_ns = fc_monotonic_ns() + w->options.lazy_ms * FC_NS_PER_MS;
}

bool wal_write_inline(fc_wal *w)
{
    wal_buffer *b = w->active;
    const wal_segment *last = &w->segments[w->segments_len - 1];
    if ((w->writing && !w->syncing) || b->pieces_len != 1 || b->n > INLINE_WRITE_BYTES || last->file == NULL ||
        last->e.base != b->pieces[0].e.base)
        return false;
    int error = write_piece(last->file, b, 0);
    if (error < 0) {
        wal_fail(w, error);
        return true;
    }
    /* Without threads, never defer the sync, because fc_wal_step must not depend on the clock. */
    bool urgent_sync = !b->lazy || !w->options.threaded;
    if (!w->unsynced || urgent_sync)
        pthread_cond_signal(&w->work);
    mark_unsynced(w, last->e);
    if (urgent_sync)
        w->sync_at_ns = 0;
    __atomic_store_n(&w->written, b->end, __ATOMIC_RELEASE);
    b->n = b->pieces_len = b->appends = 0;
    wal_progress(w);
    return true;
}

/* Record that the log is written up to `written` and that its fsync is starting. fc_wal_write may write later records
 * during that fsync. */
static void begin_overlap(fc_wal *w, fc_wal_pos written)
{
    pthread_mutex_lock(&w->lock);
    w->syncing = true;
    __atomic_store_n(&w->written, written, __ATOMIC_RELEASE);
    wal_progress(w);
    pthread_mutex_unlock(&w->lock);
}

/* Return whether the fsync can be deferred: all unsynced records must have the FC_WAL_LAZY flag and lie in one
 * segment. */
static bool may_be_lazy(const fc_wal *w, const wal_buffer *b)
{
    return b->n > 0 && b->lazy && b->pieces_len == 1 && w->wanted <= w->durable && !w->closing &&
           (!w->unsynced || (b->pieces[0].e.base == w->unsynced_e.base && fc_monotonic_ns() < w->sync_at_ns));
}

int wal_commit(fc_wal *w)
{
    wal_buffer *b = w->active;
    bool lazy = may_be_lazy(w, b), unsynced = w->unsynced, overlaps = w->overlaps;
    wal_extent unsynced_e = w->unsynced_e;
    fc_wal_pos written = b->n > 0 ? b->end : w->written, durable = lazy ? w->durable : written;
    w->active = &w->buffers[b == &w->buffers[0]];
    w->writing = true;
    w->unsynced = unsynced && lazy;
    if (!lazy && !overlaps)
        w->batch = w->next;
    pthread_mutex_unlock(&w->lock);
    int error = write_buffer(w, b);
    if (error == 0 && !lazy && overlaps)
        begin_overlap(w, written);
    if (error == 0 && !lazy)
        error = sync_batch(w, b, unsynced ? &unsynced_e : NULL);
    pthread_mutex_lock(&w->lock);
    w->writing = w->syncing = false;
    if (lazy)
        mark_unsynced(w, b->pieces[0].e);
    b->n = b->pieces_len = b->appends = 0;
    if (b->capacity > w->options.buffer_bytes_max / 4) { /* Release the memory after a burst. */
        free(b->data);
        b->data = NULL;
        b->capacity = 0;
    }
    if (error == 0) {
        w->report.batches += !lazy;
        if (!lazy && overlaps)
            w->batch = durable;
        if (written > w->written)
            __atomic_store_n(&w->written, written, __ATOMIC_RELEASE);
        __atomic_store_n(&w->durable, durable, __ATOMIC_RELEASE);
        wal_close_full_segments(w);
        wal_progress(w);
    } else {
        wal_fail(w, error);
        durable = w->durable;
    }
    if (wal_needs_maintenance(w))
        pthread_cond_signal(&w->maintenance);
    pthread_mutex_unlock(&w->lock);
    if ((!lazy || error) && w->options.on_durable != NULL)
        w->options.on_durable(w->options.ctx, durable, error);
    pthread_mutex_lock(&w->lock);
    return error;
}

/* Request a short time slice, so that the log thread runs promptly after a sync instead of waiting up to 4 ms (EEVDF,
 * Linux 6.12). This needs no privileges, and older kernels ignore it. */
static void request_short_time_slice(void)
{
    struct {
        uint32_t size, policy;
        uint64_t flags;
        int32_t nice;
        uint32_t priority;
        uint64_t runtime, deadline, period;
        /* This is the kernel's struct sched_attr, repeated here because not every libc declares it. */
    } hint = {.size = sizeof hint, .policy = SCHED_OTHER, .runtime = LOG_SLICE_NS};
    hint.nice = getpriority(PRIO_PROCESS, (id_t)gettid());
    if (sched_getscheduler(0) == SCHED_OTHER)
        syscall(SYS_sched_setattr, 0, &hint, 0);
}

/* Wait on `condition` until the monotonic time `ns`. Returns false on timeout. */
static bool wait_until(fc_wal *w, pthread_cond_t *condition, uint64_t ns)
{
    struct timespec until = {(time_t)(ns / FC_NS_PER_S), (long)(ns % FC_NS_PER_S)};
    return pthread_cond_timedwait(condition, &w->lock, &until) == 0;
}

static void wait_for_work(fc_wal *w)
{
    if (w->unsynced)
        wait_until(w, &w->work, w->sync_at_ns);
    else
        pthread_cond_wait(&w->work, &w->lock);
}

/* Briefly delay the next commit, so that the writers that the previous commit acknowledged can append again and share
 * one fsync. The wait ends early once they have appended nearly `acked_bytes`, the size of that commit. Counting
 * records would not work, because one record may combine the data of many writers. */
static void linger(fc_wal *w, size_t acked_bytes, uint64_t sync_ns)
{
    uint64_t limit = w->options.linger_ms * FC_NS_PER_MS;
    uint64_t until_ns = fc_monotonic_ns() + (sync_ns < limit ? sync_ns : limit);
    size_t all = w->active->n + acked_bytes - acked_bytes / 8;
    w->awaited = all < LINGER_BYTES ? all : LINGER_BYTES;
    while (w->active->n < w->awaited && !w->closing && wait_until(w, &w->work, until_ns))
        ;
    w->awaited = 0;
}

static void commit_and_linger(fc_wal *w)
{
    uint64_t start_ns = fc_monotonic_ns(), records = w->active->appends;
    size_t bytes = w->active->n;
    if (wal_commit(w) == 0 && w->options.linger_ms && !w->unsynced && records + w->active->appends > 1)
        linger(w, bytes, fc_monotonic_ns() - start_ns);
}

void *wal_log_thread(void *ctx)
{
    fc_wal *w = ctx;
    request_short_time_slice();
    pthread_mutex_lock(&w->lock);
    while (w->error == 0) {
        if (has_work(w))
            commit_and_linger(w);
        else if (w->closing)
            break;
        else
            wait_for_work(w);
    }
    pthread_mutex_unlock(&w->lock);
    return NULL;
}

/* Preallocate and delete segments, which is too slow for the commit path. */
void *wal_maintenance_thread(void *ctx)
{
    fc_wal *w = ctx;
    pthread_mutex_lock(&w->lock);
    while (!w->closing) {
        bool more = w->error == 0 && wal_needs_maintenance(w);
        if (more) {
            pthread_mutex_unlock(&w->lock);
            more = wal_maintain(w) > 0;
            pthread_mutex_lock(&w->lock);
        }
        if (more || w->closing)
            continue;
        if (w->maintenance_awaited)
            pthread_cond_broadcast(&w->progress);
        w->maintenance_awaited = false;
        if (w->full || w->urgent_only) /* While the disk is full, poll for free space even if nothing is appended. */
            wait_until(w, &w->maintenance, fc_monotonic_ns() + FULL_DISK_RETRY_NS);
        else
            pthread_cond_wait(&w->maintenance, &w->lock);
    }
    pthread_mutex_unlock(&w->lock);
    return NULL;
}

int fc_wal_step(fc_wal *w)
{
    pthread_mutex_lock(&w->lock);
    int result = w->error;
    if (result == 0 && !w->writing && has_work(w))
        result = (result = wal_commit(w)) < 0 ? result : 1;
    bool maintain = result == 0 && wal_needs_maintenance(w);
    pthread_mutex_unlock(&w->lock);
    if (maintain)
        result = wal_maintain(w) > 0;
    return result;
}

void fc_wal_truncate_before(fc_wal *w, fc_wal_pos pos)
{
    pthread_mutex_lock(&w->lock);
    if (pos > w->truncate_before)
        w->truncate_before = pos;
    pthread_cond_signal(&w->maintenance);
    pthread_mutex_unlock(&w->lock);
}

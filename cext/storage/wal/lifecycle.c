/* Opening and closing the WAL, and waiting for durability. */
#include "fc/storage/wal.h"

#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "fc/base/clock.h"
#include "fc/base/thread.h"
#include "wal_internal.h"

#define FIRST_SEGMENT_BYTES (64u << 10)

const fc_wal_options FC_WAL_OPTIONS = FC_WAL_DEFAULTS;

/* Status and waiting */

fc_wal_pos fc_wal_durable(const fc_wal *w) { return __atomic_load_n(&w->durable, __ATOMIC_ACQUIRE); }

fc_wal_pos fc_wal_written(const fc_wal *w) { return __atomic_load_n(&w->written, __ATOMIC_ACQUIRE); }

fc_wal_pos fc_wal_end(fc_wal *w)
{
    pthread_mutex_lock(&w->lock);
    fc_wal_pos end = w->next;
    pthread_mutex_unlock(&w->lock);
    return end;
}

int fc_wal_error(fc_wal *w)
{
    pthread_mutex_lock(&w->lock);
    int error = w->error;
    pthread_mutex_unlock(&w->lock);
    return error;
}

/* Return 0 if the log is durable up to `pos`, -EAGAIN if that is still pending, or another error. REQUIRES: w->lock is
 * held. */
static int state(const fc_wal *w, fc_wal_pos pos)
{
    if (w->durable >= pos)
        return 0;
    if (w->error)
        return w->error;
    return pos > w->next ? -EINVAL : w->stopped ? FC_WAL_ECLOSED : -EAGAIN;
}

int fc_wal_state(fc_wal *w, fc_wal_pos pos)
{
    pthread_mutex_lock(&w->lock);
    int status = state(w, pos);
    pthread_mutex_unlock(&w->lock);
    return status;
}

int fc_wal_wait_for(fc_wal *w, fc_wal_pos pos, uint64_t timeout_ns)
{
    struct timespec until = fc_deadline_after(timeout_ns);
    pthread_mutex_lock(&w->lock);
    int status, timed_out = 0;
    while ((status = state(w, pos)) == -EAGAIN && timed_out == 0) {
        wal_request_sync(w, pos);
        if (w->options.threaded || w->writing)
            timed_out = pthread_cond_timedwait(&w->progress, &w->lock, &until);
        else
            wal_commit(w); /* There is no log thread, so commit on this thread. */
    }
    pthread_mutex_unlock(&w->lock);
    return status == -EAGAIN ? -ETIMEDOUT : status;
}

int fc_wal_wait(fc_wal *w, fc_wal_pos pos) { return fc_wal_wait_for(w, pos, UINT64_MAX); }

int fc_wal_write(fc_wal *w, fc_wal_pos pos, bool wait)
{
    int result = 0;
    pthread_mutex_lock(&w->lock);
    w->overlaps = true;
    while (w->written < pos && (result = state(w, pos)) == -EAGAIN) {
        result = 0;
        if (!w->closing && wal_write_inline(w))
            continue;
        if (pos > w->write_wanted)
            w->write_wanted = pos;
        pthread_cond_signal(&w->work);
        if (!wait) {
            result = -EAGAIN;
            break;
        }
        if (w->options.threaded || w->writing) {
            pthread_cond_wait(&w->progress, &w->lock);
        } else {
            wal_request_sync(w, pos);
            wal_commit(w);
        }
    }
    pthread_mutex_unlock(&w->lock);
    return result;
}

void fc_wal_watch_add(fc_wal *w, fc_wal_watch *watch)
{
    pthread_mutex_lock(&w->lock);
    watch->wanted = watch->written_wanted = FC_WAL_NOTHING;
    watch->next = w->watches;
    w->watches = watch;
    pthread_mutex_unlock(&w->lock);
}

void fc_wal_watch_remove(fc_wal *w, fc_wal_watch *watch)
{
    pthread_mutex_lock(&w->lock);
    for (fc_wal_watch **at = &w->watches; *at != NULL; at = &(*at)->next)
        if (*at == watch) {
            *at = watch->next;
            break;
        }
    pthread_mutex_unlock(&w->lock);
}

bool fc_wal_watch_for(fc_wal *w, fc_wal_watch *watch, fc_wal_pos pos)
{
    pthread_mutex_lock(&w->lock);
    bool pending = state(w, pos) == -EAGAIN;
    if (pending)
        wal_request_sync(w, pos);
    if (pending && pos < watch->wanted)
        watch->wanted = pos;
    pthread_mutex_unlock(&w->lock);
    return pending;
}

bool fc_wal_watch_written(fc_wal *w, fc_wal_watch *watch, fc_wal_pos pos)
{
    pthread_mutex_lock(&w->lock);
    bool pending = w->written < pos && state(w, pos) == -EAGAIN;
    if (pending && pos < watch->written_wanted)
        watch->written_wanted = pos;
    pthread_mutex_unlock(&w->lock);
    return pending;
}

void fc_wal_get_report(fc_wal *w, fc_wal_report *out)
{
    pthread_mutex_lock(&w->lock);
    *out = w->report;
    out->first = w->segments_len ? w->segments[0].e.base : w->durable;
    out->end = w->durable;
    out->releasing_bytes = wal_releasing_bytes(w);
    out->full = w->urgent_only || w->awaiting_space || wal_still_lacks_space(w) ||
                (w->full && (!w->spare || (w->options.ballast && !w->ballast)));
    pthread_mutex_unlock(&w->lock);
}

const char *fc_wal_strerror(int error)
{
    switch (error) {
    case 0:
        return "no error";
    case FC_WAL_ECORRUPT:
        return "part of the write-ahead log is damaged or missing";
    case FC_WAL_EFULL:
        return "the write-ahead log buffer is full";
    case FC_WAL_ELARGE:
        return "the record is larger than record_bytes_max";
    case FC_WAL_ECLOSED:
        return "the log is closed";
    case FC_WAL_EFORMAT:
        return "unsupported write-ahead log format";
    case FC_WAL_ETRUNCATED:
        return "the requested log position has been truncated";
    case FC_WAL_ELOCKED:
        return "the log is already open in this or another process";
    case FC_DISK_SHORT:
        return "unexpected end of file in the write-ahead log";
    default:
        return strerror(-error);
    }
}

/* Opening the log */

static void close_files(fc_wal *w)
{
    for (size_t i = 0; i < w->segments_len; i++)
        if (w->segments[i].file != NULL) {
            fc_file_close(w->segments[i].file);
            w->segments[i].file = NULL;
        }
    wal_state_close(&w->state_file);
    fc_file_close(w->lock_file);
    w->lock_file = NULL;
}

static void release(fc_wal *w)
{
    close_files(w);
    free(w->segments);
    for (int i = 0; i < 2; i++) {
        free(w->buffers[i].data);
        free(w->buffers[i].pieces);
    }
    pthread_cond_destroy(&w->work);
    pthread_cond_destroy(&w->maintenance);
    pthread_cond_destroy(&w->progress);
    pthread_mutex_destroy(&w->lock);
    pthread_mutex_destroy(&w->state_lock);
    free(w);
}

static bool options_valid(const fc_wal_options *o)
{
    return o->segment_bytes >= WAL_SEGMENT_MIN && o->segment_bytes <= WAL_SEGMENT_MAX &&
           o->segment_bytes % WAL_ALIGN == 0 && o->record_bytes_max <= o->segment_bytes / 2 &&
           o->record_bytes_max <= o->buffer_bytes_max && o->buffer_bytes_max <= 1u << 30 &&
           (o->first_segment_bytes == 0 || o->first_segment_bytes >= WAL_SEGMENT_MIN) &&
           o->first_segment_bytes % WAL_ALIGN == 0;
}

static fc_wal *allocate_wal(fc_disk *disk, const fc_wal_options *options)
{
    fc_wal *w = calloc(1, sizeof *w);
    if (w == NULL)
        return NULL;
    w->disk = disk;
    w->options = *options;
    w->options.lazy_ms = options->lazy_ms ? options->lazy_ms : 1000;
    uint64_t first = options->first_segment_bytes ? options->first_segment_bytes : FIRST_SEGMENT_BYTES;
    w->options.first_segment_bytes = first < options->segment_bytes ? first : options->segment_bytes;
    w->active = &w->buffers[0];
    pthread_mutex_init(&w->lock, NULL);
    pthread_mutex_init(&w->state_lock, NULL);
    fc_cond_init_monotonic(&w->work);
    fc_cond_init_monotonic(&w->maintenance);
    fc_cond_init_monotonic(&w->progress);
    return w;
}

static void end_log_thread(fc_wal *w)
{
    pthread_mutex_lock(&w->lock);
    w->closing = true;
    pthread_cond_signal(&w->work);
    pthread_mutex_unlock(&w->lock);
    pthread_join(w->log_thread, NULL);
}

static int start_threads(fc_wal *w)
{
    int error = fc_thread_start(&w->log_thread, wal_log_thread, w);
    if (error == 0 && (error = fc_thread_start(&w->maintenance_thread, wal_maintenance_thread, w)) < 0)
        end_log_thread(w);
    w->running = error == 0;
    return error;
}

int fc_wal_open(fc_disk *disk, const fc_wal_options *options, fc_wal **out)
{
    if (!options_valid(options))
        return -EINVAL;
    fc_wal *w = allocate_wal(disk, options);
    if (w == NULL)
        return -ENOMEM;
    w->salts = options->salt_seed;
    int error = 0;
    if (w->salts == 0 && getrandom(&w->salts, sizeof w->salts, 0) != sizeof w->salts)
        error = -errno;
    if (error == 0 && (error = fc_disk_lock(disk, WAL_LOCK, &w->lock_file)) == -EAGAIN)
        error = FC_WAL_ELOCKED;
    if (error == 0)
        error = wal_recover(w);
    w->batch = w->written = w->next;
    if (options->recovery != NULL)
        fc_wal_get_report(w, options->recovery);
    if (error == 0 && options->threaded)
        error = start_threads(w);
    if (error == FC_WAL_ECORRUPT) {
        w->error = w->report.error = error;
        w->read_only = true;
    } else if (error < 0) {
        release(w);
        return error;
    }
    *out = w;
    return error;
}

/* Closing the log */

int fc_wal_stop(fc_wal *w)
{
    pthread_mutex_lock(&w->lock);
    bool first = !w->closing;
    w->closing = true;
    pthread_cond_signal(&w->work);
    pthread_cond_signal(&w->maintenance);
    if (first && !w->running)
        while (w->error == 0 && !w->writing && (w->active->n > 0 || w->unsynced))
            wal_commit(w);
    pthread_mutex_unlock(&w->lock);
    if (first && w->running) {
        pthread_join(w->log_thread, NULL);
        pthread_join(w->maintenance_thread, NULL);
    }
    int recorded = first && fc_wal_error(w) == 0 ? wal_record_state(w, 0, fc_wal_durable(w)) : 0;
    pthread_mutex_lock(&w->lock);
    if (recorded < 0)
        wal_fail(w, recorded);
    if (first) {
        w->stopped = true;
        close_files(w);
        wal_progress(w);
    }
    while (!w->stopped) /* Another thread is stopping the log. */
        pthread_cond_wait(&w->progress, &w->lock);
    int error = w->error;
    pthread_mutex_unlock(&w->lock);
    return error;
}

int fc_wal_close(fc_wal *w)
{
    int error = fc_wal_stop(w);
    release(w);
    return error;
}

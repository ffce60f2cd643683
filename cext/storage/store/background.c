/* Background flush and compaction threads, and background error handling. */
#include <errno.h>
#include <sys/resource.h>
#include <unistd.h>

#include "fc/base/clock.h"
#include "fc/base/thread.h"
#include "store_internal.h"

#define RETRY_NS FC_NS_PER_S               /* Retry delay after running out of disk space or memory. */
#define EXPIRY_CHECK_NS (10 * FC_NS_PER_S) /* Interval between checks for expired data. */
/* Nice value of the compaction thread, so that the application and flushes get the CPU first. */
#define COMPACT_NICE 5

/* --- errors ----------------------------------------------------------------------------------------------------- */

int store_fail(fc_store *s, int error)
{
    pthread_mutex_lock(&s->lock);
    if (s->error == 0 && error != FC_STORE_ECLOSED && error != FC_WAL_ECLOSED)
        STORE(&s->error, error);
    pthread_cond_broadcast(&s->progress);
    pthread_mutex_unlock(&s->lock);
    return error;
}

int store_state(const fc_store *s) { return s->closed ? FC_STORE_ECLOSED : s->error; }

int fc_store_error(fc_store *s)
{
    int error = LOAD(&s->error);
    return error ? error : fc_wal_error(s->log);
}

void store_record_damage(fc_store *s, const fc_damage *damage)
{
    pthread_mutex_lock(&s->lock);
    if (!s->damaged)
        s->damage = *damage;
    s->damaged = true;
    pthread_mutex_unlock(&s->lock);
}

/* Get the first corruption detected in the store. A read that finds corruption records it only in the affected table,
 * so this function checks every table. */
bool fc_store_damage(fc_store *s, fc_damage *out)
{
    pthread_mutex_lock(&s->lock);
    for (size_t i = 0; i < s->keyspaces_n && !s->damaged; i++) {
        const store_version *v = s->keyspaces[i]->version;
        for (size_t k = 0; k < v->level_start[FC_STORE_LEVELS] && !s->damaged; k++)
            s->damaged = fc_table_damage(v->handles[k], &s->damage);
    }
    if (s->damaged)
        *out = s->damage;
    bool damaged = s->damaged;
    pthread_mutex_unlock(&s->lock);
    return damaged;
}

int store_error_of(int error)
{
    return error == FC_TABLE_ECORRUPT ? FC_STORE_ECORRUPT : error == FC_TABLE_EFORMAT ? FC_STORE_EFORMAT : error;
}

bool store_alive(fc_store *s) { return s->lock_file && fc_file_size(s->lock_file) >= 0; }

void store_schedule_compaction(fc_store *s) { pthread_cond_signal(&s->compact_work); }

/* Flush and compaction threads */

/* Wait for flush work, or for the retry delay after a failed flush. */
static void await_flush(fc_store *s)
{
    struct timespec until = fc_deadline_after(RETRY_NS);
    if (s->flush_backoff)
        pthread_cond_timedwait(&s->flush_work, &s->lock, &until);
    else
        pthread_cond_wait(&s->flush_work, &s->lock);
}

static void *flush_thread(void *ctx)
{
    fc_store *s = ctx;
    pthread_mutex_lock(&s->lock);
    while (!s->closed) {
        bool flush = s->error == 0 && store_flush_wanted(s), failed = false;
        bool sweep = s->garbage != NULL;
        if (flush || sweep) {
            pthread_mutex_unlock(&s->lock);
            if (sweep)
                store_free_versions(s);
            if (flush)
                failed = store_flush_step(s) < 0;
            pthread_mutex_lock(&s->lock);
        }
        if (!s->closed && (failed || !(flush || sweep)))
            await_flush(s);
    }
    pthread_mutex_unlock(&s->lock);
    return NULL;
}

/* Run compactions until the store closes. After a fatal error (store_fail), the thread idles. */
static void *compact_thread(void *ctx)
{
    fc_store *s = ctx;
    setpriority(PRIO_PROCESS, (id_t)gettid(), COMPACT_NICE);
    uint64_t now = store_now_ms(s);
    pthread_mutex_lock(&s->lock);
    while (!s->closed) {
        /* Pause compaction while writes are stalled, so that the flush gets all disk bandwidth. */
        if (s->stalls && !s->flush_backoff) {
            pthread_cond_wait(&s->progress, &s->lock);
        } else if (s->error == 0 && !s->compact_backoff && store_compact_wanted(s, now)) {
            pthread_mutex_unlock(&s->lock);
            store_compact_step(s);
            now = store_now_ms(s);
            pthread_mutex_lock(&s->lock);
        } else {
            struct timespec until = fc_deadline_after(s->compact_backoff ? RETRY_NS : EXPIRY_CHECK_NS);
            pthread_cond_timedwait(&s->compact_work, &s->lock, &until);
            s->compact_backoff = false;
            pthread_mutex_unlock(&s->lock);
            now = store_now_ms(s);
            pthread_mutex_lock(&s->lock);
        }
    }
    pthread_mutex_unlock(&s->lock);
    return NULL;
}

int store_start(fc_store *s)
{
    if (!s->options.threaded)
        return 0;
    int error = fc_thread_start(&s->flush_thread, flush_thread, s);
    if (error == 0 && (error = fc_thread_start(&s->compact_thread, compact_thread, s)) < 0) {
        pthread_mutex_lock(&s->lock);
        s->closed = true;
        pthread_cond_broadcast(&s->flush_work);
        pthread_mutex_unlock(&s->lock);
        pthread_join(s->flush_thread, NULL);
    }
    s->threads = error == 0;
    return error;
}

/* Join the background threads and abort unfinished work. REQUIRES: s->closed is set and s->lock is not held. */
void store_end(fc_store *s)
{
    pthread_mutex_lock(&s->lock);
    pthread_cond_broadcast(&s->flush_work);
    pthread_cond_broadcast(&s->compact_work);
    pthread_cond_broadcast(&s->progress);
    pthread_mutex_unlock(&s->lock);
    if (s->threads) {
        pthread_join(s->flush_thread, NULL);
        pthread_join(s->compact_thread, NULL);
    }
    s->threads = false;
    store_flush_abandon(s);
    store_compact_abandon(s);
    store_free_versions(s);
}

/* Single-threaded mode */

static int log_step(fc_store *s) { return fc_wal_step(s->log); }

static int flush_step(fc_store *s)
{
    pthread_mutex_lock(&s->lock);
    bool wanted = store_flush_wanted(s);
    pthread_mutex_unlock(&s->lock);
    return wanted ? store_flush_step(s) : 0;
}

/* Run one step of a background task. If options.seed is set, the task is chosen at random, to simulate thread
 * scheduling in tests. */
int fc_store_step(fc_store *s)
{
    static int (*const steps[])(fc_store *) = {log_step, flush_step, store_compact_step, store_free_versions};
    if (s->options.threaded)
        return 0;
    pthread_mutex_lock(&s->lock);
    int result = store_state(s);
    pthread_mutex_unlock(&s->lock);
    /* Try the background tasks in `steps` until one has work. With a seed, the starting point and the direction are
     * random. */
    uint64_t first = s->options.seed ? fc_hash_next(&s->step_rng) : 0, stride = first & 8 ? 3 : 1;
    for (size_t i = 0; i < FC_ARRAY_LEN(steps) && result == 0; i++)
        result = steps[(first + i * stride) % FC_ARRAY_LEN(steps)](s);
    return result;
}

int store_progress(fc_store *s, const struct timespec *until)
{
    if (s->options.threaded)
        return until ? -pthread_cond_timedwait(&s->progress, &s->lock, until)
                     : -pthread_cond_wait(&s->progress, &s->lock);
    pthread_mutex_unlock(&s->lock);
    int error = fc_store_step(s);
    pthread_mutex_lock(&s->lock);
    return error < 0 ? error : error == 0;
}

/* Write stalls */

/* If the WAL buffer was full, wait until it has been synced. */
static int await_log(fc_store *s, uint64_t timeout_ns)
{
    fc_wal_pos full = LOAD(&s->log_full);
    if (full == 0)
        return 0;
    int error = fc_wal_wait_for(s->log, full, timeout_ns);
    if (error == 0)
        __atomic_compare_exchange_n(&s->log_full, &full, 0, false, __ATOMIC_RELAXED, __ATOMIC_RELAXED);
    return error == FC_WAL_ECLOSED ? FC_STORE_ECLOSED : error;
}

int fc_store_wait_writable(fc_store *s, uint64_t timeout_ns)
{
    struct timespec until = fc_deadline_after(timeout_ns);
    int error = await_log(s, timeout_ns);
    pthread_mutex_lock(&s->lock);
    uint64_t failed = s->failed_flushes;
    while (error == 0) {
        error = store_state(s);
        if (error == 0 && s->failed_flushes != failed)
            error = s->flush_error;
        if (error < 0 || s->stalls == 0)
            break;
        error = store_progress(s, &until);
    }
    pthread_mutex_unlock(&s->lock);
    return error > 0 ? -ETIMEDOUT : error;
}

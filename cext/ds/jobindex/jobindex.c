#include "fc/ds/jobindex.h"

#include <stdlib.h>

#include "internal.h"

/* Bytes reserved for the skip list blocks that one insertion may allocate. */
#define BLOCKS_RESERVE 1024u

/* --- entries ------------------------------------------------------------------------------------------------------ */

void job_read_entry(const fc_jobindex *ix, uint32_t entry, fc_job *job)
{
    fc_skiplist_item item;
    fc_skiplist_entry(&ix->list, entry, &item);
    const char *k = item.key.p;
    uint64_t head = fc_load_be64(k);
    *job = (fc_job){.queue = (uint32_t)(head >> 40),
                    .priority = (uint8_t)(255 - (uint8_t)(head >> 32)),
                    .run_at = (head & UINT32_MAX) << 16 | (uint64_t)(uint8_t)k[8] << 8 | (uint8_t)k[9],
                    .entry = entry};
    if (item.value.n > 0) {
        job->id = (fc_job_id){.p = item.value.p + 1, .n = (uint32_t)item.value.n - 1, .tag = (uint8_t)item.value.p[0]};
        return;
    }
    for (size_t i = JOB_PREFIX + 1; i < item.key.n; i++)
        job->id.number = job->id.number << 8 | (uint8_t)k[i];
}

static fc_slice key_of(const fc_jobindex *ix, uint32_t entry)
{
    fc_skiplist_item item;
    fc_skiplist_entry(&ix->list, entry, &item);
    return item.key;
}

static job_key copy_key(fc_slice key)
{
    job_key k = {.n = (uint32_t)key.n};
    memcpy(k.bytes, key.p, key.n);
    return k;
}

/* --- ids ---------------------------------------------------------------------------------------------------------- */

uint64_t job_hash(const fc_jobindex *ix, fc_job_id id)
{
    if (id.p == NULL)
        return fc_hash(&ix->options.key, &id.number, sizeof id.number);
    return fc_hash_mix(fc_hash(&ix->options.key, id.p, id.n) + id.tag);
}

static bool same_id(const void *owner, uint32_t entry, const void *key)
{
    const fc_job_id *id = key;
    fc_job job;
    job_read_entry(owner, entry, &job);
    if (id->p == NULL || job.id.p == NULL)
        return id->p == NULL && job.id.p == NULL && id->number == job.id.number;
    return id->n == job.id.n && id->tag == job.id.tag && memcmp(id->p, job.id.p, id->n) == 0;
}

static idtable_slot *slot_of(const fc_jobindex *ix, fc_job_id id, uint64_t hash)
{
    return idtable_find(&ix->ids, hash, same_id, ix, &id);
}

bool fc_jobindex_get(const fc_jobindex *ix, fc_job_id id, fc_job *job)
{
    const idtable_slot *slot = slot_of(ix, id, job_hash(ix, id));
    if (slot == NULL)
        return false;
    job_read_entry(ix, slot->ref, job);
    return job_queue_at(ix, job->queue) != NULL;
}

/* --- adding and removing jobs ------------------------------------------------------------------------------------- */

void job_unindex(fc_jobindex *ix, const fc_job *job)
{
    uint64_t hash = job_hash(ix, job->id);
    idtable_prefetch(&ix->ids, hash);
    job_key key = copy_key(key_of(ix, job->entry));
    fc_skiplist_remove(&ix->list, job_slice(&key), NULL);
    idtable_remove(&ix->ids, hash, idtable_find_ref(&ix->ids, hash, job->entry));
}

void fc_jobindex_remove(fc_jobindex *ix, const fc_job *job)
{
    job_key key = copy_key(key_of(ix, job->entry));
    job_unindex(ix, job);
    job_queue_remove(ix, ix->queues[job->queue], job->priority, job->entry, job_slice(&key));
    ix->count--;
    fc_jobindex_purge(ix, PURGE_STEP);
}

/* Return whether the index can grow by `bytes` without exceeding max_bytes. If necessary, first free the jobs that
 * deleted queues have left behind. */
static bool ensure_capacity(fc_jobindex *ix, uint64_t bytes)
{
    while (fc_jobindex_bytes(ix) + bytes > ix->options.max_bytes) {
        if (ix->dropped == 0)
            return false;
        fc_jobindex_purge(ix, 256);
    }
    return true;
}

static int error_of(int skiplist_error)
{
    return skiplist_error == FC_SKIPLIST_ENOMEM ? FC_JOBINDEX_ENOMEM : FC_JOBINDEX_EBYTES;
}

int fc_jobindex_add(fc_jobindex *ix, fc_job_id id, uint32_t queue, uint32_t priority, uint64_t run_at)
{
    job_queue *q = job_queue_at(ix, queue);
    if (id.n > FC_JOB_NAME_MAX || priority > FC_JOB_PRIORITY_MAX || run_at > FC_JOB_RUN_AT_MAX)
        return FC_JOBINDEX_ERANGE;
    if (q == NULL)
        return FC_JOBINDEX_EABSENT;
    uint64_t hash = job_hash(ix, id);
    idtable_prefetch(&ix->ids, hash);
    fc_jobindex_purge(ix, PURGE_STEP);
    idtable_slot *slot = slot_of(ix, id, hash);
    fc_job job = {.queue = queue, .priority = (uint8_t)priority, .run_at = run_at};
    if (slot != NULL) {
        fc_job other;
        job_read_entry(ix, slot->ref, &other);
        if (job_queue_at(ix, other.queue) != NULL)
            return FC_JOBINDEX_EEXIST;
        job_unindex_dropped(ix, &other);
    }
    if (ix->count >= ix->options.max_jobs)
        return FC_JOBINDEX_EJOBS;
    if (!ensure_capacity(ix, BLOCKS_RESERVE + id.n + idtable_growth(&ix->ids, hash) * sizeof(idtable_slot)))
        return FC_JOBINDEX_EBYTES;
    if (!idtable_reserve(&ix->ids, hash) || !job_reserve_band(ix, q, job.priority))
        return FC_JOBINDEX_ENOMEM;

    char value[1 + FC_JOB_NAME_MAX];
    fc_slice bytes = {value, id.p != NULL ? 1 + id.n : 0};
    if (id.p != NULL) {
        value[0] = (char)id.tag;
        memcpy(value + 1, id.p, id.n);
    }
    job_key key = id.p != NULL ? job_write_key(queue, job.priority, run_at, JOB_NAMED, ix->arrivals)
                               : job_write_key(queue, job.priority, run_at, 0, id.number);
    fc_skiplist_item item;
    int error = fc_skiplist_insert(&ix->list, job_slice(&key), bytes, &item);
    if (error < 0)
        return error_of(error);
    job.entry = fc_skiplist_ref(&ix->list, &item);
    idtable_add(&ix->ids, hash, job.entry);
    job_queue_add(ix, q, &job);
    ix->arrivals += id.p != NULL;
    ix->count++;
    return 0;
}

int fc_jobindex_move(fc_jobindex *ix, const fc_job *job, uint32_t queue, uint32_t priority, uint64_t run_at)
{
    job_queue *to = job_queue_at(ix, queue);
    if (priority > FC_JOB_PRIORITY_MAX || run_at > FC_JOB_RUN_AT_MAX)
        return FC_JOBINDEX_ERANGE;
    if (to == NULL)
        return FC_JOBINDEX_EABSENT;
    if (queue == job->queue && priority == job->priority && run_at == job->run_at)
        return 0;
    fc_skiplist_item old, moved;
    fc_skiplist_entry(&ix->list, job->entry, &old);
    char value[1 + FC_JOB_NAME_MAX]; /* The value is copied, because the skip list may move in memory when it grows. */
    memcpy(value, old.value.p, old.value.n);
    job_key from = copy_key(old.key), key = from;
    fc_job target = {.queue = queue, .priority = (uint8_t)priority, .run_at = run_at};
    job_write_prefix(key.bytes, queue, target.priority, run_at);
    if (!ensure_capacity(ix, BLOCKS_RESERVE + old.value.n))
        return FC_JOBINDEX_EBYTES;
    if (!job_reserve_band(ix, to, target.priority))
        return FC_JOBINDEX_ENOMEM;
    uint64_t hash = job_hash(ix, job->id);
    idtable_slot *slot = idtable_find_ref(&ix->ids, hash, job->entry);
    int error = fc_skiplist_insert(&ix->list, job_slice(&key), (fc_slice){value, old.value.n}, &moved);
    if (error < 0)
        return error_of(error);
    slot->ref = target.entry = fc_skiplist_ref(&ix->list, &moved);
    fc_skiplist_remove(&ix->list, job_slice(&from), NULL);
    job_queue_remove(ix, ix->queues[job->queue], job->priority, job->entry, job_slice(&from));
    job_queue_add(ix, to, &target);
    return 0;
}

/* --- iteration ---------------------------------------------------------------------------------------------------- */

uint32_t fc_jobindex_cursor(const fc_jobindex *ix, const fc_job *job, char key[FC_JOB_KEY_MAX])
{
    fc_slice k = key_of(ix, job->entry);
    memcpy(key, k.p, k.n);
    return (uint32_t)k.n;
}

static bool seek_in_queue(const fc_jobindex *ix, uint32_t queue, fc_slice key, fc_skiplist_op op, fc_job *job)
{
    fc_skiplist_cursor c;
    if (job_queue_at(ix, queue) == NULL || !fc_skiplist_seek(&ix->list, key, op, &c))
        return false;
    job_read_entry(ix, c.entry, job);
    return job->queue == queue;
}

bool fc_jobindex_first(const fc_jobindex *ix, uint32_t queue, fc_job *job)
{
    job_key start = {.n = JOB_PREFIX};
    job_write_prefix(start.bytes, queue, 255, 0);
    return seek_in_queue(ix, queue, job_slice(&start), FC_SKIPLIST_GE, job);
}

bool fc_jobindex_after(const fc_jobindex *ix, uint32_t queue, fc_slice key, fc_job *job)
{
    if (key.n <= JOB_PREFIX || key.n > FC_JOB_KEY_MAX || fc_load_be64(key.p) >> 40 != queue)
        return false;
    return seek_in_queue(ix, queue, key, FC_SKIPLIST_GT, job);
}

bool fc_jobindex_seek_due(const fc_jobindex *ix, bool due, uint64_t now, fc_job *job)
{
    while ((job->run_at <= now) != due) {
        job_key to = {.n = JOB_PREFIX};
        if (!due && now < FC_JOB_RUN_AT_MAX)
            job_write_prefix(to.bytes, job->queue, job->priority, now + 1);
        else if (due && job->priority > 0)
            job_write_prefix(to.bytes, job->queue, job->priority - 1, 0);
        else
            return false;
        if (!seek_in_queue(ix, job->queue, job_slice(&to), FC_SKIPLIST_GE, job))
            return false;
    }
    return true;
}

/* --- lifecycle and statistics ------------------------------------------------------------------------------------- */

/* Initial size of the skip list, which doubles as needed. */
#define INITIAL_BYTES 65536u

static uint64_t list_max(const fc_jobindex_options *o)
{
    return o->max_bytes < FC_SKIPLIST_MAX_BYTES ? o->max_bytes & ~(uint64_t)4095 : FC_SKIPLIST_MAX_BYTES;
}

fc_jobindex *fc_jobindex_new(const fc_jobindex_options *options)
{
    const fc_jobindex_options *o = options;
    if (o->max_jobs > UINT32_MAX || o->max_queues > FC_JOB_QUEUES_MAX || o->max_bytes > FC_SKIPLIST_MAX_BYTES ||
        o->max_bytes < FC_JOBINDEX_BYTES_MIN)
        return NULL;
    fc_jobindex *ix = calloc(1, sizeof *ix);
    if (ix == NULL)
        return NULL;
    ix->options = *o;
    if (fc_skiplist_open(&ix->list, INITIAL_BYTES, list_max(o)) == 0)
        return ix;
    free(ix);
    return NULL;
}

void fc_jobindex_free(fc_jobindex *ix)
{
    if (ix == NULL)
        return;
    job_free_queues(ix);
    idtable_clear(&ix->ids);
    fc_skiplist_close(&ix->list);
    free(ix);
}

int fc_jobindex_clear(fc_jobindex *ix)
{
    fc_skiplist fresh;
    if (fc_skiplist_open(&fresh, INITIAL_BYTES, list_max(&ix->options)) != 0)
        return FC_JOBINDEX_ENOMEM;
    job_free_queues(ix);
    idtable_clear(&ix->ids);
    fc_skiplist_close(&ix->list);
    *ix = (fc_jobindex){.options = ix->options, .list = fresh, .arrivals = ix->arrivals};
    return 0;
}

uint64_t fc_jobindex_count(const fc_jobindex *ix) { return ix->count; }
uint32_t fc_jobindex_queues(const fc_jobindex *ix) { return ix->queue_count; }
uint64_t fc_jobindex_dropped(const fc_jobindex *ix) { return ix->dropped; }

uint64_t fc_jobindex_bytes(const fc_jobindex *ix)
{
    return sizeof *ix + fc_skiplist_bytes_used(&ix->list) + ix->queue_bytes +
           (ix->ids.slots + ix->names.slots) * sizeof(idtable_slot);
}

const char *fc_jobindex_strerror(int64_t error)
{
    switch (error) {
    case FC_JOBINDEX_EEXIST:
        return "job ID already exists in the index";
    case FC_JOBINDEX_EABSENT:
        return "no such job or queue";
    case FC_JOBINDEX_ERANGE:
        return "job ID, queue name, priority, run_at or weight is out of range";
    case FC_JOBINDEX_EJOBS:
        return "job limit (max_jobs) reached";
    case FC_JOBINDEX_EQUEUES:
        return "queue limit (max_queues) reached";
    case FC_JOBINDEX_EBYTES:
        return "job index memory limit (max_bytes) reached";
    case FC_JOBINDEX_ENOMEM:
        return "out of memory";
    default:
        return "no error";
    }
}

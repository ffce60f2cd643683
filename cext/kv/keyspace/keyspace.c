#include <stdlib.h>

#include "access.h"
#include "stream.h"

#define READS_BYTES_MAX (512u << 10) /* Maximum size of a result of fc_keyspace_take_reads. */

#define RESULT_TOO_LARGE "OOM command not allowed because its result would not fit in the server's memory"

/* --- lifecycle ---------------------------------------------------------------------------------------------------- */

fc_keyspace *fc_keyspace_new(const fc_keyspace_options *options)
{
    fc_keyspace *k = ks_malloc(sizeof *k);
    memset(k, 0, sizeof *k);
    k->key = (fc_hash_key){options->seed[0], options->seed[1]};
    k->soft_limit_error = options->soft_limit_error ? options->soft_limit_error : FC_KEYSPACE_FULL;
    k->hard_limit_error = options->hard_limit_error ? options->hard_limit_error : RESULT_TOO_LARGE;
    fc_grow_init(&k->ready, SIZE_MAX);
    fc_grow_init(&k->parts, SIZE_MAX);
    fc_grow_init(&k->trial.log, SIZE_MAX);
    fc_grow_init(&k->expanded, SIZE_MAX);
    fc_grow_init(&k->access.reads, READS_BYTES_MAX);
    k->access.rng = options->seed[0];
    fc_keyspace_forget_victims(k);       /* This initializes the eviction mark. */
    ks_replace_table(k, /*db=*/0, NULL); /* Database 0 starts selected, so it needs a table. */
    return k;
}

void fc_keyspace_free(fc_keyspace *k)
{
    if (k == NULL)
        return;
    fc_keyspace_trial_rollback(k);
    fc_keyspace_snapshot_end(k);
    /* Queue all tables as if they had been flushed, and then free the whole queue. */
    FOR_DATABASES (k, db) {
        k->tables[db]->next = k->flushed;
        k->flushed = k->tables[db];
    }
    while (ks_lazy_free_step(k, /*items=*/UINT32_MAX / 2))
        ;
    fc_grow_reset(&k->ready, 0);
    fc_grow_reset(&k->parts, 0);
    fc_grow_reset(&k->trial.log, 0);
    fc_grow_reset(&k->expanded, 0);
    fc_grow_reset(&k->access.reads, 0);
    free(k->lazy_free);
    free(k);
}

uint64_t fc_keyspace_bytes(const fc_keyspace *k)
{
    uint64_t bytes = 0;
    if (FC_UNLIKELY(k->trial.on)) /* A trial will be rolled back, so report the value from before it. */
        return k->trial.stats.bytes;
    FOR_DATABASES (k, db)
        bytes += k->tables[db]->footprint;
    return bytes;
}

uint64_t fc_keyspace_logical_bytes(const fc_keyspace *k)
{
    return k->trial.on ? k->trial.stats.logical_bytes : total_bytes(k);
}

fc_keyspace_stats fc_keyspace_stats_of(const fc_keyspace *k)
{
    if (k->trial.on) /* A trial will be rolled back, so report the values from before it. */
        return k->trial.stats;
    fc_keyspace_stats s = k->stats;
    FOR_DATABASES (k, db)
        if (db != FC_SYSTEM_DB) {
            s.keys += k->tables[db]->keys;
            s.expires += k->tables[db]->wheel.count;
        }
    s.bytes = fc_keyspace_bytes(k);
    s.logical_bytes = total_bytes(k);
    return s;
}

/* --- command execution -------------------------------------------------------------------------------------------- */

/* Runs a read whose time is later than the keyspace's. The read must not see the hash fields that expire in between,
 * but a write with an earlier timestamp may still need them. So they are removed in a trial, which is rolled back. */
__attribute__((noinline)) static int read_ahead(fc_keyspace *k, const fc_command *c, const fc_slice *args,
                                                uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    bool in_trial = k->trial.on;
    if (!in_trial)
        fc_keyspace_trial_begin(k);
    k->now_ms = call->now_ms;
    int waits = fc_keyspace_run(k, c, args, argc, call, out);
    if (!in_trial)
        fc_keyspace_trial_rollback(k);
    return waits;
}

/* Returns whether the soft memory limit refuses a write. */
static inline bool is_out_of_memory(fc_keyspace *k, const fc_command *c, const fc_slice *args, uint32_t argc,
                                    const fc_call *call)
{
    if (FC_LIKELY(total_bytes(k) <= call->memory.soft) || !call->memory.soft || call->waited)
        return false;
    return fc_command_grows(c, args, argc) && ks_exceeds_limit(k, 0, call->memory.soft);
}

/* Returns whether a field of the selected database expires by `now_ms`, a time that the keyspace has not reached. */
static inline bool has_fields_expiring_by(const fc_keyspace *k, uint64_t now_ms)
{
    if (FC_LIKELY(k->t->expiring == NULL))
        return false;
    return time_of(k, now_ms) > k->now_ms && first_deadline(k->t->expiring) <= now_ms;
}

int fc_keyspace_run(fc_keyspace *k, const fc_command *c, const fc_slice *args, uint32_t argc, const fc_call *call,
                    fc_resp_out *out)
{
    use_database(k, call->db);
    if (c->flags & FC_COMMAND_WRITES) {
        if (call->now_ms != k->now_ms)
            fc_keyspace_set_time(k, call->now_ms);
        k->index = call->index;
        if (FC_UNLIKELY(k->lazy_free_n > 0 || k->flushed != NULL))
            ks_lazy_free_step(k, /*items=*/16); /* Each write frees a little of the deleted data. */
        if (is_out_of_memory(k, c, args, argc, call))
            return ks_reply_error(out, k->soft_limit_error);
    } else if (has_fields_expiring_by(k, call->now_ms)) {
        /* A read must not see expired hash fields, but only a write may remove them for good. */
        return read_ahead(k, c, args, argc, call, out);
    }
    /* The retry of a blocked command does not count as another hit or miss. */
    k->count_lookups = (c->flags & FC_COMMAND_READS) && !call->waited;
    int waits = c->run(k, args, argc, call, out);
    k->count_lookups = false;
    if (FC_UNLIKELY(k->expanded.len > 0))
        ks_compact_queued(k, /*all=*/false);
    if (FC_UNLIKELY(k->ready.len > 0))
        ks_report_ready(k);
    return waits;
}

/* Stores the string at `key` in *value, whose pointer is NULL if the key is missing. Returns -1 if the key holds
 * another type, and otherwise 0. */
int fc_keyspace_get(fc_keyspace *k, uint8_t db, fc_slice key, uint64_t now_ms, fc_slice *value)
{
    use_database(k, db);
    k->count_lookups = db != FC_SYSTEM_DB; /* The server's own lookups are not hits or misses. */
    entry *e = ks_find_at(k, key, now_ms);
    if (e != NULL)
        record_access(k, e);
    k->count_lookups = false;
    *value = (fc_slice){NULL, 0};
    if (e == NULL)
        return 0;
    if (e->type != KV_STRING)
        return -1;
    *value = string_of(e);
    return 0;
}

/* Loads the keys' buckets and entries into the CPU cache in batches, so that their cache misses overlap. */
void fc_keyspace_prefetch(const fc_keyspace *k, uint8_t db, const fc_slice *keys, uint32_t count)
{
    uint64_t hashes[16];
    if (k->tables[db] == NULL)
        return;
    uint32_t done = 0;
    while (done < count) {
        uint32_t n = 0;
        for (; n < FC_ARRAY_LEN(hashes) && done + n < count; n++)
            hashes[n] = fc_hash(&k->key, keys[done + n].p, keys[done + n].n);
        table_prefetch(k->tables[db], hashes, n);
        done += n;
    }
}

uint64_t fc_keyspace_index(const fc_keyspace *k) { return k->index; }

/* Returns a number that changes whenever the key does, or 0 if the key is missing. */
uint64_t fc_keyspace_version(fc_keyspace *k, uint8_t db, fc_slice key, uint64_t now_ms)
{
    use_database(k, db);
    entry *e = ks_find_at(k, key, now_ms);
    if (e == NULL)
        return 0;
    if (deadlines_of(e) == NULL)
        return e->version;
    /* The expiry of a field leaves e->version alone, so put the number of expiring fields into the high bits. */
    return e->version + ((uint64_t)dict_deadline_count(e->value) << 40);
}

/* Returns whether `key` exists and holds the data type that command `c` operates on (c->group, such as "list"). */
bool fc_keyspace_type_matches(fc_keyspace *k, uint8_t db, const fc_command *c, fc_slice key, uint64_t now_ms)
{
    use_database(k, db);
    const entry *e = ks_find_at(k, key, now_ms);
    if (e == NULL)
        return false;
    const char *group = e->type == KV_ZSET ? "sorted-set" : ks_type_name(e->type);
    return strcmp(c->group, group) == 0;
}

size_t fc_keyspace_last_id(fc_keyspace *k, uint8_t db, fc_slice key, uint64_t now_ms, char out[FC_STREAM_ID_TEXT_MAX])
{
    use_database(k, db);
    const entry *e = ks_find_at(k, key, now_ms);
    bool is_stream = e != NULL && e->type == KV_STREAM;
    return stream_id_write(out, is_stream ? stream_last(e->value) : STREAM_ID_MIN);
}

/* Calls `each` for every unexpired key until it returns false. The cursor returns to 0 after the last bucket. */
void fc_keyspace_each_key(fc_keyspace *k, uint8_t db, uint64_t now_ms, bool (*each)(void *ctx, fc_slice key), void *ctx)
{
    uint64_t cursor = 0;
    use_database(k, db);
    do
        for (const bucket *b = table_bucket_at(k->t, cursor, &cursor); b != NULL; b = b->next)
            for (uint32_t i = 0; i < b->used; i++)
                if (!is_expired(b->slot[i], time_of(k, now_ms)) && !each(ctx, entry_key(b->slot[i])))
                    return;
    while (cursor != 0);
}

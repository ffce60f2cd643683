/* A checksum of all keys at one moment, computed in steps while commands continue.
 *
 * The keys are scanned as for a snapshot (snapshot_write.c), but are hashed instead of written. The result is the sum
 * of one hash per key, so the order of the keys does not matter. A key's hash covers its database, name, type, expiry
 * time and items, but not their encoding. Expired keys are left out, whether or not their memory has been freed. */
#include <stdlib.h>

#include "dict.h"
#include "fc/base/crc32c.h"
#include "fc/base/event.h"
#include "snapshot.h"
#include "stream.h"

/* Length in bytes beyond which strings are hashed with CRC32C. It is several times faster than SipHash, which matters
 * because hashing one string cannot be interrupted. */
#define LONG_TEXT 4096u
/* Each call of fc_keyspace_checksum_next has a work budget in bytes. Visiting a bucket or key uses this much of the
 * budget, in addition to the bytes hashed. */
#define KEY_COST 64u

static uint64_t combine(uint64_t state, uint64_t value) { return fc_hash_mix(fc_hash_mix(state + 1) ^ value); }

static uint64_t hash_text(fc_slice text)
{
    if (text.n > LONG_TEXT)
        return combine(text.n, fc_crc32c(0, text.p, text.n));
    return fc_hash(&(fc_hash_key){0}, text.p, text.n);
}

/* --- hashing of serialized collections ---------------------------------------------------------------------------- */

/* Adds an item to a value's checksum. Only in lists and streams does the order of the items affect the result. */
static void add_item(value_checksum *v, kv_type type, fc_slice text)
{
    uint64_t hash = hash_text(text);
    if (type == KV_LIST || type == KV_STREAM) {
        v->sum = combine(v->sum, hash);
    } else if (type == KV_SET) {
        v->sum += hash;
    } else {
        bool starts_pair = v->items % 2 == 0; /* A pair is (field, value) or (score, member). */
        v->items++;
        if (starts_pair)
            v->first = hash;
        else
            v->sum += combine(v->first, hash);
    }
}

/* Adds the items of the serialized pack at `p` to the checksum, and returns the end of the pack. */
static const char *add_pack(value_checksum *v, kv_type type, const char *p, const char *end)
{
    pack *items = pack_read(&p, end);
    if (items == NULL)
        fc_fatal("cannot compute a replica checksum: a value in memory is corrupt; aborting");
    for (uint32_t at = items->begin; at < items->end;) {
        fc_slice text = pack_get(items, at, &at);
        /* A sorted set's item is a score followed by a name. Hash them apart, as for a large set. */
        if (type == KV_ZSET) {
            add_item(v, type, (fc_slice){text.p, sizeof(double)});
            text = (fc_slice){text.p + sizeof(double), text.n - sizeof(double)};
        }
        add_item(v, type, text);
    }
    free(items);
    return p;
}

/* Adds the next string of a serialized hash table, after its score in a sorted set. Returns the end of the string. */
static const char *add_member(value_checksum *v, kv_type type, const char *p, const char *end)
{
    fc_slice text;
    if (type == KV_ZSET) {
        add_item(v, type, (fc_slice){p, sizeof(double)});
        p += sizeof(double);
    }
    p = fc_get_slice(p, end, &text);
    if (p == NULL)
        fc_fatal("cannot compute a replica checksum: a value in memory is corrupt; aborting");
    add_item(v, type, text);
    return p;
}

/* Adds a serialized collection, or the next part of a large one, to the checksum `v`. An item never spans two parts. */
static void add_serialized(value_checksum *v, kv_type type, const fc_grow *bytes)
{
    const char *p = bytes->p;
    const char *end = p + bytes->len;
    bool packed = type == KV_LIST || type == KV_STREAM;
    /* A hash, set or sorted set starts with its member count, which is 0 if a pack follows instead. */
    if (!packed && !v->started) {
        uint32_t member_count = 0;
        /* An intset, or a hash with expiry times, has a mark before that count. */
        if (type != KV_ZSET && dict_has_mark(p, bytes->len))
            p += DICT_MARK_BYTES;
        p = fc_get_varint32(p, end, &member_count);
        packed = member_count == 0;
    }
    v->started = true;
    while (p < end)
        p = packed ? add_pack(v, type, p, end) : add_member(v, type, p, end);
}

/* --- keys --------------------------------------------------------------------------------------------------------- */

/* Adds a key to the checksum. A large collection is only queued, and add_part hashes it in steps. */
static void add_key(fc_keyspace *k, uint8_t db, const entry *e)
{
    keyspace_checksum *c = &k->snapshot.checksum;
    c->work += KEY_COST + e->key_n;
    if (is_expired(e, c->now_ms))
        return;
    value_checksum v = {.key = hash_text(entry_key(e))};
    v.key = combine(v.key, e->type);
    v.key = combine(v.key, entry_expires(e));
    v.key = combine(v.key, db);
    if (e->type == KV_STREAM) {
        char counters[STREAM_COUNTERS_BYTES];
        stream_write_counters(e->value, counters);
        v.key = combine(v.key, hash_text((fc_slice){counters, sizeof counters}));
    }
    if (e->type == KV_STRING) {
        v.sum = hash_text(string_of(e));
        c->work += string_of(e).n;
    } else if (entry_value_bytes(e) > VIEW_MIN) {
        if (!ks_queue_view(k, db, e))
            fc_fatal("cannot compute a replica checksum: out of memory; aborting");
        k->snapshot.views[k->snapshot.view_n - 1].checksum = v; /* The view that was just queued. */
        return;
    } else {
        c->scratch.len = 0;
        if (ks_write_collection(e, &c->scratch) < 0)
            fc_fatal("cannot compute a replica checksum: out of memory; aborting");
        add_serialized(&v, e->type, &c->scratch);
        c->work += c->scratch.len;
    }
    c->sum += combine(v.key, v.sum);
}

/* Identifies a key in keyspace_checksum.counted. */
#define ID_OF(t, e) ((fc_slice){(const char *)&(uint64_t){(e)->hash + (t)->snapshot_db}, sizeof(uint64_t)})

/* Adds a key to the running checksum just before a command modifies it. This can be called repeatedly for one key, so
 * `counted` ensures that it is added only once. */
void ks_checksum_before_change(fc_keyspace *k, const entry *e)
{
    if (dict_put(k->snapshot.checksum.counted, ID_OF(k->t, e), (fc_slice){0}))
        add_key(k, k->t->snapshot_db, e);
}

/* Adds the keys of the scan's next bucket, except those that were added early because a command changed them. */
static void add_bucket(fc_keyspace *k)
{
    keyspace_checksum *c = &k->snapshot.checksum;
    uint64_t next;
    const table *t = k->snapshot.from[k->snapshot.db];
    c->work += KEY_COST; /* Even an empty bucket counts as work, so that a step always ends. */
    for (const bucket *b = table_bucket_at(t, k->snapshot.at, &next); b != NULL; b = b->next)
        for (uint32_t i = 0; i < b->used; i++)
            if (needs_snapshot(k, t, b->slot[i]) && !dict_find(c->counted, ID_OF(t, b->slot[i]), NULL))
                add_key(k, t->snapshot_db, b->slot[i]);
    ks_advance_scan(k, next);
}

/* Hashes about `bytes` more bytes of the first queued large collection. After its last part, adds it to the total. */
static void add_part(fc_keyspace *k, size_t bytes)
{
    keyspace_checksum *c = &k->snapshot.checksum;
    view *first = &k->snapshot.views[0];
    c->scratch.len = 0;
    int more = ks_ops_of(first->type)->view_write(first->value, bytes, &c->scratch);
    if (more < 0)
        fc_fatal("cannot compute a replica checksum: out of memory; aborting");
    add_serialized(&first->checksum, first->type, &c->scratch);
    c->work += c->scratch.len;
    if (!more) {
        c->sum += combine(first->checksum.key, first->checksum.sum);
        ks_end_first_view(k);
    }
}

/* --- the interface ------------------------------------------------------------------------------------------------ */

int fc_keyspace_checksum_begin(fc_keyspace *k, uint64_t now_ms)
{
    if (k->snapshot.on || k->trial.on)
        return -1;
    /* Remove expired hash fields first. Replicas remove them at different times, so they would make checksums differ.
     */
    FOR_DATABASES (k, db) {
        use_database(k, db);
        ks_remove_expired_fields(k, UINT64_MAX);
    }
    /* A checksum uses the scan of a snapshot to see the keyspace at one point in time. */
    fc_keyspace_snapshot_begin(k);
    k->snapshot.checksum =
        (keyspace_checksum){.counted = dict_new(/*has_values=*/false, &k->key), .now_ms = time_of(k, now_ms)};
    fc_grow_init(&k->snapshot.checksum.scratch, SIZE_MAX);
    return 0;
}

/* Hashes about `bytes` more bytes. Returns true if more remain, and otherwise stores the result in *checksum. */
bool fc_keyspace_checksum_next(fc_keyspace *k, size_t bytes, uint64_t *checksum)
{
    keyspace_checksum *c = &k->snapshot.checksum;
    c->work = 0;
    while (k->snapshot.view_n > 0 || !is_scan_complete(k)) {
        if (c->work >= bytes)
            return true;
        if (k->snapshot.view_n > 0)
            add_part(k, bytes);
        else
            add_bucket(k);
    }
    *checksum = c->sum;
    return false;
}

void ks_checksum_end(fc_keyspace *k)
{
    ks_free_collection(k, KV_SET, k->snapshot.checksum.counted);
    fc_grow_reset(&k->snapshot.checksum.scratch, 0);
    k->snapshot.checksum.counted = NULL;
}

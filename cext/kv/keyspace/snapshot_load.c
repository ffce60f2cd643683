/* Loads and validates a keyspace snapshot. */
#include "fc/base/event.h"
#include "snapshot.h"
#include "stream.h"

#define PREFETCH_COUNT 16u

typedef struct record {
    uint8_t db, type, flags;
    uint64_t version, expires;
    fc_slice key, value;
    stream_counters counters;
} record;

/* Reads a string with an 8-byte length, and returns its end. Returns NULL if it is truncated or `p` is NULL. */
static const char *read_long_slice(const char *p, const char *end, fc_slice *s)
{
    if (p == NULL || end - p < 8)
        return NULL;
    uint64_t length = fc_get64(p);
    p += 8;
    if (length > (uint64_t)(end - p))
        return NULL;
    *s = (fc_slice){p, length};
    return p + length;
}

/* Presizes a database for the `keys` keys that the snapshot's header claims. All databases together get no more than
 * fc_keyspace_reserve announced. */
static void reserve(fc_keyspace *k, uint8_t db, uint64_t keys)
{
    keys = keys < k->expected_keys ? keys : k->expected_keys;
    k->expected_keys -= keys;
    if (keys == 0)
        return;
    use_database(k, db);
    if (k->t->keys == 0)
        table_reserve(k->t, keys);
}

/* Reads the snapshot's time and log index, and presizes the databases. Returns the end of the header, or NULL if it is
 * truncated or has another format. */
static const char *load_header(fc_keyspace *k, const char *p, const char *end)
{
    if (end - p < 2 || p[1] != SNAPSHOT_FORMAT)
        return NULL;
    p = fc_get_varint(p + 2, end, &k->now_ms);
    fc_keyspace_set_access_time(k, k->now_ms);
    if (p != NULL)
        p = fc_get_varint(p, end, &k->paused_until_ms);
    if (p != NULL)
        p = fc_get_varint(p, end, &k->index);
    for (uint8_t db = 0; p != NULL && db < TABLES; db++) {
        uint64_t keys;
        p = fc_get_varint(p, end, &keys);
        if (p != NULL)
            reserve(k, db, keys);
    }
    return p;
}

/* Appends the part record at `p` to the large value that is being loaded. Returns the end of the record, or NULL. */
static const char *load_part(fc_keyspace *k, const char *p, const char *end)
{
    fc_slice part;
    const char *after_tag = p + 1;
    p = read_long_slice(after_tag, end, &part);
    if (p != NULL && !fc_grow_add(&k->parts, part.p, part.n))
        fc_out_of_memory(0);
    return p;
}

/* Parses a key record (see snapshot.h) into `r`. Returns its end, or NULL if it is truncated or names no database. */
static const char *read_record(const char *p, const char *end, record *r)
{
    *r = (record){0};
    if (end - p >= 2 && *p == SNAPSHOT_DATABASE) { /* Without this prefix, the key is in database 0. */
        r->db = (uint8_t)p[1];
        p += 2;
    }
    if (end - p < 2 || r->db > FC_SYSTEM_DB)
        return NULL;
    r->type = (uint8_t)*p++;
    r->flags = (uint8_t)*p++;
    p = fc_get_varint(p, end, &r->version);
    if (p != NULL && (r->flags & EXPIRES))
        p = fc_get_varint(p, end, &r->expires);
    if (p != NULL)
        p = fc_get_slice(p, end, &r->key);
    if (p != NULL && r->type == KV_STREAM)
        p = stream_read_counters(&r->counters, p, end);
    return read_long_slice(p, end, &r->value);
}

/* Validates a record. Its version must not exceed the log index in the snapshot header. */
static bool is_valid(const fc_keyspace *k, const record *r)
{
    if (r->version > k->index || r->type >= KV_TYPES || r->key.n > FC_STRING_MAX)
        return false;
    if (r->flags & ~(EXPIRES | EDITED | SNAPSHOT_IN_PARTS))
        return false;
    bool expires = r->flags & EXPIRES;
    if (expires != (r->expires != 0))
        return false;
    bool in_parts = r->flags & SNAPSHOT_IN_PARTS;
    if (r->type == KV_STRING)
        return r->value.n <= FC_STRING_MAX && !in_parts;
    /* The parts of a large collection come before its record, so they must have been loaded. */
    return !in_parts || k->parts.len > 0;
}

/* Adds the key of a validated record to its database. Returns false if its value is corrupt. */
static bool load_key(fc_keyspace *k, const record *r)
{
    const fc_call call = {.index = r->version};
    use_database(k, r->db);
    entry *e = ks_find_at(k, r->key, /*now_ms=*/0);
    if (e != NULL)
        /* Ignore a duplicate. A snapshot saves a key early when a command is about to modify it. If the command then
         * changes nothing, the table scan writes the key again. */
        return true;
    if (r->type == KV_STRING) {
        e = ks_put_string(k, r->key, NULL, r->value, /*keep=*/false, &call);
        e->flags |= r->flags & EDITED;
    } else {
        void *value = ks_ops_of(r->type)->read(r->value.p, r->value.n, &k->key);
        if (value == NULL)
            return false;
        if (r->type == KV_STREAM)
            ((stream *)value)->counters = r->counters;
        e = ks_add_collection(k, r->key, r->type, value, &call);
    }
    if (r->expires)
        ks_set_expiry(k, e, r->expires);
    /* No command is using the loaded collection, so compact it at once. */
    if (k->expanded.len > 0)
        ks_compact_queued(k, /*all=*/true);
    return true;
}

/* Salvages a value that is split over several records, some of which may have been lost in a corrupt part of the
 * snapshot. Sets, hashes and sorted sets start with their item count, which reveals such a loss. Lists and streams
 * cannot be verified and are dropped. */
static void load_suspect(fc_keyspace *k, record *r)
{
    r->value = (fc_slice){k->parts.p, k->parts.len};
    if (is_valid(k, r) && r->type != KV_LIST && r->type != KV_STREAM)
        load_key(k, r);
    fc_grow_reset(&k->parts, 0);
    k->parts_suspect = false;
}

void fc_keyspace_load_gap(fc_keyspace *k)
{
    fc_grow_reset(&k->parts, 0);
    k->salvaging = true;
    k->parts_suspect = true;
}

/* Parses, validates and loads one key record. Returns its end, or NULL if it is corrupt. */
static const char *load_record(fc_keyspace *k, const char *p, const char *end)
{
    record r;
    p = read_record(p, end, &r);
    if (p != NULL && FC_UNLIKELY(k->salvaging)) {
        /* A damaged snapshot may have lost its header, so recover the log index from the highest key version. */
        if (r.version > k->index)
            k->index = r.version;
        if ((r.flags & SNAPSHOT_IN_PARTS) && k->parts_suspect) {
            load_suspect(k, &r);
            return p;
        }
    }
    if (p == NULL || !is_valid(k, &r))
        return NULL;
    if (r.flags & SNAPSHOT_IN_PARTS)
        r.value = (fc_slice){k->parts.p, k->parts.len};
    bool ok = load_key(k, &r);
    if (r.flags & SNAPSHOT_IN_PARTS)
        fc_grow_reset(&k->parts, 0);
    return ok ? p : NULL;
}

/* Prefetches the keys of the next records so that their cache misses overlap. Returns the end of those records. */
static const char *prefetch_records(const fc_keyspace *k, const char *p, const char *end)
{
    fc_slice keys[PREFETCH_COUNT];
    uint32_t count = 0;
    record r = {0};
    while (count < PREFETCH_COUNT && p < end) {
        bool is_key_record = (uint8_t)*p < KV_TYPES || *p == SNAPSHOT_DATABASE;
        if (!is_key_record)
            break;
        const char *next = read_record(p, end, &r);
        if (next == NULL)
            break;
        keys[count++] = r.key;
        p = next;
    }
    /* Prefetching is only a hint, so the last record's database serves for all. A corrupt record may name none. */
    if (r.db <= FC_SYSTEM_DB)
        fc_keyspace_prefetch(k, r.db, keys, count);
    return p;
}

void fc_keyspace_reserve(fc_keyspace *k, uint64_t keys) { k->expected_keys = keys; }

/* Loads the records in p[0..n). Returns 0, or -1 at a corrupt record. *used counts the bytes that were loaded. */
int fc_keyspace_load(fc_keyspace *k, const char *p, size_t n, size_t *used)
{
    const char *at = p;
    const char *end = p + n;
    const char *prefetched = p;
    for (*used = 0; *used < n; *used = (size_t)(at - p)) {
        if (at >= prefetched)
            prefetched = prefetch_records(k, at, end);
        if (*at == SNAPSHOT_HEADER)
            at = load_header(k, at, end);
        else if (*at == SNAPSHOT_PART)
            at = load_part(k, at, end);
        else
            at = load_record(k, at, end);
        if (at == NULL)
            return -1;
    }
    return 0;
}

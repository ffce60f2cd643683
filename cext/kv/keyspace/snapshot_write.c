/* Incremental point-in-time snapshots. A table scan writes unchanged keys, and other keys are written just before they
 * change. The scan skips keys whose version is newer than the snapshot, so entries need no "written" flag. Large
 * collections are written in parts (collection_ops.view_write). */
#include "fc/base/event.h"
#include "snapshot.h"

#include <stdlib.h>

#include "dict.h"
#include "edit.h"
#include "stream.h"

#define NUMBERS_MAX (4 + 4 * FC_VARINT64_MAX)

/* --- records ------------------------------------------------------------------------------------------------------ */

#define LENGTH_BYTES 8u

/* Appends a length of zero, which the caller may overwrite once it has written the data. */
static bool add_length(fc_grow *out)
{
    static const char zero[LENGTH_BYTES];
    return fc_grow_add(out, zero, sizeof zero);
}

/* Writes a key record up to, but excluding, the value's length. */
static bool write_head(uint8_t db, const entry *e, uint8_t more_flags, fc_grow *out)
{
    if (!fc_grow_reserve(out, NUMBERS_MAX + e->key_n + STREAM_COUNTERS_BYTES + 8))
        return false;
    char *p = out->p + out->len;
    if (db != 0) {
        *p++ = SNAPSHOT_DATABASE;
        *p++ = (char)db;
    }
    *p++ = (char)e->type;
    *p++ = (char)((e->flags & (EXPIRES | EDITED)) | more_flags);
    p = fc_put_varint(p, e->version);
    if (e->flags & EXPIRES)
        p = fc_put_varint(p, entry_expires(e));
    p = fc_put_varint(p, e->key_n);
    memcpy(p, e->bytes, e->key_n);
    p += e->key_n;
    if (e->type == KV_STREAM)
        p = stream_write_counters(e->value, p);
    out->len = (size_t)(p - out->p);
    return true;
}

static bool write_value(const entry *e, fc_grow *out)
{
    if (e->type == KV_STRING)
        return fc_grow_add(out, string_of(e).p, string_of(e).n);
    return ks_write_collection(e, out) >= 0;
}

/* Writes a key record with its value. On failure, `out` is unchanged. */
static bool write_whole(uint8_t db, const entry *e, fc_grow *out)
{
    size_t begin = out->len;
    if (write_head(db, e, /*more_flags=*/0, out) && add_length(out)) {
        size_t value_at = out->len;
        if (write_value(e, out)) {
            /* Fill in the length for which add_length has left room. */
            fc_put64(out->p + value_at - LENGTH_BYTES, out->len - value_at);
            return true;
        }
    }
    out->len = begin;
    return false;
}

/* --- views of large collections ----------------------------------------------------------------------------------- */

static view *view_of(const fc_keyspace *k, const void *value)
{
    for (uint32_t i = 0; i < k->snapshot.view_n; i++)
        if (k->snapshot.views[i].value == value)
            return &k->snapshot.views[i];
    return NULL;
}

bool ks_queue_view(fc_keyspace *k, uint8_t db, const entry *e)
{
    if (view_of(k, e->value) != NULL)
        return true;
    if (k->snapshot.view_n == k->snapshot.view_capacity) {
        k->snapshot.view_capacity = k->snapshot.view_capacity ? 2 * k->snapshot.view_capacity : 4;
        k->snapshot.views = ks_realloc(k->snapshot.views, k->snapshot.view_capacity * sizeof(view));
    }
    view *added = &k->snapshot.views[k->snapshot.view_n];
    *added = (view){.value = e->value, .type = e->type};
    fc_grow_init(&added->head, SIZE_MAX);
    /* The key record is written after the last part, but must describe the key as it is now. */
    if (!write_head(db, e, SNAPSHOT_IN_PARTS, &added->head) || !add_length(&added->head))
        return false;
    k->snapshot.view_n++;
    ks_ops_of(added->type)->view_begin(added->value);
    return true;
}

bool ks_snapshot_adopt(fc_keyspace *k, const void *value)
{
    view *found = k->snapshot.on ? view_of(k, value) : NULL;
    if (found == NULL)
        return false;
    found->orphaned = true;
    return true;
}

/* Removes the first large collection from the snapshot's queue, and frees it if its key no longer owns it. */
void ks_end_first_view(fc_keyspace *k)
{
    view first = k->snapshot.views[0];
    k->snapshot.view_n--;
    memmove(k->snapshot.views, k->snapshot.views + 1, k->snapshot.view_n * sizeof first);
    ks_ops_of(first.type)->view_end(first.value);
    if (first.orphaned)
        ks_free_collection(k, first.type, first.value);
    fc_grow_reset(&first.head, 0);
}

/* Writes the next part of the first queued collection, and its key record after the last part. */
static bool write_part(fc_keyspace *k, size_t bytes, fc_grow *out)
{
    const view *first = &k->snapshot.views[0];
    size_t begin = out->len;
    static const char head[1 + LENGTH_BYTES] = {SNAPSHOT_PART};
    if (!fc_grow_add(out, head, sizeof head))
        return false;
    /* `more` is 1 if parts remain, 0 after the last one, and -1 on failure. */
    int more = ks_ops_of(first->type)->view_write(first->value, bytes, out);
    fc_put64(out->p + begin + 1, out->len - begin - sizeof head); /* Fill in the length after the tag. */
    if (more == 0) {
        bool wrote_key_record = fc_grow_add(out, first->head.p, first->head.len);
        more = wrote_key_record ? 0 : -1;
        ks_end_first_view(k);
    }
    return more >= 0;
}

/* --- table scan --------------------------------------------------------------------------------------------------- */

/* Identifies an entry in snapshot.saved. */
#define SAVED_ID(t, e) \
    ((fc_slice){(const char *)(uint64_t[]){(e)->hash + (t)->snapshot_db, (e)->version}, 2 * sizeof(uint64_t)})

/* Returns whether the running snapshot has yet to write the entry. A command such as XACK may edit a collection without
 * changing it or its version. If each such command serialized the collection again, a client that polls could keep the
 * snapshot from ever ending. */
static bool is_unsaved(const fc_keyspace *k, const table *t, const entry *e)
{
    return needs_snapshot(k, t, e) && (e->type == KV_STRING || !dict_find(k->snapshot.saved, SAVED_ID(t, e), NULL));
}

/* Writes a key to the snapshot, or queues it if it is a large collection. Returns false if memory is exhausted. */
static bool write_entry(fc_keyspace *k, uint8_t db, const entry *e, fc_grow *out)
{
    if (e->type == KV_STRING || e->compact)
        return write_whole(db, e, out);
    /* Skip a collection that a command has just emptied and is deleting: its original contents were already saved. */
    if (ks_collection_count(e->type, e->value) == 0)
        return true;
    /* A collection that is already being written in parts stays on that path, even if it has shrunk since. */
    bool large = entry_value_bytes(e) > VIEW_MIN || view_of(k, e->value);
    return large ? ks_queue_view(k, db, e) : write_whole(db, e, out);
}

void ks_advance_scan(fc_keyspace *k, uint64_t next)
{
    k->snapshot.at = next;
    if (next == 0) /* The database is complete, so move on to the next one that has a table. */
        do
            k->snapshot.db++;
        while (!is_scan_complete(k) && k->snapshot.from[k->snapshot.db] == NULL);
}

/* Writes the keys of the next hash bucket that the snapshot still needs. If the table has shrunk, buckets have been
 * merged, so some of the bucket's keys may have been written already. Returns false on failure. */
static bool write_next_bucket(fc_keyspace *k, fc_grow *out)
{
    uint64_t next;
    const table *t = k->snapshot.from[k->snapshot.db];
    for (const bucket *b = table_bucket_at(t, k->snapshot.at, &next); b != NULL; b = b->next)
        for (uint32_t i = 0; i < b->used; i++)
            if (is_unsaved(k, t, b->slot[i]) && !write_entry(k, t->snapshot_db, b->slot[i], out))
                return false;
    ks_advance_scan(k, next);
    return true;
}

/* Serializes a key that the running snapshot still needs, just before a command modifies it. The record is buffered
 * with a length prefix, so that records can be emitted one at a time. */
void ks_snapshot_before_change(fc_keyspace *k, const entry *e)
{
    fc_grow *buffered = &k->snapshot.buffered;
    size_t begin = buffered->len;
    if (k->snapshot.has_failed || !is_unsaved(k, k->t, e))
        return;
    bool is_checksum_scan = k->snapshot.checksum.counted != NULL; /* A checksum uses the same scan as a snapshot. */
    if (is_checksum_scan) {
        ks_checksum_before_change(k, e);
        return;
    }
    /* Remember the collection, so that it is not serialized a second time. */
    if (e->type != KV_STRING)
        dict_put(k->snapshot.saved, SAVED_ID(k->t, e), (fc_slice){0});
    if (!add_length(buffered) || !write_entry(k, k->t->snapshot_db, e, buffered)) {
        /* The command may be committed already, so it cannot be refused. The snapshot can be repeated. */
        k->snapshot.has_failed = true;
        fc_grow_reset(buffered, 0);
        return;
    }
    fc_put64(buffered->p + begin, buffered->len - begin - LENGTH_BYTES);
}

/* Moves the next record that was saved before a change to `out`, without its length. Returns false if `out` cannot
 * grow. */
static bool emit_buffered(fc_keyspace *k, fc_grow *out)
{
    fc_grow *buffered = &k->snapshot.buffered;
    size_t length = fc_get64(buffered->p + k->snapshot.emitted);
    if (!fc_grow_add(out, buffered->p + k->snapshot.emitted + LENGTH_BYTES, length))
        return false;
    k->snapshot.emitted += LENGTH_BYTES + length;
    if (k->snapshot.emitted == buffered->len) {
        const size_t kept_capacity = 1u << 16;
        fc_grow_reset(buffered, kept_capacity);
        k->snapshot.emitted = 0;
    }
    return true;
}

/* --- public interface --------------------------------------------------------------------------------------------- */

int fc_keyspace_snapshot_begin(fc_keyspace *k)
{
    if (k->snapshot.on || k->trial.on)
        return -1;
    memset(&k->snapshot, 0, sizeof k->snapshot);
    k->snapshot.on = true;
    FOR_DATABASES (k, db) {
        k->snapshot.from[db] = k->tables[db];
        k->tables[db]->snapshot_db = db;
    }
    k->snapshot.since = k->index;
    k->snapshot.saved = dict_new(/*has_values=*/false, &k->key);
    fc_grow_init(&k->snapshot.buffered, SIZE_MAX);
    /* The header is buffered like any other record, after its length. */
    char head[LENGTH_BYTES + NUMBERS_MAX + TABLES * FC_VARINT64_MAX];
    char *p = head + LENGTH_BYTES;
    *p++ = SNAPSHOT_HEADER;
    *p++ = SNAPSHOT_FORMAT;
    p = fc_put_varint(p, k->now_ms);
    p = fc_put_varint(p, k->paused_until_ms);
    p = fc_put_varint(p, k->index);
    for (uint8_t db = 0; db < TABLES; db++)
        p = fc_put_varint(p, fc_keyspace_database_stats(k, db).keys);
    fc_put64(head, (uint64_t)(p - head - LENGTH_BYTES));
    if (!fc_grow_add(&k->snapshot.buffered, head, (size_t)(p - head)))
        fc_out_of_memory(0);
    return 0;
}

void fc_keyspace_snapshot_limit(fc_keyspace *k, size_t bytes)
{
    fc_grow *buffered = &k->snapshot.buffered;
    buffered->max = bytes > buffered->cap ? bytes : buffered->cap;
}

static bool has_more(const fc_keyspace *k)
{
    return k->snapshot.buffered.len > 0 || k->snapshot.view_n > 0 || !is_scan_complete(k);
}

int fc_keyspace_snapshot_next(fc_keyspace *k, size_t bytes, fc_grow *out)
{
    size_t end = out->len + bytes;
    bool ok = !k->snapshot.has_failed;
    while (ok && has_more(k) && out->len < end) {
        if (k->snapshot.buffered.len > 0)
            ok = emit_buffered(k, out);
        else if (k->snapshot.view_n > 0)
            ok = write_part(k, end - out->len, out);
        else
            ok = write_next_bucket(k, out);
    }
    return ok ? has_more(k) : -1;
}

void fc_keyspace_snapshot_end(fc_keyspace *k)
{
    while (k->snapshot.view_n > 0)
        ks_end_first_view(k);
    bool is_checksum_running = k->snapshot.checksum.counted != NULL;
    if (is_checksum_running)
        ks_checksum_end(k);
    if (k->snapshot.on)
        ks_free_collection(k, KV_SET, k->snapshot.saved);
    free(k->snapshot.views);
    fc_grow_reset(&k->snapshot.buffered, 0);
    k->snapshot.views = NULL;
    k->snapshot.on = false;
}

#include "access.h"

#include <stdlib.h>

/* --- entry allocation --------------------------------------------------------------------------------------------- */

#define HEADER_BYTES offsetof(entry, bytes)
#define LOGICAL_OVERHEAD 54u /* Logical size of a key without its name, value and TTL. */
#define LOGICAL_TTL 32u
#define TABLE_SHARE 19u /* Average bytes of hash table buckets per key. */

static const collection_ops *const COLLECTIONS[KV_TYPES] = {[KV_LIST] = &ks_list_ops,
                                                            [KV_SET] = &ks_set_ops,
                                                            [KV_ZSET] = &ks_zset_ops,
                                                            [KV_HASH] = &ks_hash_ops,
                                                            [KV_STREAM] = &ks_stream_ops};

const collection_ops *ks_ops_of(kv_type type) { return COLLECTIONS[type]; }

const char *ks_type_name(kv_type type)
{
    static const char *const NAMES[KV_TYPES] = {[KV_STRING] = "string", [KV_LIST] = "list", [KV_SET] = "set",
                                                [KV_ZSET] = "zset",     [KV_HASH] = "hash", [KV_STREAM] = "stream"};
    return NAMES[type];
}

uint64_t entry_value_bytes(const entry *e)
{
    if (e->type == KV_STRING)
        return string_of(e).n;
    return e->compact ? ks_compact_logical_bytes(e) : ks_ops_of(e->type)->bytes(e->value);
}

uint64_t entry_bytes(const entry *e)
{
    uint64_t ttl_bytes = e->flags & EXPIRES ? LOGICAL_TTL : 0;
    return LOGICAL_OVERHEAD + e->key_n + ttl_bytes + entry_value_bytes(e);
}

uint32_t entry_inline_size(const entry *e)
{
    if (e->type == KV_STRING)
        return e->flags & EXTERNAL ? 0 : e->inlined.capacity;
    return e->compact ? (uint32_t)ks_compact_size(e) : 0;
}

/* Returns the heap memory of a key. The temporary expanded copy of a compact collection does not count. */
uint64_t entry_footprint(const entry *e)
{
    uint64_t bytes = TABLE_SHARE + ks_chunk_size(entry_head(e) + HEADER_BYTES + e->key_n + entry_inline_size(e));
    if (e->flags & EXTERNAL)
        return bytes + ks_chunk_size(sizeof *e->external + e->external->capacity);
    if (e->type == KV_STRING || e->compact)
        return bytes;
    return bytes + ks_ops_of(e->type)->footprint(e->value);
}

void ks_count_entry(fc_keyspace *k, const entry *e)
{
    k->t->bytes += entry_bytes(e);
    k->t->footprint += entry_footprint(e);
    if (FC_UNLIKELY(deadlines_of(e) != NULL))
        ks_index_deadlines(k, e, first_deadline(deadlines_of(e)));
}

void ks_uncount_entry(fc_keyspace *k, const entry *e)
{
    k->t->bytes -= entry_bytes(e);
    k->t->footprint -= entry_footprint(e);
    if (FC_UNLIKELY(deadlines_of(e) != NULL))
        ks_index_deadlines(k, e, UINT64_MAX);
}

/* Returns the capacity to allocate for an inline string of n bytes. It includes the spare bytes that malloc's size
 * classes provide anyway. */
static inline uint32_t inline_capacity(uint32_t key_n, size_t n)
{
    size_t size = HEADER_BYTES + key_n + n;
    size_t usable = ((size + 7) & ~(size_t)15) + 8; /* A chunk has 8 usable bytes more than a multiple of 16. */
    return (uint32_t)(n + usable - size);
}

/* Allocates an entry that is in no table yet, with `capacity` bytes after its key for an inline string. */
static entry *new_entry(fc_slice key, uint64_t hash, kv_type type, uint32_t capacity)
{
    entry *e = ks_malloc(HEADER_BYTES + key.n + capacity);
    e->hash = hash;
    e->key_n = (uint32_t)key.n;
    e->type = type & 7; /* The bit field has three bits. */
    e->compact = false;
    e->queued = false;
    e->counted = false;
    e->victim = 0;
    e->flags = 0;
    e->inlined.n = 0;
    e->inlined.capacity = capacity;
    memcpy(e->bytes, key.p, key.n);
    return e;
}

/* Reallocates an entry with `capacity` bytes for an inline string and, if `timer` is set, space for an expiry timer
 * before it. Preserves the contents that fit, and returns the new address. */
static entry *realloc_entry(fc_keyspace *k, entry *e, uint32_t capacity, bool timer)
{
    entry **slot = table_slot(k->t, e);
    uint64_t expires_ms = entry_expires(e);
    size_t old_timer_bytes = entry_head(e);
    size_t timer_bytes = timer ? sizeof(fc_timer) : 0;
    size_t size = HEADER_BYTES + e->key_n + capacity;
    char *allocation = (char *)e - old_timer_bytes;
    /* The timer moves with the entry, so it must leave the wheel until it has its new address. */
    if (expires_ms)
        fc_wheel_cancel(&k->t->wheel, entry_timer(e));
    if (old_timer_bytes == timer_bytes) {
        allocation = ks_realloc(allocation, timer_bytes + size);
    } else {
        size_t used = HEADER_BYTES + e->key_n + entry_inline_size(e);
        allocation = ks_malloc(timer_bytes + size);
        memset(allocation, 0, timer_bytes);
        memcpy(allocation + timer_bytes, e, used < size ? used : size);
        free((char *)e - old_timer_bytes);
    }
    e = (entry *)(void *)(allocation + timer_bytes);
    *slot = e;
    e->flags = (uint8_t)(timer ? e->flags | HAS_TIMER : e->flags & ~HAS_TIMER);
    if (expires_ms)
        fc_wheel_add(&k->t->wheel, entry_timer(e), expires_ms);
    return e;
}

entry *ks_resize_entry(fc_keyspace *k, entry *e, uint32_t capacity)
{
    return realloc_entry(k, e, capacity, e->flags & HAS_TIMER);
}

/* Number of items that are freed immediately when a collection is deleted. The rest are freed incrementally later. */
#define SYNC_FREE_ITEMS 64u

/* Frees a small collection at once, and queues the rest of a large one for ks_lazy_free_step. */
void ks_free_collection(fc_keyspace *k, kv_type type, void *value)
{
    if (ks_ops_of(type)->free(value, SYNC_FREE_ITEMS))
        return;
    if (k->lazy_free_n == k->lazy_free_capacity) {
        k->lazy_free_capacity = k->lazy_free_capacity ? k->lazy_free_capacity * 2 : 16;
        k->lazy_free = ks_realloc(k->lazy_free, k->lazy_free_capacity * sizeof *k->lazy_free);
    }
    k->lazy_free[k->lazy_free_n++] = (lazy_free){value, type};
}

/* Frees the entry's value, unless the undo log (BORROWED) or a running snapshot still needs it. */
void ks_free_value(fc_keyspace *k, entry *e)
{
    if (FC_UNLIKELY(e->flags & BORROWED))
        e->flags &= (uint8_t)~(BORROWED | TRACKED); /* The undo log is now the only owner. */
    else if (e->flags & EXTERNAL)
        free(e->external);
    else if (e->type != KV_STRING && e->value != NULL && !ks_snapshot_adopt(k, e->value))
        ks_free_collection(k, e->type, e->value);
}

/* Wakes the readers of a stream's consumer groups when the stream is removed or replaced. */
static void signal_if_stream(fc_keyspace *k, const entry *e)
{
    if (FC_UNLIKELY(e->type == KV_STREAM))
        ks_signal_ready(k, entry_key(e));
}

/* Frees an entry whose value has already been freed or transferred. */
static void free_entry(fc_keyspace *k, entry *e)
{
    signal_if_stream(k, e);
    if (e->flags & EXPIRES)
        fc_wheel_cancel(&k->t->wheel, entry_timer(e));
    free((char *)e - entry_head(e));
}

void ks_remove_entry(fc_keyspace *k, entry *e)
{
    ks_before_change(k, e);
    ks_uncount_entry(k, e);
    table_remove(k->t, e);
    ks_free_value(k, e);
    free_entry(k, e);
}

void ks_delete_key(fc_keyspace *k, entry *e)
{
    ks_notify(k, FC_NOTIFY_GENERIC, "del", entry_key(e));
    ks_remove_entry(k, e);
}

/* --- lookup and modification -------------------------------------------------------------------------------------- */

fc_slice entry_key(const entry *e) { return (fc_slice){e->bytes, e->key_n}; }
kv_type entry_type(const entry *e) { return e->type; }
void *entry_value(const entry *e) { return e->value; }
const fc_hash_key *ks_hash_key(const fc_keyspace *k) { return &k->key; }

static inline void count_lookup(fc_keyspace *k, fc_slice key, const entry *found)
{
    if (found != NULL)
        k->stats.hits++;
    else
        k->stats.misses++;
    if (FC_UNLIKELY(k->observed) && found == NULL)
        ks_notify_miss(k, key);
}

entry *ks_find_at(fc_keyspace *k, fc_slice key, uint64_t now_ms)
{
    entry *e = table_find(k->t, fc_hash(&k->key, key.p, key.n), key);
    if (e != NULL && is_expired(e, time_of(k, now_ms))) {
        /* Free the key only if it had already expired at the time of the last write. The next write in the log may have
         * a timestamp from before the key's expiry, and must then still find the key. */
        if (is_expired(e, k->now_ms))
            ks_expire_entry(k, e);
        e = NULL;
    }
    if (e != NULL && has_expired_fields(e, k->now_ms)) {
        uint64_t unlimited = UINT64_MAX;
        if (!ks_expire_fields(k, e, &unlimited))
            e = NULL;
    }
    if (k->count_lookups)
        count_lookup(k, key, e);
    return e;
}

entry *ks_peek(const fc_keyspace *k, fc_slice key, uint64_t now_ms)
{
    entry *e = table_find(k->t, fc_hash(&k->key, key.p, key.n), key);
    return e != NULL && !is_expired(e, time_of(k, now_ms)) ? e : NULL;
}

entry *ks_find(fc_keyspace *k, fc_slice key, const fc_call *call)
{
    entry *e = ks_find_at(k, key, call->now_ms);
    if (e != NULL) {
        if (FC_LIKELY(!call->no_touch))
            record_access(k, e);
        ks_expand(k, e);
    }
    return e;
}

entry *ks_find_source(fc_keyspace *k, fc_slice key, const fc_call *call)
{
    entry *e = ks_find(k, key, call);
    if (!k->count_lookups)
        count_lookup(k, key, e);
    return e;
}

bool ks_check_type(const entry *e, kv_type type, fc_resp_out *out)
{
    if (e == NULL || e->type == type)
        return true;
    return ks_reply_wrong_type(out);
}

entry *ks_find_typed(fc_keyspace *k, fc_slice key, kv_type type, const fc_call *call, fc_resp_out *out,
                     void (*absent)(fc_resp_out *out))
{
    entry *e = ks_find(k, key, call);
    if (e != NULL && e->type == type)
        return e;
    if (e == NULL)
        absent(out);
    else
        ks_reply_wrong_type(out);
    return NULL;
}

/* Adds an entry for a key that does not exist. The caller must set its value and version, and call ks_count_entry. */
static entry *add_entry(fc_keyspace *k, fc_slice key, kv_type type, uint32_t capacity)
{
    entry *e = new_entry(key, fc_hash(&k->key, key.p, key.n), type, capacity);
    e->accessed = k->access.now;
    table_add(k->t, e);
    if (FC_UNLIKELY(k->trial.on))
        ks_trial_entry_added(k, e);
    if (FC_UNLIKELY(k->observed))
        ks_notify(k, FC_NOTIFY_NEW, "new", key);
    return e;
}

entry *ks_add_collection(fc_keyspace *k, fc_slice key, kv_type type, void *value, const fc_call *call)
{
    entry *e = add_entry(k, key, type, /*capacity=*/0);
    e->value = value;
    e->version = call->index;
    ks_count_entry(k, e);
    ks_compact_later(k, e);
    return e;
}

void ks_before_change(fc_keyspace *k, entry *e)
{
    if (FC_UNLIKELY(k->trial.on))
        /* Changes made after fc_keyspace_trial_begin are always rolled back before a snapshot continues, so only the
         * undo log needs the old value. */
        ks_trial_before_change(k, e);
    else if (FC_UNLIKELY(k->snapshot.on))
        ks_snapshot_before_change(k, e);
}

void ks_after_change(entry *e, const fc_call *call) { e->version = call->index; }

/* --- strings ------------------------------------------------------------------------------------------------------ */

/* Maximum bytes of spare capacity for a growing string. The logical size ignores it, so it must stay small. */
#define STRING_SLACK_MAX (1u << 20)

/* Resizes a string that is allocated separately from its entry to n bytes, and points *data at them. If
 * `keeps_contents` is set (for APPEND and SETRANGE), keeps the old contents and reserves capacity for growth. */
static entry *resize_external(fc_keyspace *k, entry *e, size_t n, bool keeps_contents, char **data)
{
    bool was_inline = !(e->flags & EXTERNAL);
    external_string *external = was_inline ? NULL : e->external;
    bool is_oversized = !was_inline && !keeps_contents && n < external->capacity / 2;
    if (was_inline || n > external->capacity || is_oversized) {
        size_t slack = n / 2 < STRING_SLACK_MAX ? n / 2 : STRING_SLACK_MAX;
        size_t capacity = keeps_contents ? n + slack : n;
        external = ks_realloc(external, sizeof *external + capacity);
        external->capacity = capacity;
    }
    if (was_inline) {
        if (keeps_contents)
            memcpy(external->p, e->bytes + e->key_n, e->inlined.n);
        e->flags |= EXTERNAL;
        e = ks_resize_entry(k, e, /*capacity=*/0); /* Release the space of the inline string. */
    }
    external->n = n;
    e->external = external;
    *data = external->p;
    return e;
}

/* Resizes a string that is stored in its entry to n bytes, and sets *data to its bytes. Returns the entry, which may
 * have moved. */
static entry *resize_inline(fc_keyspace *k, entry *e, size_t n, char **data)
{
    /* Shrink only if more than half of the space is unused. The margin of 64 bytes spares small entries. */
    bool is_oversized = n + 64 < e->inlined.capacity / 2;
    if (n > e->inlined.capacity || is_oversized) {
        uint32_t capacity = inline_capacity(e->key_n, n);
        e = ks_resize_entry(k, e, capacity);
        e->inlined.capacity = capacity;
    }
    e->inlined.n = (uint32_t)n;
    *data = e->bytes + e->key_n;
    return e;
}

/* Returns whether the entry's value must be dropped, because its storage cannot be reused for a string of n bytes. */
static inline bool must_drop_value(const entry *e, size_t n, bool keeps_contents)
{
    if (e->type != KV_STRING)
        return true;
    if (!(e->flags & EXTERNAL))
        return false;
    bool moves_inline = n <= INLINE_MAX;
    /* A buffer that the undo log shares (BORROWED) must not be overwritten whole, because the rollback needs it. */
    return moves_inline || ((e->flags & BORROWED) && !keeps_contents);
}

/* Resizes the string at `key` to n bytes and points *data at them. A missing key is created, and a value of another
 * type is replaced. If `keeps_contents` is set, the old contents are kept. The caller must pass the returned entry to
 * ks_count_entry.
 */
static entry *resize_string(fc_keyspace *k, fc_slice key, entry *e, size_t n, bool keeps_contents, char **data)
{
    if (e == NULL) {
        e = add_entry(k, key, KV_STRING, n <= INLINE_MAX ? inline_capacity((uint32_t)key.n, n) : 0);
    } else {
        ks_before_change(k, e);
        ks_uncount_entry(k, e);
    }
    if (must_drop_value(e, n, keeps_contents)) {
        signal_if_stream(k, e);
        ks_free_value(k, e);
        e->type = KV_STRING;
        e->compact = false;
        e->queued = false;
        e->flags &= (uint8_t)~EXTERNAL;
        e->inlined.n = 0;
        e->inlined.capacity = 0;
    }
    return n > INLINE_MAX ? resize_external(k, e, n, keeps_contents, data) : resize_inline(k, e, n, data);
}

entry *ks_put_string(fc_keyspace *k, fc_slice key, entry *e, fc_slice value, bool keep, const fc_call *call)
{
    char *data;
    e = resize_string(k, key, e, value.n, /*keeps_contents=*/false, &data);
    memcpy(data, value.p, value.n);
    e->flags &= (uint8_t)~EDITED;
    e->version = call->index;
    ks_count_entry(k, e);
    if ((e->flags & EXPIRES) && !keep)
        return ks_set_expiry(k, e, /*at_ms=*/0);
    return e;
}

entry *ks_overwrite_string(fc_keyspace *k, fc_slice key, entry *e, size_t offset, fc_slice text, const fc_call *call)
{
    char *data;
    size_t old_len = e != NULL ? string_of(e).n : 0;
    size_t new_len = offset + text.n > old_len ? offset + text.n : old_len;
    if (FC_UNLIKELY(k->trial.on) && e != NULL)
        ks_trial_before_overwrite(k, e, offset, text.n);
    e = resize_string(k, key, e, new_len, /*keeps_contents=*/true, &data);
    if (offset > old_len)
        memset(data + old_len, 0, offset - old_len);
    memcpy(data + offset, text.p, text.n);
    e->flags |= EDITED;
    e->version = call->index;
    ks_count_entry(k, e);
    return e;
}

/* --- COPY and RENAME ---------------------------------------------------------------------------------------------- */

/* Adds `key` with the type and expiry time of `from`. If `from` holds a short string inside the entry itself, that
 * string is copied. Otherwise the new entry takes ownership of `value`. */
static entry *add_entry_like(fc_keyspace *k, const entry *from, fc_slice key, void *value, const fc_call *call)
{
    bool is_inline = from->type == KV_STRING && !(from->flags & EXTERNAL);
    fc_slice inlined = is_inline ? string_of(from) : (fc_slice){NULL, 0};
    uint32_t capacity = is_inline ? inline_capacity((uint32_t)key.n, inlined.n) : 0;
    entry *e = add_entry(k, key, from->type, capacity);
    e->flags |= from->flags & (EXTERNAL | EDITED);
    e->version = call->index;
    if (is_inline) {
        e->inlined.n = (uint32_t)inlined.n;
        memcpy(e->bytes + e->key_n, inlined.p, inlined.n);
    } else {
        e->value = value;
    }
    if (e->type != KV_STRING)
        ks_compact_later(k, e);
    ks_count_entry(k, e);
    if (from->flags & EXPIRES)
        return ks_set_expiry(k, e, entry_expires(from));
    return e;
}

entry *ks_copy_entry(fc_keyspace *k, const entry *from, fc_slice key, const fc_call *call)
{
    void *value = NULL;
    if (from->flags & EXTERNAL) {
        size_t size = sizeof(external_string) + from->external->n;
        external_string *copy = ks_malloc(size);
        memcpy(copy, from->external, size);
        copy->capacity = from->external->n;
        value = copy;
    } else if (from->type != KV_STRING) {
        value = ks_ops_of(from->type)->clone(from->value);
    }
    return add_entry_like(k, from, key, value, call);
}

entry *ks_rename_entry(fc_keyspace *k, entry *e, uint8_t db, fc_slice key, const fc_call *call)
{
    ks_before_change(k, e);
    uint8_t source_db = ks_select(k, db);
    entry *renamed = add_entry_like(k, e, key, e->value, call);
    /* If the undo log shares the value, that stays true under the new key. */
    renamed->flags |= e->flags & (BORROWED | TRACKED);
    renamed->accessed = e->accessed;
    renamed->counted = e->counted;
    /* The value now belongs to the new entry, so remove the old entry without freeing it. */
    use_database(k, source_db);
    ks_uncount_entry(k, e);
    table_remove(k->t, e);
    free_entry(k, e);
    use_database(k, db);
    return renamed;
}

/* --- expiry ------------------------------------------------------------------------------------------------------- */

/* Sets the expiry time, or removes it if `at_ms` is 0. Returns the entry, which moves when it gets its first timer. */
entry *ks_set_expiry(fc_keyspace *k, entry *e, uint64_t at_ms)
{
    ks_uncount_entry(k, e);
    if (at_ms == 0 && (e->flags & EXPIRES)) {
        fc_wheel_cancel(&k->t->wheel, entry_timer(e));
        e->flags &= (uint8_t)~EXPIRES;
    } else if (at_ms != 0) {
        if (!(e->flags & HAS_TIMER))
            e = realloc_entry(k, e, entry_inline_size(e), /*timer=*/true);
        e->flags |= EXPIRES;
        fc_wheel_add(&k->t->wheel, entry_timer(e), at_ms);
    }
    ks_count_entry(k, e);
    return e;
}

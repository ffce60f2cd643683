#include "entry.h"
#include "fc/base/event.h"

#include <stdlib.h>

/* --- memory of entries -------------------------------------------------------------------------------------------- */

#define BEFORE_BYTES offsetof(entry, bytes)
#define OVERHEAD (BEFORE_BYTES + 8 + 16) /* and what the allocator and the table need for each */

static const collection_ops *const COLLECTIONS[KV_TYPES] = {[KV_LIST] = &list_ops,
                                                            [KV_SET] = &set_ops,
                                                            [KV_ZSET] = &zset_ops,
                                                            [KV_HASH] = &hash_ops,
                                                            [KV_STREAM] = &stream_ops};

const collection_ops *ops_of(kv_type type) { return COLLECTIONS[type]; }

const char *type_name(kv_type type)
{
    static const char *const NAMES[KV_TYPES] = {[KV_STRING] = "string", [KV_LIST] = "list", [KV_SET] = "set",
                                                [KV_ZSET] = "zset",     [KV_HASH] = "hash", [KV_STREAM] = "stream"};
    return NAMES[type];
}

uint64_t entry_bytes(const entry *e)
{
    uint64_t n = OVERHEAD + e->key_n + (e->flags & EXPIRES ? sizeof(fc_timer) : 0);
    return n + (e->type == KV_STRING ? string_of(e).n : ops_of(e->type)->bytes(e->value));
}

/* Bytes for a string behind the key, so that nothing of what malloc gives is left over: it rounds up to 16n + 8. */
static inline uint32_t near_room(uint32_t key_n, size_t n)
{
    size_t size = BEFORE_BYTES + key_n + n;
    return (uint32_t)(n + (((size + 7) & ~(size_t)15) + 8 - size));
}

static entry *new_entry(fc_slice key, uint64_t hash, kv_type type, uint32_t room)
{
    entry *e = take_memory(BEFORE_BYTES + key.n + room);
    e->hash = hash;
    e->key_n = (uint32_t)key.n;
    e->type = (uint8_t)type;
    e->flags = 0;
    e->near.n = 0;
    e->near.room = room;
    memcpy(e->bytes, key.p, key.n);
    return e;
}

/* The entry with other room behind its key, with or without a timer before it. What fits of the bytes stays. */
static entry *remake(fc_keyspace *k, entry *e, uint32_t room, bool timer)
{
    entry **slot = table_slot(&k->t, e);
    uint64_t at = entry_expires(e);
    size_t was = entry_head(e), head = timer ? sizeof(fc_timer) : 0, size = BEFORE_BYTES + e->key_n + room;
    char *p = (char *)e - was;
    if (at)
        fc_wheel_cancel(&k->t.wheel, entry_timer(e));
    if (was == head) {
        p = resize_memory(p, head + size);
    } else {
        size_t used = BEFORE_BYTES + e->key_n + (e->type == KV_STRING && !(e->flags & FAR) ? e->near.n : 0);
        p = take_memory(head + size);
        memset(p, 0, head);
        memcpy(p + head, e, used < size ? used : size);
        free((char *)e - was);
    }
    e = *slot = (entry *)(void *)(p + head);
    e->flags = (uint8_t)(timer ? e->flags | HAS_TIMER : e->flags & ~HAS_TIMER);
    if (at)
        fc_wheel_add(&k->t.wheel, entry_timer(e), at);
    return e;
}

/* Large collections go piece by piece. */
#define FREE_AT_ONCE 64u

void free_collection(fc_keyspace *k, kv_type type, void *value)
{
    if (ops_of(type)->free(value, FREE_AT_ONCE))
        return;
    if (k->dying_n == k->dying_room) {
        k->dying_room = k->dying_room ? k->dying_room * 2 : 16;
        k->dying = resize_memory(k->dying, k->dying_room * sizeof *k->dying);
    }
    k->dying[k->dying_n++] = (dying){value, type};
}

void free_value(fc_keyspace *k, entry *e)
{
    if (FC_UNLIKELY(e->flags & BORROWED))
        e->flags &= (uint8_t)~(BORROWED | TRACKED);
    else if (e->flags & FAR)
        free(e->far);
    else if (e->type != KV_STRING && !copy_keeps(k, e->value))
        free_collection(k, e->type, e->value);
}

/* What is left when the value is gone, or has another owner. */
static void free_shell(fc_keyspace *k, entry *e)
{
    if (FC_UNLIKELY(k->order.on))
        order_remove(k, e);
    if (e->flags & EXPIRES)
        fc_wheel_cancel(&k->t.wheel, entry_timer(e));
    free((char *)e - entry_head(e));
}

void remove_entry(fc_keyspace *k, entry *e)
{
    will_change(k, e);
    k->t.bytes -= entry_bytes(e);
    table_remove(&k->t, e);
    free_value(k, e);
    free_shell(k, e);
}

/* --- what commands call ------------------------------------------------------------------------------------------- */

fc_slice entry_key(const entry *e) { return (fc_slice){e->bytes, e->key_n}; }
kv_type entry_type(const entry *e) { return e->type; }
void *entry_value(const entry *e) { return e->value; }
const fc_hash_key *hash_key(const fc_keyspace *k) { return &k->key; }

entry *find_at(fc_keyspace *k, fc_slice key, uint64_t now_ms)
{
    entry *e = table_find(&k->t, fc_hash(&k->key, key.p, key.n), key);
    if (e != NULL && is_over(e, time_of(k, now_ms))) {
        if (is_over(e, k->now_ms)) { /* no write that comes may still see it */
            remove_entry(k, e);
            k->stats.expired++;
        }
        e = NULL;
    }
    if (k->counts)
        *(e != NULL ? &k->stats.hits : &k->stats.misses) += 1;
    return e;
}

entry *peek(const fc_keyspace *k, fc_slice key, uint64_t now_ms)
{
    entry *e = table_find(&k->t, fc_hash(&k->key, key.p, key.n), key);
    return e != NULL && !is_over(e, time_of(k, now_ms)) ? e : NULL;
}

entry *find(fc_keyspace *k, fc_slice key, const fc_call *call) { return find_at(k, key, call->now_ms); }

entry *find_typed(fc_keyspace *k, fc_slice key, kv_type type, const fc_call *call, fc_resp_out *out,
                  void (*absent)(fc_resp_out *out))
{
    entry *e = find(k, key, call);
    if (e != NULL && e->type == type)
        return e;
    (e == NULL ? absent : say_wrong_type)(out);
    return NULL;
}

static entry *add_entry(fc_keyspace *k, fc_slice key, kv_type type, uint32_t room)
{
    entry *e = new_entry(key, fc_hash(&k->key, key.p, key.n), type, room);
    table_add(&k->t, e);
    if (FC_UNLIKELY(k->order.on))
        order_add(k, e);
    if (FC_UNLIKELY(k->trial.on))
        trial_entry_added(k, e);
    return e;
}

entry *add_collection(fc_keyspace *k, fc_slice key, kv_type type, void *value, const fc_call *call)
{
    entry *e = add_entry(k, key, type, 0);
    e->value = value;
    e->version = call->index;
    k->t.bytes += entry_bytes(e);
    return e;
}

void drop(fc_keyspace *k, entry *e, const fc_call *call)
{
    (void)call;
    remove_entry(k, e);
}

void will_change(fc_keyspace *k, entry *e)
{
    if (FC_UNLIKELY(k->trial.on))
        trial_before_change(k, e); /* The rollback restores the entry before a snapshot continues. */
    else if (FC_UNLIKELY(k->copy.on))
        copy_before_change(k, e);
}

void changed(fc_keyspace *k, entry *e, int64_t bytes, const fc_call *call)
{
    e->version = call->index;
    k->t.bytes += (uint64_t)bytes;
}

void note_ready(fc_keyspace *k, fc_slice key)
{
    uint32_t n = (uint32_t)key.n;
    if (k->ops == NULL || k->trial.on)
        return;
    if (!fc_grow_add(&k->ready, (const char *)&n, sizeof n) || !fc_grow_add(&k->ready, key.p, n))
        fc_out_of_memory(0);
}

/* --- strings ------------------------------------------------------------------------------------------------------ */

#define STRING_SLACK_MAX (1u << 20) /* Spare capacity counts against no memory limit. */

/* `edits`: what the string had stays, and it may well grow on. */
static entry *shape_far(fc_keyspace *k, entry *e, size_t n, bool edits, char **p)
{
    bool was_near = !(e->flags & FAR);
    far_string *far = was_near ? NULL : e->far;
    if (was_near || n > far->room || (!edits && n < far->room / 2)) {
        size_t room = edits ? n + (n / 2 < STRING_SLACK_MAX ? n / 2 : STRING_SLACK_MAX) : n;
        far = resize_memory(far, sizeof *far + room);
        far->room = room;
    }
    if (was_near) {
        if (edits)
            memcpy(far->p, e->bytes + e->key_n, e->near.n);
        e->flags |= FAR;
        e = remake(k, e, 0, e->flags & HAS_TIMER);
    }
    far->n = n;
    e->far = far;
    *p = far->p;
    return e;
}

static entry *shape_near(fc_keyspace *k, entry *e, size_t n, char **p)
{
    if (n > e->near.room || n + 64 < e->near.room / 2) {
        uint32_t room = near_room(e->key_n, n);
        e = remake(k, e, room, e->flags & HAS_TIMER);
        e->near.room = room;
    }
    e->near.n = (uint32_t)n;
    *p = e->bytes + e->key_n;
    return e;
}

/* The key's string has n bytes now, and *p is where they are. The caller adds entry_bytes when it is done. */
static entry *shape_string(fc_keyspace *k, fc_slice key, entry *e, size_t n, bool edits, char **p)
{
    if (e == NULL) {
        e = add_entry(k, key, KV_STRING, n <= NEAR_MAX ? near_room((uint32_t)key.n, n) : 0);
    } else {
        will_change(k, e);
        k->t.bytes -= entry_bytes(e);
    }
    if (e->type != KV_STRING || (e->flags & FAR && (n <= NEAR_MAX || (e->flags & BORROWED && !edits)))) {
        free_value(k, e);
        e->type = KV_STRING;
        e->flags &= (uint8_t)~FAR;
        e->near.n = e->near.room = 0;
    }
    return n > NEAR_MAX ? shape_far(k, e, n, edits, p) : shape_near(k, e, n, p);
}

entry *put_string(fc_keyspace *k, fc_slice key, entry *e, fc_slice value, bool keep, const fc_call *call)
{
    char *p;
    e = shape_string(k, key, e, value.n, false, &p);
    memcpy(p, value.p, value.n);
    e->flags &= (uint8_t)~EDITED;
    e->version = call->index;
    k->t.bytes += entry_bytes(e);
    return e->flags & EXPIRES && !keep ? set_expiry(k, e, 0) : e;
}

size_t overwrite_string(fc_keyspace *k, fc_slice key, entry *e, size_t offset, fc_slice text, const fc_call *call)
{
    char *p;
    size_t had = e != NULL ? string_of(e).n : 0, n = offset + text.n > had ? offset + text.n : had;
    if (FC_UNLIKELY(k->trial.on) && e != NULL)
        trial_before_overwrite(k, e, offset, text.n);
    e = shape_string(k, key, e, n, true, &p);
    if (offset > had)
        memset(p + had, 0, offset - had);
    memcpy(p + offset, text.p, text.n);
    e->flags |= EDITED;
    e->version = call->index;
    k->t.bytes += entry_bytes(e);
    return n;
}

/* --- whole entries ------------------------------------------------------------------------------------------------ */

/* A new key with the type, time and string of another, whose value it is given when that lies elsewhere. */
static entry *add_twin(fc_keyspace *k, const entry *from, fc_slice key, void *value, const fc_call *call)
{
    fc_slice near = from->type == KV_STRING && !(from->flags & FAR) ? string_of(from) : (fc_slice){NULL, 0};
    entry *e = add_entry(k, key, from->type, near.p != NULL ? near_room((uint32_t)key.n, near.n) : 0);
    e->flags |= from->flags & (FAR | EDITED);
    e->version = call->index;
    if (near.p != NULL) {
        e->near.n = (uint32_t)near.n;
        memcpy(e->bytes + e->key_n, near.p, near.n);
    } else {
        e->value = value;
    }
    k->t.bytes += entry_bytes(e);
    return from->flags & EXPIRES ? set_expiry(k, e, entry_expires(from)) : e;
}

entry *copy_entry(fc_keyspace *k, const entry *from, fc_slice key, const fc_call *call)
{
    void *value = NULL;
    if (from->flags & FAR) {
        value = take_memory(sizeof(far_string) + from->far->n);
        memcpy(value, from->far, sizeof(far_string) + from->far->n);
        ((far_string *)value)->room = from->far->n;
    } else if (from->type != KV_STRING) {
        value = ops_of(from->type)->clone(from->value);
    }
    return add_twin(k, from, key, value, call);
}

entry *rename_entry(fc_keyspace *k, entry *e, fc_slice key, const fc_call *call)
{
    will_change(k, e);
    entry *is = add_twin(k, e, key, e->value, call);
    is->flags |= e->flags & (BORROWED | TRACKED);
    k->t.bytes -= entry_bytes(e);
    table_remove(&k->t, e);
    free_shell(k, e);
    return is;
}

/* --- time --------------------------------------------------------------------------------------------------------- */

entry *set_expiry(fc_keyspace *k, entry *e, uint64_t at_ms)
{
    k->t.bytes -= entry_bytes(e);
    if (at_ms == 0 && e->flags & EXPIRES) {
        fc_wheel_cancel(&k->t.wheel, entry_timer(e));
        e->flags &= (uint8_t)~EXPIRES;
    } else if (at_ms != 0) {
        if (!(e->flags & HAS_TIMER))
            e = remake(k, e, e->type == KV_STRING && !(e->flags & FAR) ? e->near.room : 0, true);
        e->flags |= EXPIRES;
        fc_wheel_add(&k->t.wheel, entry_timer(e), at_ms);
    }
    k->t.bytes += entry_bytes(e);
    return e;
}

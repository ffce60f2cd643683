#include "member_table.h"

#include <malloc.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/event.h"
#include "fc/base/varint.h"
#include "internal.h"
#include "undo.h"

/* Returns the bucket that bucket n (n > 0) was split from: n without its highest bit. */
static uint32_t parent_of(uint32_t n) { return n & ~(1u << (31 - __builtin_clz(n))); }

/* Maps a hash to its bucket. If that bucket does not exist yet, returns the one that it will be split from. */
static uint32_t bucket_of(const members *t, uint32_t hash)
{
    uint32_t last = t->count - 1;
    uint32_t mask = last ? UINT32_MAX >> __builtin_clz(last) : 0;
    uint32_t bucket = hash & mask;
    return bucket <= last ? bucket : bucket & (mask >> 1);
}

static uint32_t hash_of(const members *t, fc_slice name) { return (uint32_t)fc_hash(t->key, name.p, name.n); }

members *members_new(const fc_hash_key *key)
{
    members *t = ks_malloc(sizeof *t);
    *t = (members){.key = key};
    return t;
}

uint64_t members_bytes(const members *t) { return MEMBERS_LOGICAL_OVERHEAD + t->bytes; }

/* Returns the capacity that a table reaches when it grows to `count` members. */
static uint64_t slots_for(uint32_t count)
{
    if (count > MEMBER_SLOTS)
        return ((uint64_t)count + MEMBER_SLOTS - 1) / MEMBER_SLOTS * MEMBER_SLOTS;
    return count > 1 ? 1u << (32 - __builtin_clz(count - 1)) : 1; /* The next power of two. */
}

/* The number of slots is derived from the count, because a rollback does not restore the capacity. */
uint64_t members_footprint(const members *t)
{
    uint64_t slots = slots_for(t->count);
    return ks_chunk_size(sizeof *t) + ks_chunk_size(sizeof *t->segments) + ks_chunk_size(slots * sizeof(member_slot)) +
           t->allocated;
}

static uint64_t footprint_of(const member *m) { return ks_chunk_size(malloc_usable_size((void *)(uintptr_t)m)); }

member *members_find(const members *t, fc_slice name)
{
    if (t->count == 0)
        return NULL;
    uint32_t hash = hash_of(t, name);
    for (member *m = members_slot(t, bucket_of(t, hash))->chain; m != NULL; m = m->next)
        if (m->hash == hash && m->n == name.n && memcmp(member_name(m).p, name.p, name.n) == 0)
            return m;
    return NULL;
}

/* Returns the link that points to `m` in its bucket's chain, or the chain's final NULL link. */
static member **link_of(const members *t, uint32_t hash, const member *m)
{
    member **link = &members_slot(t, bucket_of(t, hash))->chain;
    while (*link && *link != m)
        link = &(*link)->next;
    return link;
}

/* Adds slots: the first segment doubles until it has its full size, and then whole segments are added. */
static void grow(members *t)
{
    uint32_t segments = (t->capacity + MEMBER_SLOTS - 1) / MEMBER_SLOTS;
    if (t->capacity < MEMBER_SLOTS) {
        if (t->capacity == 0) {
            t->segments = ks_malloc(sizeof *t->segments);
            t->segments[0] = NULL;
        }
        /* Start with one slot, because the table may stay tiny: even a Redis hash with one field uses a table if its
         * value is long. */
        t->capacity = t->capacity ? 2 * t->capacity : 1;
        t->segments[0] = ks_realloc(t->segments[0], t->capacity * sizeof **t->segments);
        return;
    }
    /* The array of segments doubles, so it is full whenever their number is a power of two. */
    bool is_power_of_two = (segments & (segments - 1)) == 0;
    if (is_power_of_two)
        t->segments = ks_realloc(t->segments, 2 * (size_t)segments * sizeof *t->segments);
    t->segments[segments] = ks_malloc(MEMBER_SLOTS * sizeof **t->segments);
    t->capacity += MEMBER_SLOTS;
}

/* Frees the last segment of slots once one and a half are unused. Keeping some spare means that alternating inserts and
 * removals do not allocate each time. */
static void shrink(members *t)
{
    if (t->capacity > MEMBER_SLOTS && t->capacity - t->count >= MEMBER_SLOTS * 3 / 2) {
        t->capacity -= MEMBER_SLOTS;
        free(t->segments[t->capacity / MEMBER_SLOTS]);
    }
}

/* Moves the members that now belong to the new, last bucket out of its parent's chain. */
static inline void split_bucket(members *t, uint32_t bucket)
{
    member **from = &members_slot(t, parent_of(bucket))->chain;
    member **to = &members_slot(t, bucket)->chain;
    while (*from) {
        member *other = *from;
        if (bucket_of(t, other->hash) == bucket) {
            *from = other->next;
            *to = other;
            to = &other->next;
        } else {
            from = &other->next;
        }
    }
    *to = NULL;
}

void members_add(members *t, member *m)
{
    if (t->count == t->capacity)
        grow(t);
    m->hash = hash_of(t, member_name(m));
    m->at = t->count;
    t->count++;
    t->allocated += footprint_of(m);
    /* The new slot also adds a bucket, which takes over some members of an older one (linear hashing). */
    member_slot *slot = members_slot(t, m->at);
    *slot = (member_slot){.member = m};
    if (m->at > 0)
        split_bucket(t, m->at);
    member **chain = &members_slot(t, bucket_of(t, m->hash))->chain;
    m->next = *chain;
    *chain = m;
}

void members_remove(members *t, member *m)
{
    /* Both the removed member and the last one leave their index, so a running snapshot needs copies of them. */
    members_save_for_view(t, m->at);
    members_save_for_view(t, t->count - 1);
    *link_of(t, m->hash, m) = m->next;
    t->allocated -= footprint_of(m);
    /* Move the last member into the gap, and append the last bucket's chain to that of its parent. */
    member_slot *last = members_slot(t, t->count - 1);
    last->member->at = m->at;
    members_slot(t, m->at)->member = last->member;
    member *chain = last->chain;
    t->count--;
    if (t->count > 0) {
        member **end = &members_slot(t, parent_of(t->count))->chain;
        while (*end)
            end = &(*end)->next;
        *end = chain;
    }
    shrink(t);
    /* `shrink` frees whole segments. A table with only one segment halves it once it is less than a third full. */
    if (t->capacity <= MEMBER_SLOTS && t->count < t->capacity / 3) {
        t->capacity /= 2;
        t->segments[0] = ks_realloc(t->segments[0], t->capacity * sizeof **t->segments);
    }
}

/* Reverses members_remove: appends `m`, and then swaps it with the member that had filled its old index. */
void members_restore(members *t, member *m)
{
    uint32_t at = m->at;
    members_add(t, m);
    member *moved = members_at(t, at);
    moved->at = m->at;
    members_slot(t, moved->at)->member = moved;
    m->at = at;
    members_slot(t, at)->member = m;
}

static void undo_track(const undo_record *r)
{
    members *t = r->target;
    t->tracked = false;
    t->bytes = r->number;
}

void members_track(members *t)
{
    undo_add((undo_record){undo_track, t, NULL, t->bytes}, 0);
    t->tracked = true;
}

void members_replace(members *t, const member *old, member *m)
{
    members_slot(t, m->at)->member = m;
    *link_of(t, m->hash, old) = m;
    t->allocated += footprint_of(m) - footprint_of(old);
}

/* --- snapshots ---------------------------------------------------------------------------------------------------- */

static bool write_count(uint32_t count, fc_grow *out)
{
    char number[FC_VARINT32_MAX];
    char *end = fc_put_varint(number, count);
    return fc_grow_add(out, number, (size_t)(end - number));
}

bool members_write(const members *t, member_writer *write, const void *owner, fc_grow *out)
{
    bool written = write_count(t->count, out);
    for (uint32_t i = 0; i < t->count && written; i++)
        written = write(owner, members_at(t, i), out);
    return written;
}

/* The serialized old state of a member that changed during a snapshot. */
typedef struct saved_member {
    size_t n;
    char p[];
} saved_member;

struct members_view {
    uint32_t count; /* Member count when this snapshot of the table was started. */
    uint32_t at;    /* Index of the next member to write. */
    member_writer *write;
    const void *owner;
    /* Copies of the members that changed during the snapshot, taken before the change. The copy of the member that had
     * index i is segments[i / MEMBER_SLOTS][i % MEMBER_SLOTS]; NULL means that there is none. */
    saved_member **segments[];
};

/* Starts an incremental snapshot of the table. The segments for copies of changed members are allocated on demand. */
void members_view_begin(members *t, member_writer *write, const void *owner)
{
    size_t segments = t->count / MEMBER_SLOTS + 1;
    size_t size = sizeof *t->view + segments * sizeof *t->view->segments;
    t->view = ks_malloc(size);
    memset(t->view, 0, size);
    t->view->count = t->count;
    t->view->write = write;
    t->view->owner = owner;
}

/* Keeps a serialized copy of the member at index `at`, if a running snapshot has yet to write it and has no copy. */
void members_save_for_view(members *t, uint32_t at)
{
    members_view *view = t->view;
    if (view == NULL || at < view->at || at >= view->count)
        return;
    saved_member ***segment = &view->segments[at / MEMBER_SLOTS];
    if (*segment == NULL) {
        *segment = ks_malloc(MEMBER_SLOTS * sizeof **segment);
        memset(*segment, 0, MEMBER_SLOTS * sizeof **segment);
    }
    saved_member **slot = &(*segment)[at % MEMBER_SLOTS];
    if (*slot != NULL)
        return;
    fc_grow serialized;
    fc_grow_init(&serialized, SIZE_MAX);
    if (!view->write(view->owner, members_at(t, at), &serialized))
        fc_out_of_memory(0);
    saved_member *saved = ks_malloc(sizeof *saved + serialized.len);
    saved->n = serialized.len;
    memcpy(saved->p, serialized.p, serialized.len);
    *slot = saved;
    fc_grow_reset(&serialized, 0);
}

/* Writes the view's next member: its saved copy if it has changed, and otherwise the member itself. */
static bool write_next_member(members *t, fc_grow *out)
{
    members_view *view = t->view;
    saved_member **segment = view->segments[view->at / MEMBER_SLOTS];
    saved_member *saved = segment ? segment[view->at % MEMBER_SLOTS] : NULL;
    if (saved == NULL)
        return view->write(view->owner, members_at(t, view->at), out);
    if (!fc_grow_add(out, saved->p, saved->n))
        return false;
    free(saved);
    segment[view->at % MEMBER_SLOTS] = NULL;
    return true;
}

/* Writes the member count first, and then about `bytes` bytes of members per call. Returns 1 if more remain, 0 when
 * done, or -1 if `out` cannot grow. */
int members_view_write(members *t, size_t bytes, fc_grow *out)
{
    members_view *view = t->view;
    size_t begin = out->len;
    if (view->at == 0 && !write_count(view->count, out))
        return -1;
    do {
        if (!write_next_member(t, out))
            return -1;
        view->at++;
    } while (view->at < view->count && out->len - begin < bytes);
    return view->at < view->count;
}

/* Ends the incremental snapshot, and frees the copies of members that it has not written. */
void members_view_end(members *t)
{
    members_view *view = t->view;
    if (view == NULL)
        return;
    for (uint32_t i = 0; i <= view->count / MEMBER_SLOTS; i++) {
        for (uint32_t at = 0; view->segments[i] != NULL && at < MEMBER_SLOTS; at++)
            free(view->segments[i][at]);
        free(view->segments[i]);
    }
    free(view);
    t->view = NULL;
}

/* Frees up to `items` members, and finally the table. Returns false if members may remain or a snapshot still reads
 * it. */
bool members_free(members *t, uint32_t items)
{
    if (t->view)
        return false;
    while (t->count > 0) {
        t->count--;
        free(members_at(t, t->count));
        shrink(t);
        items--;
        if (items == 0)
            return false;
    }
    for (uint32_t i = 0; i < t->capacity; i += MEMBER_SLOTS)
        free(t->segments[i / MEMBER_SLOTS]);
    free(t->segments);
    free(t);
    return true;
}

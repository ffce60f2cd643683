#include "member_table.h"

#include <stdlib.h>
#include <string.h>

#include "fc/base/event.h"
#include "fc/base/varint.h"
#include "internal.h"
#include "undo.h"

/* n (not 0) without its highest bit: the bucket that bucket n was part of. */
static uint32_t parent_of(uint32_t n) { return n & ~(1u << (31 - __builtin_clz(n))); }

static uint32_t bucket_of(const members *t, uint32_t hash)
{
    uint32_t last = t->count - 1, mask = last ? UINT32_MAX >> __builtin_clz(last) : 0;
    uint32_t bucket = hash & mask;
    return bucket <= last ? bucket : bucket & (mask >> 1);
}

static uint32_t hash_of(const members *t, fc_slice name) { return (uint32_t)fc_hash(t->key, name.p, name.n); }

members *members_new(const fc_hash_key *key)
{
    members *t = take_memory(sizeof *t);
    *t = (members){.key = key};
    return t;
}

member *members_find(const members *t, fc_slice name)
{
    if (t->count == 0)
        return NULL;
    uint32_t hash = hash_of(t, name);
    member *m = members_slot(t, bucket_of(t, hash))->chain;
    while (m && !(m->hash == hash && m->n == name.n && memcmp((char *)m + m->name, name.p, name.n) == 0))
        m = m->next;
    return m;
}

/* Where the chain of a member's bucket points at it, or ends. */
static member **link_of(const members *t, uint32_t hash, const member *m)
{
    member **link = &members_slot(t, bucket_of(t, hash))->chain;
    while (*link && *link != m)
        link = &(*link)->next;
    return link;
}

static void grow(members *t)
{
    uint32_t pieces = (t->room + MEMBER_SLOTS - 1) / MEMBER_SLOTS;
    if (t->room < MEMBER_SLOTS) {
        if (t->room == 0)
            t->pieces = take_memory(sizeof *t->pieces), t->pieces[0] = NULL;
        t->room = t->room ? 2 * t->room : 1; /* one long value is enough to make a hash a table */
        t->pieces[0] = resize_memory(t->pieces[0], t->room * sizeof **t->pieces);
        return;
    }
    if ((pieces & (pieces - 1)) == 0)
        t->pieces = resize_memory(t->pieces, 2 * (size_t)pieces * sizeof *t->pieces);
    t->pieces[pieces] = take_memory(MEMBER_SLOTS * sizeof **t->pieces);
    t->room += MEMBER_SLOTS;
}

/* A piece is kept in reserve, so that a member that comes and goes does not take and give one each time. */
static void shrink(members *t)
{
    if (t->room > MEMBER_SLOTS && t->room - t->count >= 2 * MEMBER_SLOTS) {
        t->room -= MEMBER_SLOTS;
        free(t->pieces[t->room / MEMBER_SLOTS]);
    }
}

void members_add(members *t, member *m)
{
    if (t->count == t->room)
        grow(t);
    m->hash = hash_of(t, member_name(m));
    m->at = t->count++;
    member_slot *slot = members_slot(t, m->at);
    *slot = (member_slot){.member = m};
    if (m->at > 0) {
        member **from = &members_slot(t, parent_of(m->at))->chain, **to = &slot->chain;
        while (*from) {
            member *other = *from;
            if (bucket_of(t, other->hash) == m->at) {
                *from = other->next;
                *to = other;
                to = &other->next;
            } else {
                from = &other->next;
            }
        }
        *to = NULL;
    }
    member **chain = &members_slot(t, bucket_of(t, m->hash))->chain;
    m->next = *chain;
    *chain = m;
}

void members_remove(members *t, member *m)
{
    members_keep(t, m->at);
    members_keep(t, t->count - 1);
    *link_of(t, m->hash, m) = m->next;
    member_slot *last = members_slot(t, t->count - 1);
    last->member->at = m->at;
    members_slot(t, m->at)->member = last->member;
    member *chain = last->chain;
    if (--t->count > 0) {
        member **end = &members_slot(t, parent_of(t->count))->chain;
        while (*end)
            end = &(*end)->next;
        *end = chain;
    }
    shrink(t);
}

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
}

/* --- copies */

static bool write_count(uint32_t count, fc_grow *out)
{
    char number[FC_VARINT32_MAX];
    return fc_grow_add(out, number, (size_t)(fc_put_varint(number, count) - number));
}

bool members_write(const members *t, member_writer *write, fc_grow *out)
{
    bool written = write_count(t->count, out);
    for (uint32_t i = 0; i < t->count && written; i++)
        written = write(members_at(t, i), out);
    return written;
}

/* A member as it was, when it has changed since. */
typedef struct kept {
    size_t n;
    char p[];
} kept;

struct members_picture {
    uint32_t count; /* of members at that moment */
    uint32_t at;    /* those before it are written */
    member_writer *write;
    kept **pieces[]; /* by place at that moment, as the table's own pieces; NULL: nothing there has changed */
};

void members_picture_begin(members *t, member_writer *write)
{
    size_t n = sizeof *t->picture + (t->count / MEMBER_SLOTS + 1) * sizeof *t->picture->pieces;
    t->picture = memset(take_memory(n), 0, n);
    t->picture->count = t->count;
    t->picture->write = write;
}

void members_keep(members *t, uint32_t at)
{
    members_picture *p = t->picture;
    if (p == NULL || at < p->at || at >= p->count)
        return;
    kept ***piece = &p->pieces[at / MEMBER_SLOTS];
    if (*piece == NULL) {
        *piece = take_memory(MEMBER_SLOTS * sizeof **piece);
        memset(*piece, 0, MEMBER_SLOTS * sizeof **piece);
    }
    kept **k = &(*piece)[at % MEMBER_SLOTS];
    if (*k != NULL)
        return;
    fc_grow text;
    fc_grow_init(&text, SIZE_MAX);
    if (!p->write(members_at(t, at), &text))
        fc_out_of_memory(0);
    *k = take_memory(sizeof **k + text.len);
    (*k)->n = text.len;
    memcpy((*k)->p, text.p, text.len);
    fc_grow_reset(&text, 0);
}

int members_picture_write(members *t, size_t bytes, fc_grow *out)
{
    members_picture *p = t->picture;
    size_t begin = out->len;
    if (p->at == 0 && !write_count(p->count, out))
        return -1;
    do {
        kept **piece = p->pieces[p->at / MEMBER_SLOTS], *k = piece ? piece[p->at % MEMBER_SLOTS] : NULL;
        if (!(k ? fc_grow_add(out, k->p, k->n) : p->write(members_at(t, p->at), out)))
            return -1;
        if (k) {
            free(k);
            piece[p->at % MEMBER_SLOTS] = NULL;
        }
    } while (++p->at < p->count && out->len - begin < bytes);
    return p->at < p->count;
}

void members_picture_end(members *t)
{
    members_picture *p = t->picture;
    for (uint32_t i = 0; p && i <= p->count / MEMBER_SLOTS; i++) {
        for (uint32_t at = 0; p->pieces[i] && at < MEMBER_SLOTS; at++)
            free(p->pieces[i][at]);
        free(p->pieces[i]);
    }
    free(p);
    t->picture = NULL;
}

bool members_free(members *t, uint32_t items)
{
    if (t->picture)
        return false;
    while (t->count > 0) {
        free(members_at(t, --t->count));
        shrink(t);
        if (--items == 0)
            return false;
    }
    for (uint32_t i = 0; i < t->room; i += MEMBER_SLOTS)
        free(t->pieces[i / MEMBER_SLOTS]);
    free(t->pieces);
    free(t);
    return true;
}

/* Names, and who stands under each: a chained hash table whose entries go with their last member. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "internal.h"

#define ROOM_FIRST 16u

static place **slot_of(const roster *r, uint64_t hash) { return &r->slots[hash & (r->room - 1)]; }

static place *find(const roster *r, uint64_t hash, fc_slice name)
{
    if (!r->count)
        return NULL;
    for (place *p = *slot_of(r, hash); p; p = p->next)
        if (p->hash == hash && p->n == name.n && !memcmp(p->name, name.p, name.n))
            return p;
    return NULL;
}

place *roster_find(const server *s, roster_kind kind, fc_slice name)
{
    const roster *r = &s->rosters[kind];
    return r->count ? find(r, fc_hash(&s->hash_key, name.p, name.n), name) : NULL;
}

static bool widen(roster *r)
{
    uint32_t room = r->room ? r->room * 2 : ROOM_FIRST;
    roster wider = {.slots = calloc(room, sizeof(place *)), .room = room, .count = r->count};
    if (!wider.slots)
        return false;
    for (uint32_t i = 0; i < r->room; i++)
        for (place *p = r->slots[i], *next; p; p = next) {
            next = p->next;
            place **slot = slot_of(&wider, p->hash);
            p->next = *slot;
            *slot = p;
        }
    free(r->slots);
    *r = wider;
    return true;
}

static place *add(roster *r, uint64_t hash, fc_slice name)
{
    if (r->count == r->room && !widen(r) && !r->room)
        return NULL; /* a table that stays narrow is slow and right */
    place *p = malloc(sizeof *p + name.n);
    if (!p)
        return NULL;
    place **slot = slot_of(r, hash);
    *p = (place){.next = *slot, .hash = hash, .n = (uint32_t)name.n};
    if (name.n)
        memcpy(p->name, name.p, name.n);
    *slot = p;
    r->count++;
    return p;
}

static void drop(roster *r, place *p)
{
    place **at = slot_of(r, p->hash);
    while (*at != p)
        at = &(*at)->next;
    *at = p->next;
    free(p);
    if (--r->count == 0)
        roster_free(r);
}

/* Whichever list is shorter: neither a client of many channels nor a channel of many clients costs others their time.
 */
static member *member_of(const client *c, roster_kind kind, const place *p)
{
    if (p->count < c->joined[kind].count) {
        for (member *m = p->first; m; m = m->next)
            if (m->who == c)
                return m;
    } else {
        for (member *m = c->joined[kind].first; m; m = m->sibling)
            if (m->at == p)
                return m;
    }
    return NULL;
}

int roster_join(client *c, roster_kind kind, fc_slice name)
{
    roster *r = &c->s->rosters[kind];
    uint64_t hash = fc_hash(&c->s->hash_key, name.p, name.n);
    place *p = find(r, hash, name);
    if (p && member_of(c, kind, p))
        return 0;
    member *m = malloc(sizeof *m);
    if (m && !p)
        p = add(r, hash, name);
    if (!m || !p) {
        free(m);
        return -ENOMEM;
    }
    joined *mine = &c->joined[kind];
    *m = (member){.who = c, .at = p, .prev = p->last, .sibling = mine->first};
    if (p->last)
        p->last->next = m;
    else
        p->first = m;
    p->last = m;
    p->count++;
    if (mine->first)
        mine->first->brother = m;
    mine->first = m;
    mine->count++;
    return 1;
}

static void leave(client *c, roster_kind kind, member *m)
{
    place *p = m->at;
    joined *mine = &c->joined[kind];
    *(m->prev ? &m->prev->next : &p->first) = m->next;
    *(m->next ? &m->next->prev : &p->last) = m->prev;
    *(m->brother ? &m->brother->sibling : &mine->first) = m->sibling;
    if (m->sibling)
        m->sibling->brother = m->brother;
    mine->count--;
    free(m);
    if (--p->count == 0)
        drop(&c->s->rosters[kind], p);
}

bool roster_leave(client *c, roster_kind kind, fc_slice name)
{
    place *p = roster_find(c->s, kind, name);
    member *m = p ? member_of(c, kind, p) : NULL;
    if (m)
        leave(c, kind, m);
    return m != NULL;
}

void roster_leave_all(client *c, roster_kind kind)
{
    while (c->joined[kind].first)
        leave(c, kind, c->joined[kind].first);
}

void roster_free(roster *r)
{
    free(r->slots);
    *r = (roster){0};
}

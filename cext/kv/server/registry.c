/* A chained hash table from names to lists of clients. An entry is removed together with its last client. */
#include <errno.h>
#include <stdlib.h>

#include "fc/base/slice.h"
#include "server.h"

#define INITIAL_CAPACITY 16u

static registry_entry **slot_of(const registry *r, uint64_t hash) { return &r->slots[hash & (r->capacity - 1)]; }

static registry_entry *find(const registry *r, uint64_t hash, fc_slice name)
{
    if (!r->count)
        return NULL;
    for (registry_entry *p = *slot_of(r, hash); p; p = p->next)
        if (p->hash == hash && fc_slice_equal(registry_entry_name(p), name))
            return p;
    return NULL;
}

registry_entry *kvs_registry_find(const server *s, registry_kind kind, fc_slice name)
{
    const registry *r = &s->registries[kind];
    return r->count ? find(r, fc_hash(&s->hash_key, name.p, name.n), name) : NULL;
}

static bool grow(registry *r)
{
    uint32_t capacity = r->capacity ? r->capacity * 2 : INITIAL_CAPACITY;
    registry grown = {.slots = calloc(capacity, sizeof(registry_entry *)), .capacity = capacity, .count = r->count};
    if (!grown.slots)
        return false;
    for (uint32_t i = 0; i < r->capacity; i++)
        for (registry_entry *p = r->slots[i], *next; p; p = next) {
            next = p->next;
            registry_entry **slot = slot_of(&grown, p->hash);
            p->next = *slot;
            *slot = p;
        }
    free(r->slots);
    *r = grown;
    return true;
}

static registry_entry *add(registry *r, uint64_t hash, fc_slice name)
{
    if (r->count == r->capacity && !grow(r) && !r->capacity)
        return NULL; /* A failed resize is an error only if there is no table yet; an overfull table still works. */
    registry_entry *p = malloc(sizeof *p + name.n);
    if (!p)
        return NULL;
    registry_entry **slot = slot_of(r, hash);
    *p = (registry_entry){.next = *slot, .hash = hash, .n = (uint32_t)name.n};
    fc_slice_write(p->name, name);
    *slot = p;
    r->count++;
    return p;
}

static void drop(registry *r, registry_entry *p)
{
    registry_entry **at = slot_of(r, p->hash);
    while (*at != p)
        at = &(*at)->next;
    *at = p->next;
    free(p);
    if (--r->count == 0) {
        free(r->slots);
        *r = (registry){0};
    }
}

/* Returns the client's registration for channel or key `p`, or NULL. For speed, it searches either the client's
 * registrations or the clients of `p`, whichever list is shorter. */
static membership *find_membership(const client *c, registry_kind kind, const registry_entry *p)
{
    if (p->count < c->memberships[kind].count) {
        for (membership *m = p->first; m; m = m->next)
            if (m->client == c)
                return m;
    } else {
        for (membership *m = c->memberships[kind].first; m; m = m->client_next)
            if (m->entry == p)
                return m;
    }
    return NULL;
}

int kvs_registry_add(client *c, registry_kind kind, fc_slice name)
{
    registry *r = &c->s->registries[kind];
    uint64_t hash = fc_hash(&c->s->hash_key, name.p, name.n);
    registry_entry *p = find(r, hash, name);
    if (p && find_membership(c, kind, p))
        return 0;
    membership *m = malloc(sizeof *m);
    if (m && !p)
        p = add(r, hash, name);
    if (!m || !p) {
        free(m);
        return -ENOMEM;
    }
    membership_list *list = &c->memberships[kind];
    *m = (membership){.client = c, .entry = p, .prev = p->last, .client_next = list->first};
    *(p->last ? &p->last->next : &p->first) = m;
    p->last = m;
    p->count++;
    if (list->first)
        list->first->client_prev = m;
    list->first = m;
    list->count++;
    return 1;
}

static void remove_membership(client *c, registry_kind kind, membership *m)
{
    registry_entry *p = m->entry;
    membership_list *list = &c->memberships[kind];
    *(m->prev ? &m->prev->next : &p->first) = m->next;
    *(m->next ? &m->next->prev : &p->last) = m->prev;
    *(m->client_prev ? &m->client_prev->client_next : &list->first) = m->client_next;
    if (m->client_next)
        m->client_next->client_prev = m->client_prev;
    list->count--;
    free(m);
    if (--p->count == 0)
        drop(&c->s->registries[kind], p);
}

void kvs_registry_remove(client *c, registry_kind kind, fc_slice name)
{
    registry_entry *p = kvs_registry_find(c->s, kind, name);
    membership *m = p ? find_membership(c, kind, p) : NULL;
    if (m)
        remove_membership(c, kind, m);
}

void kvs_registry_remove_all(client *c, registry_kind kind)
{
    while (c->memberships[kind].first)
        remove_membership(c, kind, c->memberships[kind].first);
}

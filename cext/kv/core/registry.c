/* A chained hash table from names to lists of clients. An entry is removed together with its last client. */
#include <errno.h>
#include <stdlib.h>

#include "client_output.h"
#include "clock.h"
#include "fc/base/slice.h"
#include "registry.h"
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
    registry grown = {.slots = calloc(capacity, sizeof(registry_entry *)),
                      .capacity = capacity,
                      .count = r->count,
                      .bytes = r->bytes};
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
    r->bytes += name.n;
    return p;
}

static void drop(registry *r, registry_entry *p)
{
    registry_entry **at = slot_of(r, p->hash);
    while (*at != p)
        at = &(*at)->next;
    *at = p->next;
    r->bytes -= p->n;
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
    if (c->s->topology->share_registry_entry) {
        m->since_us = kvs_clock_us(c->s);
        if (kind != BLOCKING_KEYS || p->first == m)
            c->s->topology->share_registry_entry(c->s, kind, p);
    }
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
    p->count--;
    if (c->s->topology->share_registry_entry && (kind != BLOCKING_KEYS || !m->prev))
        c->s->topology->share_registry_entry(c->s, kind, p);
    free(m);
    if (!p->count && !p->remote)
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

void kvs_registry_push(server *s, registry_kind kind, fc_slice name, fc_slice data)
{
    const registry_entry *entry = kvs_registry_find(s, kind, name);
    if (!entry)
        return;
    for (const membership *m = entry->first; m; m = m->next)
        kvs_client_push(m->client, data.p, data.n);
}

/* --- clients of other nodes --------------------------------------------------------------------------------------- */

void kvs_registry_drop_remote(server *s, registry_kind kind, registry_entry *p, uint64_t node)
{
    for (remote_clients **at = &p->remote, *r; (r = *at);)
        if (!node || r->node == node) {
            *at = r->next;
            free(r);
        } else {
            at = &r->next;
        }
    if (!p->count && !p->remote)
        drop(&s->registries[kind], p);
}

bool kvs_registry_set_remote(server *s, registry_kind kind, fc_slice name, uint64_t node, uint64_t value)
{
    registry_entry *p = kvs_registry_find(s, kind, name);
    if (p)
        kvs_registry_drop_remote(s, kind, p, node);
    if (!value)
        return true;
    remote_clients *r = malloc(sizeof *r);
    p = kvs_registry_find(s, kind, name);
    if (!r || (!p && !(p = add(&s->registries[kind], fc_hash(&s->hash_key, name.p, name.n), name)))) {
        free(r);
        return false;
    }
    *r = (remote_clients){.next = p->remote, .node = node, .value = value};
    p->remote = r;
    return true;
}

void kvs_registry_drop_node(server *s, uint64_t node)
{
    for (registry_kind kind = 0; kind <= BLOCKING_KEYS; kind++)
        for (uint32_t i = 0; i < s->registries[kind].capacity; i++)
            for (registry_entry *p = s->registries[kind].slots[i], *next; p; p = next) {
                next = p->next;
                kvs_registry_drop_remote(s, kind, p, node);
            }
}

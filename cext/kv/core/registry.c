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
    for (registry_entry *entry = *slot_of(r, hash); entry; entry = entry->next)
        if (entry->hash == hash && fc_slice_equal(registry_entry_name(entry), name))
            return entry;
    return NULL;
}

registry_entry *kvs_registry_find(const server *s, registry_kind kind, fc_slice name)
{
    const registry *r = &s->registries[kind];
    return r->count ? find(r, fc_hash(&s->hash_key, name.p, name.n), name) : NULL;
}

/* Doubles the number of hash buckets. Returns false if memory is exhausted. */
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
        for (registry_entry *entry = r->slots[i], *next; entry; entry = next) {
            next = entry->next;
            registry_entry **slot = slot_of(&grown, entry->hash);
            entry->next = *slot;
            *slot = entry;
        }
    free(r->slots);
    *r = grown;
    return true;
}

static registry_entry *add(registry *r, uint64_t hash, fc_slice name)
{
    if (r->count == r->capacity && !grow(r) && !r->capacity)
        return NULL; /* A failed resize is an error only if there is no table yet; an overfull table still works. */
    registry_entry *entry = malloc(sizeof *entry + name.n);
    if (!entry)
        return NULL;
    registry_entry **slot = slot_of(r, hash);
    *entry = (registry_entry){.next = *slot, .hash = hash, .n = (uint32_t)name.n};
    fc_slice_write(entry->name, name);
    *slot = entry;
    r->count++;
    r->bytes += name.n;
    return entry;
}

/* Unlinks and frees an entry. The table itself is freed with its last entry. */
static void drop(registry *r, registry_entry *entry)
{
    registry_entry **at = slot_of(r, entry->hash);
    while (*at != entry)
        at = &(*at)->next;
    *at = entry->next;
    r->bytes -= entry->n;
    free(entry);
    if (--r->count == 0) {
        free(r->slots);
        *r = (registry){0};
    }
}

/* Returns the client's registration for channel or key `entry`, or NULL. For speed, it searches either the client's
 * registrations or the clients of `entry`, whichever list is shorter. */
static membership *find_membership(const client *c, registry_kind kind, const registry_entry *entry)
{
    if (entry->count < c->memberships[kind].count) {
        for (membership *m = entry->first; m; m = m->next)
            if (m->client == c)
                return m;
    } else {
        for (membership *m = c->memberships[kind].first; m; m = m->client_next)
            if (m->entry == entry)
                return m;
    }
    return NULL;
}

/* Registers the client under `name`, as the last in order of arrival. Returns 1, 0 if it was already registered, or
 * -ENOMEM. */
int kvs_registry_add(client *c, registry_kind kind, fc_slice name)
{
    registry *r = &c->s->registries[kind];
    uint64_t hash = fc_hash(&c->s->hash_key, name.p, name.n);
    registry_entry *entry = find(r, hash, name);
    if (entry && find_membership(c, kind, entry))
        return 0;
    membership *m = malloc(sizeof *m);
    if (m && !entry)
        entry = add(r, hash, name);
    if (!m || !entry) {
        free(m);
        return -ENOMEM;
    }
    membership_list *list = &c->memberships[kind];
    *m = (membership){.client = c, .entry = entry, .prev = entry->last, .client_next = list->first};
    if (entry->last)
        entry->last->next = m;
    else
        entry->first = m;
    entry->last = m;
    entry->count++;
    if (list->first)
        list->first->client_prev = m;
    list->first = m;
    list->count++;
    if (c->s->topology->share_registry_entry) {
        m->since_us = kvs_clock_us(c->s);
        /* Other nodes know only the first client that waits for a key, so the arrival of a later one is not shared. */
        if (kind != BLOCKING_KEYS || entry->first == m)
            c->s->topology->share_registry_entry(c->s, kind, entry);
    }
    return 1;
}

static void unlink_from_entry(membership *m)
{
    registry_entry *entry = m->entry;
    if (m->prev)
        m->prev->next = m->next;
    else
        entry->first = m->next;
    if (m->next)
        m->next->prev = m->prev;
    else
        entry->last = m->prev;
    entry->count--;
}

static void unlink_from_client(membership_list *list, membership *m)
{
    if (m->client_prev)
        m->client_prev->client_next = m->client_next;
    else
        list->first = m->client_next;
    if (m->client_next)
        m->client_next->client_prev = m->client_prev;
    list->count--;
}

/* Ends one registration of a client, and frees the entry if no client of any node is left in it. */
static void remove_membership(client *c, registry_kind kind, membership *m)
{
    registry_entry *entry = m->entry;
    membership_list *list = &c->memberships[kind];
    unlink_from_entry(m);
    unlink_from_client(list, m);
    /* Other nodes know only the first client that waits for a key, so the departure of a later one is not shared. */
    bool affects_other_nodes = kind != BLOCKING_KEYS || !m->prev;
    if (c->s->topology->share_registry_entry && affects_other_nodes)
        c->s->topology->share_registry_entry(c->s, kind, entry);
    free(m);
    if (!entry->count && !entry->remote)
        drop(&c->s->registries[kind], entry);
}

void kvs_registry_remove(client *c, registry_kind kind, fc_slice name)
{
    registry_entry *entry = kvs_registry_find(c->s, kind, name);
    membership *m = entry ? find_membership(c, kind, entry) : NULL;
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

void kvs_registry_drop_remote(server *s, registry_kind kind, registry_entry *entry, uint64_t node)
{
    remote_clients **link = &entry->remote;
    while (*link) {
        remote_clients *remote = *link;
        if (!node || remote->node == node) {
            *link = remote->next;
            free(remote);
        } else {
            link = &remote->next;
        }
    }
    if (!entry->count && !entry->remote)
        drop(&s->registries[kind], entry);
}

/* Replaces what is known of the clients that `node` has under `name`; a `value` of 0 means that it has none. Returns
 * false if memory is exhausted. */
bool kvs_registry_set_remote(server *s, registry_kind kind, fc_slice name, uint64_t node, uint64_t value)
{
    registry_entry *entry = kvs_registry_find(s, kind, name);
    if (entry)
        kvs_registry_drop_remote(s, kind, entry, node);
    if (!value)
        return true;
    remote_clients *remote = malloc(sizeof *remote);
    if (!remote)
        return false;
    entry = kvs_registry_find(s, kind, name); /* Dropping the old record may have freed the entry. */
    if (!entry)
        entry = add(&s->registries[kind], fc_hash(&s->hash_key, name.p, name.n), name);
    if (!entry) {
        free(remote);
        return false;
    }
    *remote = (remote_clients){.next = entry->remote, .node = node, .value = value};
    entry->remote = remote;
    return true;
}

/* Forgets the clients of `node`, or of all other nodes if it is 0. Only the kinds up to BLOCKING_KEYS are shared. */
void kvs_registry_drop_node(server *s, uint64_t node)
{
    for (registry_kind kind = 0; kind <= BLOCKING_KEYS; kind++)
        for (uint32_t i = 0; i < s->registries[kind].capacity; i++)
            for (registry_entry *entry = s->registries[kind].slots[i], *next; entry; entry = next) {
                next = entry->next;
                kvs_registry_drop_remote(s, kind, entry, node);
            }
}

/* roster.h - names and who stands under each: subscribers of channels, clients that wait for keys. */
#ifndef FC_KV_SERVER_REGISTRY_H
#define FC_KV_SERVER_REGISTRY_H

#include "fc/base/base.h"

typedef struct fc_kvserver server;
typedef struct client client;
typedef struct place place;

typedef struct member { /* a client under a name */
    client *who;
    place *at;
    struct member *next, *prev;       /* under the name, in the order they came */
    struct member *sibling, *brother; /* of the client: the next and the one before */
} member;

struct place {
    place *next;
    uint64_t hash;
    member *first, *last;
    uint32_t count;
    uint32_t n;
    char name[];
};

typedef struct roster {
    place **slots; /* a power of two of them; NULL: it is empty */
    uint32_t room, count;
} roster;

typedef struct joined { /* of one client */
    member *first;
    uint32_t count;
} joined;

typedef enum roster_kind { CHANNELS, PATTERNS, SHARD_CHANNELS, WAITED_KEYS, ROSTERS } roster_kind;

place *roster_find(const server *s, roster_kind kind, fc_slice name);
/* 1; 0: it was there already; -ENOMEM. */
int roster_join(client *c, roster_kind kind, fc_slice name);
bool roster_leave(client *c, roster_kind kind, fc_slice name);
void roster_leave_all(client *c, roster_kind kind);
void roster_free(roster *r);
static inline fc_slice place_name(const place *p) { return (fc_slice){p->name, p->n}; }

#endif

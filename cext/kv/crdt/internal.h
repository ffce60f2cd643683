/* internal.h - what the kinds of fc/kv/crdt.h share. A state is a byte for its kind and what the kind defines, in one
 * possible form only: numbers as short as they can be, everything in its order. */
#ifndef FC_KV_CRDT_INTERNAL_H
#define FC_KV_CRDT_INTERNAL_H

#include "fc/kv/crdt.h"

/* Readers move `s` on. False: the bytes end before, or are longer than they need be. */
bool get_number(fc_slice *s, uint64_t *v);
bool get_bytes(fc_slice *s, uint64_t n, fc_slice *bytes);
/* False: no room. Callers set out->len back to where it was. */
bool put_kind(fc_grow *out, fc_crdt_kind kind);
bool put_number(fc_grow *out, uint64_t v);
/* Negative: before. As memcmp, and a prefix comes first. */
int compare_bytes(fc_slice a, fc_slice b);

/* One kind's part of fc_crdt_merge and its kin. States come without the kind's byte. */
typedef struct crdt_ops {
    int (*check)(fc_slice body, uint64_t latest);
    /* Writes the body. At most one side is empty: it has no state. False: no room. */
    bool (*merge)(fc_slice a, uint64_t a_horizon, fc_slice b, uint64_t b_horizon, fc_grow *out);
    uint64_t (*over)(fc_slice body);   /* from this time on there is no value; 0: a tombstone, UINT64_MAX: never */
    uint64_t (*latest)(fc_slice body); /* of all changes */
    bool (*delete)(fc_slice body, fc_stamp stamp, fc_grow *delta);
} crdt_ops;

extern const crdt_ops register_ops, members_ops, counter_ops;

/* Without the kind's byte; of no state, empty. */
static inline fc_slice body_of(fc_slice state)
{
    return state.n ? (fc_slice){state.p + 1, state.n - 1} : (fc_slice){0};
}

/* --- context.c: which changes a state knows, whether or not their effect is still there. Of each actor times
 * later than `from`, up to `to`: a whole state knows all up to some time, a delta only those it is about. As bytes:
 * actor, from, to - from, in order and with gaps between them, and 0 behind the last. */

typedef struct known {
    uint64_t actor, from, to;
} known;

typedef struct context {
    fc_grow all; /* of struct known */
    int error;   /* FC_CRDT_ENOMEM; or FC_CRDT_EFORMAT, of what was read */
} context;

void context_begin(context *c);
void context_end(context *c);
void context_add(context *c, known k);
/* Adds the one at the front of `s`, which moves behind it; of no bytes, none. */
void context_read(context *c, fc_slice *s);
/* After additions in any order, and before anything below. */
void context_settle(context *c);
bool context_knows(const context *c, fc_stamp dot);
/* The latest change known: of the actor, or of all. 0: none. */
uint64_t context_latest_of(const context *c, uint64_t actor);
uint64_t context_latest(const context *c);
bool context_write(const context *c, fc_grow *out);

#endif

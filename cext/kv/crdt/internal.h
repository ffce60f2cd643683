/* Helpers shared by the CRDT kinds. A state is one kind byte followed by a body. The encoding is canonical: varints are
 * minimal and all lists are sorted. */
#pragma once

#include "fc/base/slice.h"
#include "fc/kv/crdt.h"

/* Decode a value and advance `s`. Return false if the input is truncated or a varint is not minimal. */
bool crdt_get_varint(fc_slice *s, uint64_t *v);
bool crdt_get_bytes(fc_slice *s, uint64_t n, fc_slice *bytes);
/* Append the CRDT's type byte or a varint to `out`. Return false if it does not fit; the caller must then discard any
 * partial output by restoring out->len. */
bool crdt_put_kind(fc_grow *out, fc_crdt_kind kind);
bool crdt_put_varint(fc_grow *out, uint64_t v);

/* Operations of one CRDT kind. They receive states without the leading kind byte. */
typedef struct crdt_ops {
    int (*check)(fc_slice body, uint64_t latest);
    /* Merge the states `a` and `b`, of which at most one is empty, into `out`. Each horizon is the timestamp up to
     * which that state's replica has seen all updates. Returns false if the result does not fit. */
    bool (*merge)(fc_slice a, uint64_t a_horizon, fc_slice b, uint64_t b_horizon, fc_grow *out);
    uint64_t (*expires_at)(fc_slice body); /* Expiry timestamp: 0 for a tombstone, UINT64_MAX for none. */
    uint64_t (*latest)(fc_slice body);     /* Timestamp of the latest update. */
    bool (*delete)(fc_slice body, fc_stamp stamp, fc_grow *delta);
} crdt_ops;

extern const crdt_ops crdt_register_ops, crdt_members_ops, crdt_counter_ops;

/* Write the actor 0, which ends a list of dots or of ranges. */
#define crdt_put_end(out) crdt_put_varint(out, 0)

/* Return the state without its kind byte. An empty state has an empty body. */
static inline fc_slice body_of(fc_slice state)
{
    return state.n ? (fc_slice){state.p + 1, state.n - 1} : (fc_slice){0};
}

/* A causal context (context.c) is the set of updates that a state has observed, including overwritten ones. It consists
 * of timestamp ranges (from, to] per actor. A delta's context covers only the updates that it affects.
 * Encoding: sorted, non-adjacent triples (actor, from, to - from), terminated by 0. */

typedef struct dot_range {
    uint64_t actor, from, to;
} dot_range;

typedef struct context {
    fc_grow all; /* Array of dot_range. */
    int error;   /* 0, FC_CRDT_ENOMEM, or FC_CRDT_EFORMAT after malformed input. */
} context;

context crdt_context_empty(void);
void crdt_context_free(context *c);
void crdt_context_add(context *c, dot_range range);
/* Decode a causal context from the start of `s` and advance `s`. Empty input gives an empty context. */
context crdt_context_read(fc_slice *s);
/* Sort and coalesce the ranges. Call it after adding ranges and before querying or encoding the context. */
void crdt_context_normalize(context *c);
bool crdt_context_contains(const context *c, fc_stamp dot);
/* Return the actor's latest timestamp in the context, or 0 if there is none. */
uint64_t crdt_context_latest_of(const context *c, uint64_t actor);
uint64_t crdt_context_latest(const context *c);
bool crdt_context_write(const context *c, fc_grow *out);

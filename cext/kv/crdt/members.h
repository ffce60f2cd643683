/* Representation shared by sets and siblings: a causal context, and members tagged with the dots (actor, time) of the
 * updates that added them. In a merge, a dot that only one side has is dropped if the other side's context covers it,
 * and kept otherwise. A sibling write adds one member and removes those that the writer has read.
 *
 * Encoding: the context, then for each member in order: length, bytes, sorted dots, 0. */
#ifndef FC_KV_CRDT_MEMBERS_H
#define FC_KV_CRDT_MEMBERS_H

#include "internal.h"

typedef struct member {
    fc_slice text;
    /* Starts at the member's zero-terminated list of dots (IDs of the updates that added it), and extends to the end of
     * the encoded state. Empty if the member is absent. */
    fc_slice dots;
} member;

/* Decode the next item and advance `s`. Return false at the end or on malformed input; a malformed dot clears `s`. */
bool crdt_next_dot(fc_slice *s, fc_stamp *dot);
bool crdt_next_member(fc_slice *s, member *m);
bool crdt_put_text(fc_grow *out, fc_slice text);
bool crdt_put_dot(fc_grow *out, fc_stamp dot);
/* Return the encoded causal context at the start of `body`, and advance `body` past it. */
fc_slice crdt_split_context(fc_slice *body);
/* Add to the causal context `seen` the time range from the writer's previous update in the state `body` up to its new
 * update `stamp`. The writer's ranges are then adjacent, and merge into one. */
void crdt_add_own_range(context *seen, fc_slice body, fc_stamp stamp);

#endif

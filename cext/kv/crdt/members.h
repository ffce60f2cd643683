/* Representation shared by sets and siblings: a causal context, and members tagged with the dots (actor, time) of the
 * updates that added them. In a merge, a dot that only one side has is dropped if the other side's context covers it,
 * and kept otherwise. A sibling write adds one member and removes those that the writer has read.
 *
 * Encoding: the context, then for each member in order: length, bytes, sorted dots, 0. */
#pragma once

#include "internal.h"

typedef struct member {
    fc_slice text;
    /* The IDs (dots) of the updates that added the member, as a zero-terminated list. The slice continues past the
     * terminator to the end of the encoded state. Empty if the member is absent. */
    fc_slice dots;
} member;

/* Decode the next dot (update ID) or member and advance `s`. Return false at the end of the list or on malformed input.
 * After a malformed dot, `s` is empty. */
bool crdt_next_dot(fc_slice *s, fc_stamp *dot);
bool crdt_next_member(fc_slice *s, member *m);
bool crdt_put_text(fc_grow *out, fc_slice text);
bool crdt_put_dot(fc_grow *out, fc_stamp dot);
/* Return the encoded causal context at the start of `body`, and advance `body` past it. */
fc_slice crdt_split_context(fc_slice *body);
/* Record the new update `stamp` in the causal context `seen`. The recorded time range starts at the same writer's
 * previous update in the state `body`. This leaves no gaps between a writer's ranges, so they can be stored as one. */
void crdt_add_own_range(context *seen, fc_slice body, fc_stamp stamp);

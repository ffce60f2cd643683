/* members.h - siblings and sets are one thing: members, each with the stamps (dots) of the changes that put it there,
 * and the context of all changes known. What only one side has was removed if the other knows its dot, and is new to
 * the other if not. A sibling is a member whose writer removes what he has seen.
 *
 * As bytes: the context, then for each member, in order: length, text, its dots in order (actor, time), and 0. */
#ifndef FC_KV_CRDT_MEMBERS_H
#define FC_KV_CRDT_MEMBERS_H

#include "internal.h"

typedef struct member {
    fc_slice text;
    fc_slice dots; /* and what follows them; empty: not there */
} member;

/* The readers move `s` on. False: that was the last; or it is malformed, and `s` no longer there. */
bool next_dot(fc_slice *s, fc_stamp *dot);
bool next_member(fc_slice *s, member *m);
bool put_text(fc_grow *out, fc_slice text);
bool put_dot(fc_grow *out, fc_stamp dot);
/* Cuts the context off the front of a body. */
fc_slice take_context(fc_slice *body);
/* Adds the actor's times up to the stamp's: with those he gave before they leave no gap. */
void add_own(context *seen, fc_slice body, fc_stamp stamp);

#endif

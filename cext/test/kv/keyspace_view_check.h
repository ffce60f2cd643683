/* Checks that a view, written incrementally while its collection changes, equals the collection's state at its
 * start. */
#pragma once

#include "kv/keyspace/internal.h"
#include "test/support/check.h"

typedef struct view_check {
    fc_grow wanted, got;
    bool on;
} view_check;

static inline void view_begin(view_check *p, const collection_ops *ops, void *value)
{
    *p = (view_check){.on = true};
    fc_grow_init(&p->wanted, SIZE_MAX);
    fc_grow_init(&p->got, SIZE_MAX);
    CHECK(ops->write(value, &p->wanted) == 0);
    ops->view_begin(value);
    CHECK(!ops->free(value, 1)); /* An active view prevents freeing. */
}

/* Writes about `bytes` more of the view, and verifies it once it is complete. */
static inline void view_advance(view_check *p, const collection_ops *ops, void *value, size_t bytes)
{
    if (!p->on || (p->on = ops->view_write(value, bytes, &p->got) == 1))
        return;
    ops->view_end(value);
    CHECK(p->got.len == p->wanted.len && memcmp(p->got.p, p->wanted.p, p->got.len) == 0);
    fc_grow_reset(&p->got, 0);
    fc_grow_reset(&p->wanted, 0);
}

/* kv_picture.h - a picture of a collection, begun now and written while the test goes on with it, must be what `write`
 * gives now. */
#ifndef FC_TEST_KV_KEYSPACE_DUMP_H
#define FC_TEST_KV_KEYSPACE_DUMP_H

#include "kv/keyspace/internal.h"
#include "test/support/check.h"

typedef struct kv_picture {
    fc_grow wanted, got;
    bool on;
} kv_picture;

static inline void picture_begin(kv_picture *p, const collection_ops *ops, void *value)
{
    *p = (kv_picture){.on = true};
    fc_grow_init(&p->wanted, SIZE_MAX);
    fc_grow_init(&p->got, SIZE_MAX);
    CHECK(ops->write(value, &p->wanted) == 0);
    ops->picture_begin(value);
    CHECK(!ops->free(value, 1)); /* not while it is written */
}

/* A piece more, after which it may be complete; or all that is left. */
static inline void picture_go_on(kv_picture *p, const collection_ops *ops, void *value, size_t bytes)
{
    if (!p->on || (p->on = ops->picture_write(value, bytes, &p->got) == 1))
        return;
    ops->picture_end(value);
    CHECK(p->got.len == p->wanted.len && memcmp(p->got.p, p->wanted.p, p->got.len) == 0);
    fc_grow_reset(&p->got, 0);
    fc_grow_reset(&p->wanted, 0);
}

#endif

/* Tests for the buffer pool: size classes, limits, reuse and trimming. */
#include <malloc.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/buf.h"
#include "test/support/check.h"

#define SLAB (256u * 1024u)

static void test_buffer_allocation_selects_size_class_and_respects_limit(void)
{
    fc_bufpool *pool = fc_bufpool_new(2 * SLAB);
    fc_buf *a = fc_buf_get(pool, 1), *b = fc_buf_get(pool, FC_BUF_SMALL), *c = fc_buf_get(pool, FC_BUF_SMALL + 1);
    CHECK(a && a->cap == FC_BUF_SMALL && a->refs == 1 && a->used == 0);
    CHECK(b && b->cap == FC_BUF_SMALL);
    CHECK(c && c->cap == FC_BUF_MEDIUM);
    CHECK(fc_bufpool_mapped(pool) == 2 * SLAB);
    CHECK(!fc_buf_get(pool, FC_BUF_MEDIUM + 1)); /* A third slab would exceed the limit. */
    CHECK(!fc_buf_get(pool, FC_BUF_LARGE + 1));
    CHECK(fc_bufpool_in_use(pool) == 2 * 4096 + 16384);
    fc_buf_ref(a);
    fc_buf_unref(a);
    CHECK(fc_bufpool_in_use(pool) == 2 * 4096 + 16384);
    a->used = 100;
    fc_buf_unref(a);
    fc_buf *again = fc_buf_get(pool, 10);
    CHECK(again == a && again->used == 0 && again->refs == 1);
    fc_buf_unref(again);
    fc_buf_unref(b);
    fc_buf_unref(c);
    CHECK(fc_bufpool_in_use(pool) == 0);
    fc_bufpool_free(pool);
}

static void test_trim_unmaps_slabs_idle_for_full_interval(void)
{
    fc_bufpool *pool = fc_bufpool_new(64 * SLAB);
    CHECK(!fc_bufpool_has_spare(pool));
    fc_buf_unref(fc_buf_get(pool, 1));
    fc_buf_unref(fc_buf_get(pool, FC_BUF_LARGE));
    CHECK(fc_bufpool_mapped(pool) == 2 * SLAB);
    CHECK(fc_bufpool_trim(pool)); /* Both slabs were used in this interval. */
    CHECK(fc_bufpool_mapped(pool) == 2 * SLAB);
    fc_buf_unref(fc_buf_get(pool, 1)); /* Only the small class is used in the next interval. */
    CHECK(fc_bufpool_trim(pool));
    CHECK(fc_bufpool_mapped(pool) == SLAB);
    CHECK(!fc_bufpool_trim(pool));
    CHECK(fc_bufpool_mapped(pool) == 0);
    fc_bufpool_free(pool);
}

static void test_buffers_in_slab_do_not_overlap(void)
{
    fc_bufpool *pool = fc_bufpool_new(64 * SLAB);
    fc_buf *all[63];
    for (int i = 0; i < 63; i++) {
        all[i] = fc_buf_get(pool, 1);
        memset(all[i]->data, i, all[i]->cap);
    }
    CHECK(fc_bufpool_mapped(pool) == SLAB); /* A slab has 64 blocks, one of which is its header. */
    fc_buf *more = fc_buf_get(pool, 1);
    CHECK(fc_bufpool_mapped(pool) == 2 * SLAB);
    for (int i = 0; i < 63; i++)
        CHECK(all[i]->data[0] == i && all[i]->data[all[i]->cap - 1] == i);
    for (int i = 0; i < 63; i++)
        fc_buf_unref(all[i]);
    fc_buf_unref(more);
    CHECK(fc_bufpool_mapped(pool) == 2 * SLAB);
    fc_bufpool_free(pool);
}

/* Regression test: unmapping empty slabs immediately caused one mmap per eight requests at a concurrency of 64. */
static void test_steady_load_maps_no_new_slabs(void)
{
    fc_bufpool *pool = fc_bufpool_new(4096ull * SLAB);
    enum { N = 63 * 4 };
    static fc_buf *held[N];
    for (int round = 0; round < 100; round++) {
        for (int i = 0; i < N; i++)
            held[i] = fc_buf_get(pool, 1);
        CHECK(fc_bufpool_mapped(pool) == 4 * SLAB);
        for (int i = 0; i < N; i++)
            fc_buf_unref(held[i]);
        CHECK(fc_bufpool_mapped(pool) == 4 * SLAB);
        if (round % 10 == 0)
            fc_bufpool_trim(pool);
    }
    fc_bufpool_free(pool);
}

static void test_random_allocations_preserve_contents(void)
{
    enum { N = 500 };
    fc_bufpool *pool = fc_bufpool_new(256 * SLAB);
    fc_buf *live[N] = {0};
    unsigned char tag[N] = {0};
    srand(7);
    for (int step = 0; step < 50000; step++) {
        int i = rand() % N;
        if (live[i]) {
            CHECK((unsigned char)live[i]->data[0] == tag[i] &&
                  (unsigned char)live[i]->data[live[i]->cap - 1] == tag[i]);
            fc_buf_unref(live[i]);
            live[i] = NULL;
        } else {
            size_t n = (size_t)rand() % (FC_BUF_LARGE + 1);
            live[i] = fc_buf_get(pool, n);
            CHECK(live[i] && live[i]->cap >= n);
            tag[i] = (unsigned char)rand();
            memset(live[i]->data, tag[i], live[i]->cap);
        }
    }
    for (int i = 0; i < N; i++)
        if (live[i])
            fc_buf_unref(live[i]);
    CHECK(fc_bufpool_in_use(pool) == 0);
    fc_bufpool_trim(pool);
    fc_bufpool_trim(pool);
    CHECK(fc_bufpool_mapped(pool) == 0);
    fc_bufpool_free(pool);
}

static void test_recycled_objects_are_large_enough_and_distinct(void)
{
    enum { N = 3000 };
    static unsigned char *objects[N];
    fc_bufpool *pool = fc_bufpool_new(SLAB);
    fc_object_recycle(pool, NULL);
    for (int round = 0; round < 4; round++) {
        for (size_t i = 0; i < N; i++) {
            size_t n = (i * 7 + (size_t)round * 13) % 1500 + 1;
            objects[i] = i % 5 ? fc_object_get_zeroed(pool, n) : calloc(1, n);
            CHECK(malloc_usable_size(objects[i]) >= n && !objects[i][0] && !objects[i][n - 1]);
            memset(objects[i], (int)(i % 255 + 1), n);
        }
        for (size_t i = 0; i < N; i++) {
            CHECK(objects[i][0] == i % 255 + 1);
            fc_object_recycle(pool, objects[i]);
        }
        if (round == 1)
            fc_bufpool_trim(pool);
    }
    fc_bufpool_free(pool);
}

int main(void)
{
    test_buffer_allocation_selects_size_class_and_respects_limit();
    test_buffers_in_slab_do_not_overlap();
    test_trim_unmaps_slabs_idle_for_full_interval();
    test_steady_load_maps_no_new_slabs();
    test_random_allocations_preserve_contents();
    test_recycled_objects_are_large_enough_and_distinct();
    return check_done("test_buf");
}

/* Tests of block cache capacity, scan resistance, reference counting and concurrency. */
#include "fc/storage/block_cache.h"

#include <pthread.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/hash.h"
#include "test/support/check.h"

#define BLOCK 4000u

/* Files registered with the cache under test. */
static fc_cached_file *files[8];

static fc_block_cache *create_cache(uint64_t bytes, unsigned shards, unsigned n, uint32_t blocks)
{
    fc_block_cache *c = fc_block_cache_new(bytes, shards);
    for (unsigned i = 0; i < n; i++)
        CHECK((files[i] = fc_block_cache_open(c, blocks)) != NULL);
    return c;
}

static void close_cache(fc_block_cache *c)
{
    fc_block_cache_stats stats;
    for (unsigned i = 0; i < 8; files[i++] = NULL)
        fc_block_cache_close(c, files[i]);
    fc_block_cache_get_stats(c, &stats);
    CHECK(stats.blocks == 0 && stats.bytes == 0);
    fc_block_cache_free(c);
}

/* Read a block, inserting it on a miss, and check its contents. Returns true on a hit. */
static bool read_block(fc_block_cache *c, unsigned file, uint32_t number, unsigned long *wrong)
{
    uint64_t name[2] = {file, number};
    fc_block *b = fc_block_cache_get(c, files[file], number, BLOCK);
    bool hit = b != NULL;
    if (!hit) {
        b = fc_block_new(BLOCK);
        memcpy(b->data, name, sizeof name);
        memset(b->data + sizeof name, (int)number, BLOCK - sizeof name);
        b = fc_block_cache_put(c, files[file], number, b);
    }
    *wrong += memcmp(b->data, name, sizeof name) != 0 || b->data[BLOCK - 1] != (char)number;
    fc_block_release(b);
    return hit;
}

static void test_cache_never_exceeds_capacity(void)
{
    unsigned long wrong = 0;
    uint64_t rng = check_seed(1);
    for (unsigned shards = 1; shards <= 4; shards *= 2) {
        fc_block_cache *c = create_cache(1 << 20, shards, 3, 400);
        fc_block_cache_stats stats;
        for (int i = 0; i < 20000; i++) {
            read_block(c, fc_hash_next(&rng) % 3, fc_hash_next(&rng) % 400, &wrong);
            if (i % 100 == 0) {
                fc_block_cache_get_stats(c, &stats);
                CHECK(stats.bytes <= 1 << 20 && stats.blocks * (BLOCK + sizeof(fc_block)) == stats.bytes);
                CHECK(stats.inserted - stats.evicted == stats.blocks && stats.hits + stats.misses == i + 1u);
            }
        }
        CHECK(stats.bytes > (1 << 20) * 8 / 10 && stats.returned > 0);
        close_cache(c);
    }
    CHECK(wrong == 0);
    CHECK(fc_block_cache_new(FC_BLOCK_CACHE_MIN_BYTES - 1, 1) == NULL);
    CHECK(fc_block_cache_new(1 << 20, 3) == NULL && fc_block_cache_new(1 << 20, 512) == NULL);
}

/* The scan is ten times the cache size, so LRU would evict everything. */
static void test_working_set_survives_large_scan(void)
{
    fc_block_cache *c = create_cache(4 << 20, 1, 2, 10000);
    unsigned long wrong = 0, hits = 0;
    for (int round = 0; round < 3; round++)
        for (uint32_t i = 0; i < 500; i++)
            read_block(c, 0, i, &wrong);
    for (uint32_t i = 0; i < 10000; i++)
        read_block(c, 1, i, &wrong);
    for (uint32_t i = 0; i < 500; i++)
        hits += read_block(c, 0, i, &wrong);
    CHECK(hits >= 490 && wrong == 0);
    close_cache(c);
}

/* Ghost entries promote recently evicted blocks to the main queue. */
static void test_new_working_set_displaces_old_one(void)
{
    fc_block_cache *c = create_cache(4 << 20, 1, 2, 800);
    unsigned long wrong = 0, hits = 0;
    for (int round = 0; round < 5; round++)
        for (uint32_t i = 0; i < 800; i++)
            read_block(c, 0, i, &wrong);
    for (int round = 0; round < 8; round++)
        for (uint32_t i = 0; i < 800; i++)
            hits += read_block(c, 1, i, &wrong) && round == 7;
    CHECK(hits > 700 && wrong == 0);
    close_cache(c);
}

static void test_referenced_block_stays_valid_after_eviction(void)
{
    fc_block_cache *c = create_cache(FC_BLOCK_CACHE_MIN_BYTES, 1, 2, 200);
    unsigned long wrong = 0;
    fc_block *pinned = fc_block_new(BLOCK), *other;
    memset(pinned->data, 7, BLOCK);
    CHECK(fc_block_cache_put(c, files[1], 9, pinned) == pinned);
    CHECK((other = fc_block_cache_get(c, files[1], 9, 0)) == pinned);
    fc_block_release(other);
    other = fc_block_new(BLOCK);
    CHECK((other = fc_block_cache_put(c, files[1], 9, other)) == pinned); /* The first insertion wins. */
    fc_block_release(other);
    for (uint32_t i = 0; i < 400; i++) /* Access each block twice to promote it to the main queue. */
        read_block(c, 0, i / 2, &wrong);
    CHECK(fc_block_cache_get(c, files[1], 9, BLOCK) == NULL);
    for (unsigned i = 0; i < BLOCK; i++)
        CHECK(pinned->data[i] == 7);
    fc_block *large = fc_block_new(FC_BLOCK_CACHE_MIN_BYTES);
    CHECK(fc_block_cache_put(c, files[1], 10, large) == large && fc_block_cache_get(c, files[1], 10, 0) == NULL);
    fc_block_release(large);
    fc_block *kept = fc_block_cache_get(c, files[0], 199, UINT32_MAX); /* The size is only a hint. */
    CHECK(kept != NULL);
    close_cache(c);
    CHECK(kept == NULL || kept->data[BLOCK - 1] == (char)199); /* The block outlives the cache. */
    fc_block_release(kept);
    fc_block_release(pinned);
    fc_block_release(NULL);
    fc_block_cache_close(NULL, NULL);
}

typedef struct worker {
    fc_block_cache *c;
    uint64_t rng;
    unsigned own; /* A private file that this thread keeps reopening. */
    unsigned long wrong, hits;
} worker;

static void *work(void *arg)
{
    worker *w = arg;
    for (int i = 0; i < 20000; i++) {
        uint64_t draw = fc_hash_next(&w->rng);
        w->hits += read_block(w->c, draw % 4, (draw >> 8) % ((draw >> 40) % 4 ? 60 : 400), &w->wrong);
        if (i % 64 == 0) {
            fc_block_cache_close(w->c, files[w->own]);
            files[w->own] = fc_block_cache_open(w->c, 8);
            w->wrong += read_block(w->c, w->own, 7, &w->wrong);
        }
    }
    return NULL;
}

static void test_concurrent_lookups_return_correct_blocks(void)
{
    fc_block_cache *c = create_cache(1 << 20, 2, 4, 400);
    worker workers[4];
    pthread_t threads[4];
    for (unsigned i = 0; i < 4; i++) {
        workers[i] = (worker){.c = c, .rng = i, .own = 4 + i};
        CHECK(pthread_create(&threads[i], NULL, work, &workers[i]) == 0);
    }
    for (int i = 0; i < 4; i++) {
        pthread_join(threads[i], NULL);
        CHECK(workers[i].wrong == 0 && workers[i].hits > 5000);
    }
    close_cache(c);
}

int main(void)
{
    test_cache_never_exceeds_capacity();
    test_working_set_survives_large_scan();
    test_new_working_set_displaces_old_one();
    test_referenced_block_stays_valid_after_eviction();
    test_concurrent_lookups_return_correct_blocks();
    return check_done("block_cache");
}

/* Compares a sorted set's scores, ranks, bounds, iteration and range removal with a sorted array. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "keyspace_view_check.h"
#include "kv/keyspace/internal.h"
#include "kv/keyspace/zset.h"
#include "kv_names.h"
#include "test/support/check.h"

#define NAMES 3000u

static const fc_hash_key key = {1, 2};

typedef struct scored {
    char name[16];
    double score;
} scored;
static scored model[NAMES];
static uint32_t count;

static bool below(const scored *m, const zset_bound *e)
{
    if (e->by == AFTER_ALL)
        return true;
    int name = e->by == BY_SCORE ? 0 : strncmp(m->name, e->name.p, e->name.n);
    if (name == 0 && e->by != BY_SCORE)
        name = strlen(m->name) > e->name.n;
    int score = e->by == BY_NAME ? 0 : (m->score > e->score) - (m->score < e->score);
    int order = score ? score : name;
    return order < 0 || (order == 0 && e->after);
}

static uint32_t rank_in_model(const zset_bound *e)
{
    uint32_t rank = 0;
    while (rank < count && below(&model[rank], e))
        rank++;
    return rank;
}

static bool model_remove(fc_slice name)
{
    for (uint32_t i = 0; i < count; i++)
        if (same((fc_slice){model[i].name, strlen(model[i].name)}, name)) {
            memmove(model + i, model + i + 1, (--count - i) * sizeof *model);
            return true;
        }
    return false;
}

static void compare(const zset *z)
{
    zset_item item;
    CHECK(zset_count(z) == count);
    uint32_t from = count ? random_below(count) : 0, i = from;
    for (zset_iter w = zset_from(z, from, false); zset_next(&w, &item); i++)
        CHECK(item.score == model[i].score && same(item.name, (fc_slice){model[i].name, strlen(model[i].name)}));
    CHECK(i == count);
    i = from + 1;
    for (zset_iter w = zset_from(z, from, true); zset_next(&w, &item); i--) {
        const scored *m = &model[i - 1];
        CHECK(item.score == m->score && same(item.name, (fc_slice){m->name, strlen(m->name)}));
    }
    CHECK(i == 0 || count == 0);
}

static zset *reread(zset *z)
{
    fc_grow out;
    fc_grow_init(&out, 1u << 28);
    CHECK(ks_zset_ops.write(z, &out) == 0);
    zset *again = ks_zset_ops.read(out.p, out.len, &key);
    CHECK(again && ks_zset_ops.bytes(again) == ks_zset_ops.bytes(z));
    CHECK(ks_zset_ops.read(out.p, out.len - 1, &key) == NULL);
    for (uint32_t i = 0; i < count; i++)
        CHECK(same(zset_member(again, i).name, zset_member(z, i).name));
    free(out.p);
    while (!ks_zset_ops.free(z, 100))
        ;
    return again;
}

static void test_random_zset_operations_match_model(uint32_t names, uint32_t scores, uint32_t steps)
{
    char space[16];
    zset *z = zset_new(&key);
    view_check view = {0};
    count = 0;
    for (uint32_t step = 0; step < steps; step++) {
        bool shrinking = step / (2 * names) % 2;
        fc_slice name = text_of(random_below(names), 0, space);
        double score = random_below(scores) / 2.0 - 5;
        if (random_below(4) == 0 ? !shrinking : shrinking) {
            CHECK(zset_remove(z, name) == model_remove(name));
        } else {
            model_remove(name);
            zset_put(z, name, score);
            uint32_t rank = rank_in_model(&(zset_bound){.by = BY_BOTH, .score = score, .name = name});
            memmove(model + rank + 1, model + rank, (count++ - rank) * sizeof *model);
            model[rank].score = score;
            sprintf(model[rank].name, "%.*s", (int)name.n, name.p);
            double found;
            CHECK(zset_find(z, name, &found) && found == score);
        }
        name = text_of(random_below(names), 0, space);
        zset_bound e = {
            .by = random_below(4), .after = random_below(2), .score = random_below(scores) / 2.0 - 5, .name = name};
        if (e.by != BY_NAME || scores == 1)
            CHECK(zset_below(z, &e) == rank_in_model(&e));
        if (!view.on && z->pack == NULL && count > 0)
            view_begin(&view, &ks_zset_ops, z);
        view_advance(&view, &ks_zset_ops, z, random_below(100));
        if (random_below(steps / 50) == 0 && count > 0) {
            uint32_t from = random_below(count), to = from + random_below(1 + (count - from) / 4);
            zset_remove_ranks(z, from, to);
            memmove(model + from, model + to, (count - to) * sizeof *model);
            count -= to - from;
            compare(z);
            zset *copy = ks_zset_ops.clone(z);
            compare(copy);
            ks_zset_ops.free(copy, UINT32_MAX);
            view_advance(&view, &ks_zset_ops, z, SIZE_MAX);
            z = count ? reread(z) : z;
        }
    }
    compare(z);
    view_advance(&view, &ks_zset_ops, z, SIZE_MAX);
    while (!ks_zset_ops.free(z, 7))
        ;
}

int main(void)
{
    rng = check_seed(1);
    test_random_zset_operations_match_model(60, 20, check_runs(20000));
    test_random_zset_operations_match_model(60, 1, check_runs(20000));
    test_random_zset_operations_match_model(NAMES, 1, check_runs(20000));
    test_random_zset_operations_match_model(NAMES, 100, check_runs(30000));
    return check_done("kv_zset");
}

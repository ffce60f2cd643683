/* Compares the contents and order of sets and hashes with an array model, under two different hash seeds. */
#include <stdlib.h>
#include <string.h>

#include "keyspace_view_check.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/internal.h"
#include "kv_names.h"
#include "test/support/check.h"

#define NAMES 6000u

static const fc_hash_key keys[2] = {{1, 2}, {3, 4}};

static struct {
    uint32_t order[NAMES], count;
    uint32_t value[NAMES]; /* 0 if absent. */
} model;

static void model_remove(uint32_t name, bool small)
{
    uint32_t i = 0;
    while (model.order[i] != name)
        i++;
    model.count--;
    if (small)
        memmove(model.order + i, model.order + i + 1, (model.count - i) * sizeof *model.order);
    else
        model.order[i] = model.order[model.count];
    model.value[name] = 0;
}

static void compare(const dict *d, uint32_t tail)
{
    char name[400], value[400];
    CHECK(dict_count(d) == model.count);
    dict_item item;
    uint32_t i = 0;
    for (dict_iter w = {0}; dict_next(d, &w, &item); i++) {
        CHECK(same(item.name, text_of(model.order[i], tail, name)));
        CHECK(!d->has_values || same(item.value, text_of(model.value[model.order[i]], tail, value)));
    }
    CHECK(i == model.count);
    for (uint32_t k = 0; k < 20 && model.count > 0; k++) {
        i = random_below(model.count);
        CHECK(same(dict_at(d, i).name, text_of(model.order[i], tail, name)));
    }
}

/* Serializes and frees `d`, and returns the deserialized dict. */
static dict *reread(dict *d, const fc_hash_key *key)
{
    fc_grow out;
    fc_grow_init(&out, 1u << 28);
    CHECK(dict_write(d, &out) == 0);
    dict *again = dict_read(out.p, out.len, d->has_values, key);
    CHECK(again && dict_bytes(again) == dict_bytes(d));
    CHECK(dict_read(out.p, out.len - 1, d->has_values, key) == NULL);
    free(out.p);
    while (!dict_free(d, 100))
        ;
    return again;
}

static void test_random_dict_operations_match_model(bool has_values, uint32_t names, uint32_t tail, uint32_t steps)
{
    char name_space[400], value_space[400];
    dict *d[2] = {dict_new(has_values, &keys[0]), dict_new(has_values, &keys[1])};
    const collection_ops *ops = has_values ? &ks_hash_ops : &ks_set_ops;
    view_check view = {0};
    memset(&model, 0, sizeof model);
    for (uint32_t step = 0; step < steps; step++) {
        uint32_t number = random_below(names), value = has_values ? 1 + random_below(100) : 1;
        fc_slice name = text_of(number, tail, name_space);
        bool shrinking = step / (2 * names) % 2, small = !d[0]->large, exists = model.value[number] > 0;
        if (random_below(4) == 0 ? !shrinking : shrinking) {
            for (int i = 0; i < 2; i++)
                CHECK(dict_remove(d[i], name) == exists);
            if (exists)
                model_remove(number, small);
        } else {
            for (int i = 0; i < 2; i++)
                CHECK(dict_put(d[i], name, has_values ? text_of(value, tail, value_space) : (fc_slice){0}) == !exists);
            if (!exists)
                model.order[model.count++] = number;
            for (uint32_t i = model.count - 1; !exists && d[0]->width && i > 0 && model.order[i - 1] > number; i--) {
                model.order[i] = model.order[i - 1]; /* A set of integers is sorted. */
                model.order[i - 1] = number;
            }
            model.value[number] = value;
        }
        fc_slice found;
        number = random_below(names);
        exists = dict_find(d[0], text_of(number, tail, name_space), &found);
        CHECK(exists == (model.value[number] > 0));
        CHECK(!exists || !has_values || same(found, text_of(model.value[number], tail, value_space)));
        CHECK(dict_bytes(d[0]) == dict_bytes(d[1]));
        if (!view.on && d[0]->pack == NULL && model.count > 0)
            view_begin(&view, ops, d[0]);
        view_advance(&view, ops, d[0], random_below(100));
        if (random_below(steps / 20) == 0 && model.count > 0) {
            view_advance(&view, ops, d[0], SIZE_MAX);
            compare(d[0], tail);
            compare(d[1], tail);
            dict *copy = dict_clone(d[0]);
            compare(copy, tail);
            dict_free(copy, UINT32_MAX);
            d[0] = reread(d[0], &keys[0]);
            d[1] = reread(d[1], &keys[1]);
        }
    }
    compare(d[0], tail);
    view_advance(&view, ops, d[0], SIZE_MAX);
    for (int i = 0; i < 2; i++)
        while (!dict_free(d[i], 7))
            ;
}

static void test_backward_scan_visits_every_unchanged_member_while_others_are_added_and_removed(void)
{
    char space[400];
    dict *d = dict_new(false, &keys[0]);
    for (uint32_t i = 0; i < NAMES; i++)
        dict_put(d, text_of(i, 0, space), (fc_slice){0});
    static bool seen[NAMES];
    for (uint32_t cursor = dict_count(d); cursor > 0;) {
        cursor = cursor < dict_count(d) ? cursor : dict_count(d);
        cursor--;
        fc_slice name = dict_at(d, cursor).name;
        uint32_t number = 0;
        for (size_t i = 0; i < name.n; i++)
            number = number * 10 + (uint32_t)(name.p[i] - '0');
        seen[number] = true;
        number = random_below(NAMES / 2) * 2 + 1; /* Odd members are added and removed during the scan. */
        if (!dict_remove(d, text_of(number, 0, space)))
            dict_put(d, text_of(number, 0, space), (fc_slice){0});
    }
    for (uint32_t i = 0; i < NAMES; i += 2)
        CHECK(seen[i]);
    dict_free(d, UINT32_MAX);
}

int main(void)
{
    rng = check_seed(1);
    test_random_dict_operations_match_model(false, 60, 0, 20000);
    test_random_dict_operations_match_model(true, 60, 40, 20000);
    test_random_dict_operations_match_model(true, 300, 0, 20000);
    test_random_dict_operations_match_model(true, 800, 60, 20000);
    test_random_dict_operations_match_model(false, NAMES, 0, 60000);
    test_random_dict_operations_match_model(true, NAMES, 300, 60000);
    test_backward_scan_visits_every_unchanged_member_while_others_are_added_and_removed();
    return check_done("kv_dict");
}

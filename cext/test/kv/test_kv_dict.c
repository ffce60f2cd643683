/* Sets and hashes against an array of numbers: what is there, with which value, and in which order, in two processes'
 * worth of hashes at once. */
#include <stdlib.h>
#include <string.h>

#include "keyspace_dump.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/internal.h"
#include "kv_names.h"
#include "test/support/check.h"

#define NAMES 6000u

static const fc_hash_key keys[2] = {{1, 2}, {3, 4}};

static struct {
    uint32_t order[NAMES], count;
    uint32_t value[NAMES]; /* 0: not there */
} model;

static void forget(uint32_t name, bool packed)
{
    uint32_t i = 0;
    while (model.order[i] != name)
        i++;
    model.count--;
    if (packed)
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
    for (dict_walk w = {0}; dict_next(d, &w, &item); i++) {
        CHECK(same(item.name, text_of(model.order[i], tail, name)));
        CHECK(!d->valued || same(item.value, text_of(model.value[model.order[i]], tail, value)));
    }
    CHECK(i == model.count);
    for (uint32_t k = 0; k < 20 && model.count > 0; k++) {
        i = draw(model.count);
        CHECK(same(dict_at(d, i).name, text_of(model.order[i], tail, name)));
    }
}

/* Through a copy's bytes, and with another hash. */
static dict *reread(dict *d, const fc_hash_key *key)
{
    fc_grow out;
    fc_grow_init(&out, 1u << 28);
    CHECK(dict_write(d, &out) == 0);
    dict *again = dict_read(out.p, out.len, d->valued, key);
    CHECK(again && dict_bytes(again) == dict_bytes(d));
    CHECK(dict_read(out.p, out.len - 1, d->valued, key) == NULL);
    free(out.p);
    while (!dict_free(d, 100))
        ;
    return again;
}

static void against_model(bool valued, uint32_t names, uint32_t tail, uint32_t steps)
{
    char name_space[400], value_space[400];
    dict *d[2] = {dict_new(valued, &keys[0]), dict_new(valued, &keys[1])};
    const collection_ops *ops = valued ? &hash_ops : &set_ops;
    kv_picture picture = {0};
    memset(&model, 0, sizeof model);
    for (uint32_t step = 0; step < steps; step++) {
        uint32_t number = draw(names), value = valued ? 1 + draw(100) : 1;
        fc_slice name = text_of(number, tail, name_space);
        bool shrinking = step / (2 * names) % 2, packed = d[0]->pack != NULL, there = model.value[number] > 0;
        if (draw(4) == 0 ? !shrinking : shrinking) {
            for (int i = 0; i < 2; i++)
                CHECK(dict_remove(d[i], name) == there);
            if (there)
                forget(number, packed);
        } else {
            for (int i = 0; i < 2; i++)
                CHECK(dict_put(d[i], name, valued ? text_of(value, tail, value_space) : (fc_slice){0}) == !there);
            if (!there)
                model.order[model.count++] = number;
            model.value[number] = value;
        }
        fc_slice found;
        number = draw(names);
        there = dict_find(d[0], text_of(number, tail, name_space), &found);
        CHECK(there == (model.value[number] > 0));
        CHECK(!there || !valued || same(found, text_of(model.value[number], tail, value_space)));
        CHECK(dict_bytes(d[0]) == dict_bytes(d[1]));
        if (!picture.on && d[0]->pack == NULL && model.count > 0)
            picture_begin(&picture, ops, d[0]);
        picture_go_on(&picture, ops, d[0], draw(100));
        if (draw(steps / 20) == 0 && model.count > 0) {
            picture_go_on(&picture, ops, d[0], SIZE_MAX);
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
    picture_go_on(&picture, ops, d[0], SIZE_MAX);
    for (int i = 0; i < 2; i++)
        while (!dict_free(d[i], 7))
            ;
}

/* Every member that is there all the time is found by a walk from the end while others come and go. */
static void scanned(void)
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
        number = draw(NAMES / 2) * 2 + 1; /* odd ones come and go */
        if (!dict_remove(d, text_of(number, 0, space)))
            dict_put(d, text_of(number, 0, space), (fc_slice){0});
    }
    for (uint32_t i = 0; i < NAMES; i += 2)
        CHECK(seen[i]);
    dict_free(d, UINT32_MAX);
}

int main(void)
{
    against_model(false, 60, 0, 20000);
    against_model(true, 60, 40, 20000);
    against_model(true, 300, 0, 20000);
    against_model(false, NAMES, 0, 60000);
    against_model(true, NAMES, 300, 60000);
    scanned();
    return check_done("kv_dict");
}

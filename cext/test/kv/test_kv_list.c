/* Compares random list operations with an array model. Item sizes range from one byte to more than a pack. */
#include <stdlib.h>
#include <string.h>

#include "keyspace_view_check.h"
#include "kv/keyspace/internal.h"
#include "kv/keyspace/list.h"
#include "kv_names.h"
#include "test/support/check.h"

#define ITEMS 20000u
#define TAIL 6000u

static uint32_t model[ITEMS], count;

static void put(uint32_t at, uint32_t number)
{
    memmove(model + at + 1, model + at, (count++ - at) * sizeof *model);
    model[at] = number;
}

static void compare(const list *l, uint32_t tail)
{
    char space[TAIL + 20];
    CHECK(l->count == count);
    if (count == 0)
        return;
    list_pos up = list_seek(l, 0), down = list_seek(l, count);
    for (uint32_t i = 0; i < count; i++) {
        CHECK(same(list_get(l, up), text_of(model[i], tail, space)));
        up = list_after(l, up);
        down = list_before(l, down);
        CHECK(same(list_get(l, down), text_of(model[count - 1 - i], tail, space)));
    }
}

static list *reread(list *l)
{
    fc_grow out;
    fc_grow_init(&out, 1u << 30);
    CHECK(ks_list_ops.write(l, &out) == 0);
    list *again = ks_list_ops.read(out.p, out.len, NULL);
    CHECK(again && ks_list_ops.bytes(again) == ks_list_ops.bytes(l));
    CHECK(ks_list_ops.read(out.p, out.len - 1, NULL) == NULL);
    free(out.p);
    while (!ks_list_ops.free(l, 2))
        ;
    return again;
}

static void step(list *l, uint32_t tail)
{
    char space[TAIL + 20];
    uint32_t number = random_below(1000);
    fc_slice text = text_of(number, tail, space);
    uint32_t at = count ? random_below(count) : 0;
    switch (count == 0 || count > ITEMS - 2 ? 0 : random_below(9)) {
    case 0:
    case 1:
        list_push(l, true, text);
        put(count, number);
        break;
    case 2:
        list_push(l, false, text);
        put(0, number);
        break;
    case 3:
    case 4: /* Repeated inserts at one position, like LINSERT with the same pivot. */
        for (uint32_t i = random_below(4); i > 0 && count < ITEMS - 2; i--) {
            list_insert(l, list_seek(l, at), text);
            put(at, number);
        }
        break;
    case 5:
        list_set(l, list_seek(l, at), text);
        model[at] = number;
        break;
    case 6: {
        list_pos next = list_remove(l, list_seek(l, at));
        memmove(model + at, model + at + 1, (--count - at) * sizeof *model);
        CHECK(at == count || same(list_get(l, next), text_of(model[at], tail, space)));
        break;
    }
    default: {
        bool back = random_below(2);
        list_drop_end(l, back);
        count--;
        if (!back)
            memmove(model, model + 1, count * sizeof *model);
    }
    }
}

static void test_random_list_operations_match_model(uint32_t tail, uint32_t steps)
{
    list *l = list_new();
    view_check view = {0};
    count = 0;
    for (uint32_t i = 0; i < steps; i++) {
        step(l, tail);
        if (!view.on && random_below(20) == 0 && count > 0)
            view_begin(&view, &ks_list_ops, l);
        view_advance(&view, &ks_list_ops, l, random_below(1000));
        if (random_below(steps / 50) == 0 && count > 1) {
            uint32_t from = random_below(1 + count / 8), to = count - random_below(1 + count / 8);
            if (from < to) {
                list_trim(l, from, to);
                count = to - from;
                memmove(model, model + from, count * sizeof *model);
            }
            compare(l, tail);
            list *copy = ks_list_ops.clone(l);
            compare(copy, tail);
            ks_list_ops.free(copy, UINT32_MAX);
            view_advance(&view, &ks_list_ops, l, SIZE_MAX);
            l = reread(l);
        }
    }
    compare(l, tail);
    view_advance(&view, &ks_list_ops, l, SIZE_MAX);
    while (!ks_list_ops.free(l, 1))
        ;
}

int main(void)
{
    rng = check_seed(1);
    test_random_list_operations_match_model(0, 100000);
    test_random_list_operations_match_model(100, 50000);
    test_random_list_operations_match_model(TAIL, 20000);
    return check_done("kv_list");
}

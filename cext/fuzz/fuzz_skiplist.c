/* Fuzzes the skip list against a sorted array, with so little memory that the list is often full. Occasional crash
 * recovery must not change the contents.
 *
 * Each operation is three bytes: opcode, key and value length. Keys have common prefixes of up to 30 bytes, to exercise
 * every comparison path. */
#include <stdlib.h>
#include <string.h>

#include "fc/ds/skiplist.h"
#include "test/ds/skiplist_check.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { BYTES = 24 << 10, KEYS = 256 };

typedef struct model_entry {
    bool present;
    uint8_t fill;
    size_t value_n;
} model_entry;

static fc_slice key_of(char *buf, unsigned n)
{
    size_t length = n % 7 * 5;
    memset(buf, n % 7 < 3 ? 0 : 'k', length);
    buf[length] = (char)n;
    return (fc_slice){buf, length + 1};
}

static int compare(fc_slice a, fc_slice b)
{
    int c = memcmp(a.p, b.p, a.n < b.n ? a.n : b.n);
    return c ? c : (a.n > b.n) - (a.n < b.n);
}

static int compare_numbers(const void *a, const void *b)
{
    char one[48], two[48];
    return compare(key_of(one, *(const unsigned *)a), key_of(two, *(const unsigned *)b));
}

static void expect(bool condition)
{
    if (!condition)
        abort();
}

static bool is_item(const fc_skiplist_item *item, unsigned n, const model_entry *t)
{
    char buf[48];
    if (!t->present || compare(item->key, key_of(buf, n)) != 0 || item->value.n != t->value_n)
        return false;
    for (size_t i = 0; i < t->value_n; i++)
        if ((uint8_t)item->value.p[i] != t->fill)
            return false;
    return true;
}

static void check_all(const fc_skiplist *l, const model_entry *model, const unsigned *sorted)
{
    char buf[1024];
    fc_skiplist_cursor c;
    expect(skiplist_check(l) == NULL);
    int found = fc_skiplist_read(l, (fc_slice){0}, FC_SKIPLIST_FIRST, &c, buf, sizeof buf);
    uint64_t count = 0;
    for (unsigned i = 0; i < KEYS; i++) {
        char key[48];
        expect(fc_skiplist_rank(l, key_of(key, sorted[i])) == count);
        if (!model[sorted[i]].present)
            continue;
        expect(found == 1 && is_item(&c.item, sorted[i], &model[sorted[i]]));
        found = fc_skiplist_read_next(l, &c, false, buf, sizeof buf);
        count++;
    }
    expect(found == 0 && fc_skiplist_count(l) == count);
}

static void apply_operation(fc_skiplist *l, model_entry *model, const unsigned *sorted, const uint8_t *op)
{
    char buf[48], value[600];
    unsigned n = op[1];
    model_entry *t = &model[n];
    fc_slice key = key_of(buf, n);
    fc_skiplist_item item;
    fc_skiplist_cursor c;
    switch (op[0] % 8) {
    case 0:
    case 1:
    case 2:
    case 3: {
        model_entry next = {true, op[2], op[2] * (op[0] % 8 == 3 ? 2u : 0u)};
        memset(value, next.fill, sizeof value);
        int result = fc_skiplist_put(l, key, (fc_slice){value, next.value_n});
        expect(result == FC_SKIPLIST_EFULL || result == !t->present);
        if (result >= 0)
            *t = next;
        break;
    }
    case 4:
    case 5:
        expect(fc_skiplist_remove(l, key, &item) == t->present);
        if (t->present)
            expect(is_item(&item, n, t));
        t->present = false;
        break;
    case 6: {
        unsigned i = 0;
        bool last = op[2] % 2;
        while (i < KEYS && !model[sorted[last ? KEYS - 1 - i : i]].present)
            i++;
        expect(fc_skiplist_pop(l, last, &item) == (i < KEYS));
        if (i < KEYS) {
            n = sorted[last ? KEYS - 1 - i : i];
            expect(is_item(&item, n, &model[n]));
            model[n].present = false;
        }
        break;
    }
    default:
        expect(fc_skiplist_seek(l, key, FC_SKIPLIST_EQ, &c) == t->present && (!t->present || is_item(&c.item, n, t)));
        if (op[2] == 255)
            expect(fc_skiplist_lock(l, 0) == 0); /* The list was never unlocked, so this runs recovery. */
        else if (op[2] == 254) {
            fc_skiplist_clear(l);
            memset(model, 0, KEYS * sizeof *model);
        } else if (op[2] % 8 == 0)
            check_all(l, model, sorted);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static model_entry model[KEYS];
    static unsigned sorted[KEYS];
    fc_skiplist l;
    if (size > 1 << 16)
        return 0;
    if (sorted[1] == 0) {
        for (unsigned i = 0; i < KEYS; i++)
            sorted[i] = i;
        qsort(sorted, KEYS, sizeof *sorted, compare_numbers);
    }
    memset(model, 0, sizeof model);
    char *memory = calloc(1, BYTES);
    expect(fc_skiplist_share(&l, memory, BYTES, 0) == 0 && fc_skiplist_lock(&l, 0) == 0);
    for (; size >= 3; data += 3, size -= 3)
        apply_operation(&l, model, sorted, data);
    check_all(&l, model, sorted);
    free(memory);
    return 0;
}

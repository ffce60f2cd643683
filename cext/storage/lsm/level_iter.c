#include <errno.h>
#include <stdlib.h>

#include "fc/storage/merge.h"

void fc_level_init(fc_level *l, fc_table *const *tables, size_t n)
{
    *l = (fc_level){tables, n, false, 0};
    for (size_t i = 0; i < n; i++) {
        const fc_table_properties *p = fc_table_get_properties(tables[i]);
        l->has_ranges = l->has_ranges || p->ranges > 0;
        l->last_seq = p->last_seq > l->last_seq ? p->last_seq : l->last_seq;
    }
}

static fc_slice smallest(const fc_level *l, size_t i) { return fc_table_get_properties(l->tables[i])->smallest; }
static fc_slice largest(const fc_level *l, size_t i) { return fc_table_get_properties(l->tables[i])->largest; }

size_t fc_level_find(const fc_level *l, fc_slice user)
{
    size_t from = 0, to = l->n;
    while (from < to) {
        size_t middle = from + (to - from) / 2;
        if (fc_key_compare(largest(l, middle), user) < 0)
            from = middle + 1;
        else
            to = middle;
    }
    return from;
}

int fc_level_get(const fc_level *l, const fc_lookup *lookup, fc_found *out)
{
    int status = FC_ABSENT;
    size_t i = fc_level_find(l, lookup->key);
    for (; status == FC_ABSENT && i < l->n && fc_key_compare(smallest(l, i), lookup->key) <= 0; i++)
        status = fc_table_get(l->tables[i], lookup, out);
    return status;
}

/* Find the newest range tombstone in this level that covers `key` and is visible at `snapshot`. Several tables may be
 * checked, because adjacent ones can share a boundary key. *out also receives the range of keys that have the same
 * result, limited to the table that contains `key`. */
void fc_level_cover(const fc_level *l, fc_slice key, uint64_t snapshot, fc_range_cover *out)
{
    *out = (fc_range_cover){.from_open = true, .until_open = true, .known = true};
    size_t i = fc_level_find(l, key);
    for (; i < l->n && fc_key_compare(smallest(l, i), key) <= 0; i++) {
        fc_range_cover one;
        fc_range_set_cover(fc_table_ranges(l->tables[i]), key, snapshot, &one);
        fc_range_cover limits = {.from = smallest(l, i), .until = largest(l, i), .known = true};
        fc_range_cover_combine(out, &one);
        fc_range_cover_combine(out, &limits);
    }
    out->known = !out->until_open && fc_key_compare(key, out->until) < 0;
}

/* Iterator over all tables of one level */

typedef struct level_iter {
    fc_iter it;
    const fc_level *l;
    const fc_read_options *read_options;
    fc_iter *inner; /* Iterator of table i, or NULL. */
    size_t i;
} level_iter;

static const fc_read_options UNBOUNDED = {0};

/* Switch to table `i` and return its iterator. On failure, sets the error and returns NULL. */
static fc_iter *switch_table(level_iter *li, size_t i)
{
    if (li->inner && li->i == i)
        return li->inner;
    fc_iter_close(li->inner);
    li->i = i;
    li->inner = fc_table_iter(li->l->tables[i], li->read_options);
    if (li->inner == NULL)
        li->it.error = -ENOMEM;
    return li->inner;
}

static void update_current(level_iter *li)
{
    const fc_iter *inner = li->inner;
    li->it.valid = inner->valid;
    li->it.error = inner->error;
    li->it.key = inner->key;
    li->it.tag = inner->tag;
    li->it.value = inner->value;
}

static void skip_empty_forward(level_iter *li)
{
    while (!li->it.valid && li->it.error == 0 && li->i + 1 < li->l->n) {
        size_t next = li->i + 1;
        if (li->read_options->bounded_above && fc_key_compare(smallest(li->l, next), li->read_options->upper) >= 0)
            return;
        if (!switch_table(li, next))
            return;
        fc_iter_first(li->inner);
        update_current(li);
    }
}

static void skip_empty_backward(level_iter *li)
{
    while (!li->it.valid && li->it.error == 0 && li->i > 0) {
        size_t next = li->i - 1;
        if (li->read_options->bounded_below && fc_key_compare(largest(li->l, next), li->read_options->lower) < 0)
            return;
        if (!switch_table(li, next))
            return;
        fc_iter_last(li->inner);
        update_current(li);
    }
}

static bool start(level_iter *li, size_t i)
{
    li->it.valid = false;
    li->it.error = 0;
    return i < li->l->n && switch_table(li, i);
}

static void level_seek(fc_iter *it, fc_slice user, uint64_t tag)
{
    level_iter *li = (level_iter *)it;
    bool below = li->read_options->bounded_below && fc_key_compare(user, li->read_options->lower) < 0;
    if (!start(li, fc_level_find(li->l, below ? li->read_options->lower : user)))
        return;
    fc_iter_seek(li->inner, user, tag);
    update_current(li);
    /* If this table has no entry at or after the target key, seek in the next table that can contain the key. This
     * happens when the table's recorded largest key is only the exclusive end of a range tombstone. */
    while (!li->it.valid && li->it.error == 0 && li->i + 1 < li->l->n &&
           fc_key_compare(smallest(li->l, li->i + 1), user) <= 0 && switch_table(li, li->i + 1)) {
        fc_iter_seek(li->inner, user, tag);
        update_current(li);
    }
    skip_empty_forward(li);
}

static void level_first(fc_iter *it)
{
    level_iter *li = (level_iter *)it;
    if (!start(li, li->read_options->bounded_below ? fc_level_find(li->l, li->read_options->lower) : 0))
        return;
    fc_iter_first(li->inner);
    update_current(li);
    skip_empty_forward(li);
}

static void level_last(fc_iter *it)
{
    level_iter *li = (level_iter *)it;
    size_t i = li->read_options->bounded_above ? fc_level_find(li->l, li->read_options->upper) : li->l->n;
    /* If the level has no tables, n - 1 wraps to SIZE_MAX, which start() rejects as out of range. */
    if (!start(li, i < li->l->n ? i : li->l->n - 1))
        return;
    fc_iter_last(li->inner);
    update_current(li);
    skip_empty_backward(li);
}

static void level_next(fc_iter *it)
{
    level_iter *li = (level_iter *)it;
    fc_iter_next(li->inner);
    update_current(li);
    skip_empty_forward(li);
}

static void level_prev(fc_iter *it)
{
    level_iter *li = (level_iter *)it;
    fc_iter_prev(li->inner);
    update_current(li);
    skip_empty_backward(li);
}

static void level_close(fc_iter *it)
{
    level_iter *li = (level_iter *)it;
    fc_iter_close(li->inner);
    free(li);
}

static const fc_iter_ops OPS = {level_seek, level_first, level_last, level_next, level_prev, level_close};

fc_iter *fc_level_iter(const fc_level *l, const fc_read_options *read_options)
{
    level_iter *li = malloc(sizeof *li);
    if (li == NULL)
        return NULL;
    *li = (level_iter){.it.ops = &OPS, .l = l, .read_options = read_options ? read_options : &UNBOUNDED};
    return &li->it;
}

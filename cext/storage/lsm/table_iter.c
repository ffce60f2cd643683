#include <errno.h>

#include "block.h"
#include "table_format.h"

typedef struct table_iter {
    fc_iter it;
    fc_table *t;
    const fc_read_options *read_options;
    fc_block *block; /* Data block i, or NULL. */
    uint32_t i;
    /* Set if the current block may have keys outside the iterator's lower or upper bound. */
    bool check_lower, check_upper;
    block_cursor at;
} table_iter;

static const fc_read_options UNBOUNDED = {0};

static bool fail(table_iter *ti, int error)
{
    ti->it.error = error;
    ti->it.valid = false;
    return false;
}

/* Load data block `i` as the current block. */
static bool load(table_iter *ti, uint32_t i)
{
    const fc_read_options *read_options = ti->read_options;
    const table_index *x = &ti->t->index;
    if (ti->block && ti->i == i)
        return true;
    fc_block_release(ti->block);
    ti->block = NULL;
    ti->i = i;
    int error = table_load(ti->t, i, read_options->memory_only, read_options->no_fill_cache, false, &ti->block);
    if (error < 0)
        return fail(ti, error);
    if (block_open(&ti->at, ti->block->data, ti->block->n) != BLOCK_OK) {
        fc_block_release(ti->block);
        ti->block = NULL;
        return fail(ti, table_report_corruption(ti->t, x->offsets[i], "cannot decode data block"));
    }
    ti->check_upper = read_options->bounded_above && fc_key_compare(table_separator(x, i), read_options->upper) >= 0;
    ti->check_lower =
        read_options->bounded_below && (i == 0 || fc_key_compare(table_separator(x, i - 1), read_options->lower) < 0);
    return true;
}

/* Update the iterator from the block cursor. Returns false at the end of the block. */
static bool update_current(table_iter *ti, block_status status)
{
    if (status == BLOCK_END)
        return ti->it.valid = false;
    if (status != BLOCK_OK) {
        fail(ti, status == BLOCK_NO_MEMORY
                     ? -ENOMEM
                     : table_report_corruption(ti->t, ti->t->index.offsets[ti->i], "cannot decode data block"));
        return true;
    }
    ti->it.key = bytes_slice(&ti->at.key);
    ti->it.tag = ti->at.tag;
    ti->it.value = ti->at.value;
    ti->it.valid = !(ti->check_upper && fc_key_compare(ti->it.key, ti->read_options->upper) >= 0) &&
                   !(ti->check_lower && fc_key_compare(ti->it.key, ti->read_options->lower) < 0);
    return true;
}

/* Move to the first entry of the next block. */
static void next_block(table_iter *ti)
{
    const table_index *x = &ti->t->index;
    ti->it.valid = false;
    if (ti->i + 1 >= x->n)
        return;
    if (ti->read_options->bounded_above && fc_key_compare(table_separator(x, ti->i), ti->read_options->upper) >= 0)
        return;
    if (load(ti, ti->i + 1))
        update_current(ti, block_first(&ti->at));
}

static void prev_block(table_iter *ti)
{
    const table_index *x = &ti->t->index;
    ti->it.valid = false;
    if (ti->i == 0)
        return;
    if (ti->read_options->bounded_below && fc_key_compare(table_separator(x, ti->i - 1), ti->read_options->lower) < 0)
        return;
    if (load(ti, ti->i - 1))
        update_current(ti, block_last(&ti->at));
}

static void table_seek(fc_iter *it, fc_slice user, uint64_t tag)
{
    table_iter *ti = (table_iter *)it;
    if (ti->read_options->bounded_below && fc_key_compare(user, ti->read_options->lower) < 0) {
        user = ti->read_options->lower;
        tag = UINT64_MAX;
    }
    it->error = 0;
    it->valid = false;
    uint32_t i = table_index_find(&ti->t->index, user, tag);
    if (i < ti->t->index.n && load(ti, i) && !update_current(ti, block_seek(&ti->at, user, tag)))
        next_block(ti);
}

static void table_first(fc_iter *it)
{
    table_iter *ti = (table_iter *)it;
    if (ti->read_options->bounded_below) {
        table_seek(it, ti->read_options->lower, UINT64_MAX);
        return;
    }
    it->error = 0;
    it->valid = false;
    if (ti->t->index.n && load(ti, 0))
        update_current(ti, block_first(&ti->at));
}

/* Seek to the last entry before the iterator's upper bound. If the block that would contain the bound has no smaller
 * key, continue in the previous block. */
static void last_below(table_iter *ti)
{
    fc_slice upper = ti->read_options->upper;
    uint32_t n = ti->t->index.n, i = table_index_find(&ti->t->index, upper, UINT64_MAX);
    if (!load(ti, i < n ? i : n - 1))
        return;
    block_status status = i < n ? block_seek(&ti->at, upper, UINT64_MAX) : BLOCK_END;
    if (status == BLOCK_OK)
        status = block_prev(&ti->at);
    else if (status == BLOCK_END)
        status = block_last(&ti->at);
    if (!update_current(ti, status))
        prev_block(ti);
}

static void table_last(fc_iter *it)
{
    table_iter *ti = (table_iter *)it;
    uint32_t n = ti->t->index.n;
    it->error = 0;
    it->valid = false;
    if (n && ti->read_options->bounded_above)
        last_below(ti);
    else if (n && load(ti, n - 1))
        update_current(ti, block_last(&ti->at));
}

static void table_next(fc_iter *it)
{
    table_iter *ti = (table_iter *)it;
    if (!update_current(ti, block_next(&ti->at)))
        next_block(ti);
}

static void table_prev(fc_iter *it)
{
    table_iter *ti = (table_iter *)it;
    if (!update_current(ti, block_prev(&ti->at)))
        prev_block(ti);
}

static void table_iter_close(fc_iter *it)
{
    table_iter *ti = (table_iter *)it;
    fc_block_release(ti->block);
    bytes_free(&ti->at.key);
    free(ti);
}

static const fc_iter_ops OPS = {table_seek, table_first, table_last, table_next, table_prev, table_iter_close};

fc_iter *fc_table_iter(fc_table *t, const fc_read_options *read_options)
{
    table_iter *ti = malloc(sizeof *ti);
    if (ti == NULL)
        return NULL;
    *ti = (table_iter){.it.ops = &OPS, .t = t, .read_options = read_options ? read_options : &UNBOUNDED};
    return &ti->it;
}

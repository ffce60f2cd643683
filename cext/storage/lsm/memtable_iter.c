#include <stdlib.h>

#include "memtable_layout.h"

typedef struct mem_iter {
    fc_iter it;
    const fc_memtable *m;
    const fc_read_options *read_options;
    fc_skiplist_cursor at;
    uint32_t version;
} mem_iter;

static const fc_read_options UNBOUNDED = {0};

/* Position the iterator on a version of the current key. It becomes invalid if the key is out of bounds. */
static void set_current(mem_iter *mi, uint32_t version)
{
    const mem_version *v = mem_at(mi->m, version);
    const fc_read_options *read_options = mi->read_options;
    mi->version = version;
    mi->it.key = mi->at.item.key;
    mi->it.tag = v->tag;
    mi->it.value = (fc_slice){v->value, v->value_n};
    mi->it.valid = !(read_options->bounded_below && fc_key_compare(mi->it.key, read_options->lower) < 0) &&
                   !(read_options->bounded_above && fc_key_compare(mi->it.key, read_options->upper) >= 0);
}

static uint32_t newest(const mem_iter *mi) { return mem_newest(LOAD(mem_head(mi->at.item.value))); }

static void select_newest(mem_iter *mi, bool found)
{
    mi->it.valid = found;
    if (found)
        set_current(mi, newest(mi));
}

static void select_oldest(mem_iter *mi, bool found)
{
    mi->it.valid = found;
    if (found)
        set_current(mi, mem_version_of_depth(mi->m, newest(mi), 0));
}

static void mem_seek(fc_iter *it, fc_slice user, uint64_t tag)
{
    mem_iter *mi = (mem_iter *)it;
    if (mi->read_options->bounded_below && fc_key_compare(user, mi->read_options->lower) < 0) {
        user = mi->read_options->lower;
        tag = UINT64_MAX;
    }
    it->valid = fc_skiplist_seek(&mi->m->list, user, FC_SKIPLIST_GE, &mi->at);
    if (!it->valid)
        return;
    uint32_t version = newest(mi);
    if (fc_key_equal(mi->at.item.key, user))
        version = mem_version_at(mi->m, version, tag);
    if (version)
        set_current(mi, version);
    else
        select_newest(mi, fc_skiplist_next(&mi->m->list, &mi->at));
}

static void mem_first(fc_iter *it) { mem_seek(it, (fc_slice){"", 0}, UINT64_MAX); }

static void mem_last(fc_iter *it)
{
    mem_iter *mi = (mem_iter *)it;
    bool bounded = mi->read_options->bounded_above;
    fc_slice upper = bounded ? mi->read_options->upper : (fc_slice){"", 0};
    select_oldest(mi, fc_skiplist_seek(&mi->m->list, upper, bounded ? FC_SKIPLIST_LT : FC_SKIPLIST_LAST, &mi->at));
}

static void mem_next(fc_iter *it)
{
    mem_iter *mi = (mem_iter *)it;
    uint32_t older = mem_at(mi->m, mi->version)->older;
    if (older)
        set_current(mi, older);
    else
        select_newest(mi, fc_skiplist_next(&mi->m->list, &mi->at));
}

static void mem_prev(fc_iter *it)
{
    mem_iter *mi = (mem_iter *)it;
    uint32_t head = newest(mi), depth = mem_at(mi->m, mi->version)->depth;
    if (mi->version != head)
        set_current(mi, mem_version_of_depth(mi->m, head, depth + 1));
    else
        select_oldest(mi, fc_skiplist_prev(&mi->m->list, &mi->at));
}

static void mem_close(fc_iter *it) { free(it); }

static const fc_iter_ops OPS = {mem_seek, mem_first, mem_last, mem_next, mem_prev, mem_close};

fc_iter *fc_memtable_iter(const fc_memtable *m, const fc_read_options *read_options)
{
    mem_iter *mi = malloc(sizeof *mi);
    if (mi == NULL)
        return NULL;
    *mi = (mem_iter){.it.ops = &OPS, .m = m, .read_options = read_options ? read_options : &UNBOUNDED};
    return &mi->it;
}

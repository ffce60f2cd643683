/* Rebuilds a keyspace whose level assignment is unknown by merging all its tables into the last level. All versions and
 * tombstones are kept; only duplicates are dropped. Disjoint tables are chained into sorted runs to limit the number of
 * merge sources. */
#include <errno.h>
#include <stdlib.h>

#include "repair.h"

#define STEP_BYTES (1u << 20) /* Input processed per step. */

struct repair_merge {
    uint32_t keyspace;
    inventory_table *inputs; /* Sorted by smallest key. */
    size_t n;
    fc_table **tables;  /* Readers for `inputs`. */
    fc_table **chained; /* The same readers, grouped into sorted runs of tables whose keys do not overlap. */
    fc_level *chains;
    size_t chains_n;
    fc_range *ranges;
    size_t ranges_n;
    fc_iter *it;
    /* `last` is the previous key of the merge, and `from` is the key at which the current output table starts. */
    store_key last, from;
    uint64_t last_tag;
    bool any;
    fc_table_writer *writer;
    uint64_t table_bytes;
};

static const fc_read_options READ_OPTIONS = {.no_fill_cache = true};

/* --- opening ---------------------------------------------------------------------------------------------------- */

static int by_smallest(const void *a, const void *b)
{
    const inventory_table *x = a, *y = b;
    return fc_key_compare(x->meta.smallest, y->meta.smallest);
}

static int open_tables(fc_store_repair *r, repair_merge *m)
{
    for (size_t i = 0; i < m->n; i++) {
        char name[STORE_NAME];
        store_table_name(name, m->inputs[i].meta.number);
        int error = fc_table_open(r->disk, name, NULL, &r->codecs, NULL, &m->tables[i]);
        if (error < 0)
            return error;
        m->ranges_n += fc_table_ranges(m->tables[i])->n;
    }
    return 0;
}

/* Group the tables into runs of non-overlapping tables. Each table joins the first run that ends before its smallest
 * key. */
static int chain(repair_merge *m)
{
    size_t *chain_of = malloc((m->n + 1) * sizeof *chain_of), *last = malloc((m->n + 1) * sizeof *last), at = 0;
    int error = chain_of && last ? 0 : -ENOMEM;
    for (size_t i = 0; i < m->n && error == 0; i++) {
        size_t c = 0;
        while (c < m->chains_n && fc_key_compare(m->inputs[last[c]].meta.largest, m->inputs[i].meta.smallest) >= 0)
            c++;
        m->chains_n += c == m->chains_n;
        chain_of[i] = c;
        last[c] = i;
    }
    m->chains = calloc(m->chains_n + 1, sizeof *m->chains);
    if (m->chains == NULL)
        error = -ENOMEM;
    for (size_t c = 0; c < m->chains_n && error == 0; c++) {
        size_t from = at;
        for (size_t i = 0; i < m->n; i++)
            if (chain_of[i] == c)
                m->chained[at++] = m->tables[i];
        fc_level_init(&m->chains[c], m->chained + from, at - from);
    }
    free(chain_of);
    free(last);
    return error;
}

static int open_sources(repair_merge *m)
{
    fc_source *sources = malloc((m->chains_n + 1) * sizeof *sources);
    m->ranges = malloc((m->ranges_n + 1) * sizeof *m->ranges);
    int error = m->chains_n > FC_SOURCES_MAX ? FC_STORE_ESIZE : sources && m->ranges ? 0 : -ENOMEM;
    if (error == 0) {
        for (size_t c = 0; c < m->chains_n; c++)
            sources[c] = fc_source_level(&m->chains[c], &READ_OPTIONS);
        m->it = fc_merge_iter(sources, m->chains_n);
        error = m->it ? 0 : -ENOMEM;
    }
    for (size_t i = 0, at = 0; i < m->n && error == 0; i++) {
        const fc_range_set *set = fc_table_ranges(m->tables[i]);
        for (size_t k = 0; k < set->n; k++)
            m->ranges[at++] = set->ranges[k];
    }
    free(sources);
    return error;
}

static int begin(fc_store_repair *r, uint32_t id)
{
    repair_merge *m = calloc(1, sizeof *m);
    inventory_keyspace *ks = inventory_find(&r->inventory, id);
    fc_store_keyspace_options o;
    if (m == NULL)
        return -ENOMEM;
    r->merge = m;
    m->keyspace = id;
    bool known = store_options_get((fc_slice){ks->options.p, ks->options.n}, &o);
    m->table_bytes = known ? o.table_bytes : FC_STORE_KEYSPACE_OPTIONS.table_bytes;
    m->inputs = ks->tables;
    m->n = ks->n;
    ks->tables = NULL;
    ks->n = ks->cap = 0;
    if (m->n)
        qsort(m->inputs, m->n, sizeof *m->inputs, by_smallest);
    for (size_t i = 0; i < m->n; i++)
        r->report.bytes += m->inputs[i].meta.bytes;
    m->tables = calloc(m->n + 1, sizeof *m->tables);
    m->chained = calloc(m->n + 1, sizeof *m->chained);
    int error = m->tables && m->chained ? open_tables(r, m) : -ENOMEM;
    if (error == 0)
        error = chain(m);
    if (error == 0)
        error = open_sources(m);
    if (error == 0)
        fc_iter_first(m->it);
    return error < 0 ? error : 1;
}

void repair_merge_close(repair_merge *m)
{
    if (m == NULL)
        return;
    fc_table_writer_close(m->writer);
    fc_iter_close(m->it);
    for (size_t i = 0; m->tables && i < m->n; i++)
        fc_table_close(m->tables[i]);
    for (size_t i = 0; i < m->n; i++)
        free(m->inputs[i].bounds);
    free(m->inputs);
    free(m->tables);
    free(m->chained);
    free(m->chains);
    free(m->ranges);
    free(m->last.p);
    free(m->from.p);
    free(m);
}

/* --- writing ---------------------------------------------------------------------------------------------------- */

/* Finish the output, adding range tombstones clipped to [m->from, until). A NULL `until` is unbounded. */
static int finish_output(fc_store_repair *r, repair_merge *m, const fc_slice *until)
{
    int error = 0;
    fc_slice from = {m->from.p, m->from.n};
    for (size_t i = 0; i < m->ranges_n && error == 0; i++) {
        fc_range part = m->ranges[i];
        if (fc_key_compare(part.begin, from) < 0)
            part.begin = from;
        if (until && fc_key_compare(part.end, *until) > 0)
            part.end = *until;
        if (fc_key_compare(part.begin, part.end) < 0)
            error = fc_table_add_range(m->writer, &part);
    }
    if (error == 0)
        error = repair_writer_end(r, m->keyspace, FC_STORE_LEVELS - 1, m->writer);
    else
        fc_table_writer_close(m->writer);
    m->writer = NULL;
    if (error == 0 && until)
        error = store_key_set(&m->from, *until);
    return error;
}

static int write_entry(fc_store_repair *r, repair_merge *m)
{
    fc_iter *it = m->it;
    fc_slice last = {m->last.p, m->last.n};
    bool same_key = m->any && fc_key_equal(it->key, last);
    int error = 0;
    if (same_key && it->tag == m->last_tag)
        return 0;
    if (m->writer && !same_key && fc_table_writer_bytes(m->writer) >= m->table_bytes)
        error = finish_output(r, m, &it->key);
    if (error == 0 && m->writer == NULL)
        error = repair_writer(r, m->keyspace, &m->writer);
    if (error == 0)
        error = fc_table_add(m->writer, it->key, it->tag, it->value);
    if (error == 0 && !same_key)
        error = store_key_set(&m->last, it->key);
    m->last_tag = it->tag;
    m->any = true;
    return error;
}

/* Finish the merge and schedule the original tables to be moved to lost/. */
static int end(fc_store_repair *r, repair_merge *m)
{
    int error = m->it->error;
    if (error == 0 && m->writer == NULL && m->ranges_n)
        error = repair_writer(r, m->keyspace, &m->writer);
    if (error == 0 && m->writer)
        error = finish_output(r, m, NULL);
    for (size_t i = 0; i < m->n && error == 0; i++) {
        char name[STORE_NAME];
        bool ours = store_numbers_contain(&r->created, m->inputs[i].meta.number);
        store_table_name(name, m->inputs[i].meta.number);
        error = ours ? 0 : repair_move(r, name);
        r->report.bytes_done += m->inputs[i].meta.bytes;
    }
    r->report.keyspaces_rebuilt++;
    r->report.changed = true;
    repair_merge_close(m);
    r->merge = NULL;
    return error < 0 ? error : 1;
}

static int step(fc_store_repair *r, repair_merge *m)
{
    for (uint64_t bytes = 0; m->it->valid && bytes < STEP_BYTES; fc_iter_next(m->it)) {
        int error = write_entry(r, m);
        if (error < 0)
            return error;
        bytes += m->it->key.n + m->it->value.n;
    }
    return m->it->valid ? 1 : end(r, m);
}

/* Selecting keyspaces to rebuild */

static bool overlaps(inventory_keyspace *ks)
{
    inventory_sort_tables(ks);
    for (size_t i = 1; i < ks->n; i++)
        if (inventory_overlaps_previous(ks, i))
            return true;
    return false;
}

int repair_step_merge(fc_store_repair *r)
{
    if (r->merge)
        return step(r, r->merge);
    for (size_t i = 0; i < r->inventory.n; i++) {
        uint32_t id = r->inventory.keyspaces[i].id;
        repair_keyspace *k = repair_keyspace_of(r, id);
        if (k == NULL)
            return -ENOMEM;
        if (k->merged || (!k->rebuild && !overlaps(&r->inventory.keyspaces[i])))
            continue;
        k->merged = true;
        return begin(r, id);
    }
    return 0;
}

#include <errno.h>

#include "fc/base/array.h"
#include "internal.h"

/* Once an output table has 3/4 of its target size, end it at the next table boundary in the level below. If it extended
 * a few keys past that boundary, compacting it later would rewrite a whole extra table. */
#define NEARLY_FULL(bytes) ((bytes) / 4 * 3)

static int open_output(fc_compaction *c)
{
    if (c->writer)
        return 0;
    if (c->outputs_n == c->outputs_cap && !FC_ARRAY_GROW(c->outputs, c->outputs_cap, 8))
        return -ENOMEM;
    fc_compaction_output *out = &c->outputs[c->outputs_n];
    char name[FC_DISK_NAME_MAX + 1];
    *out = (fc_compaction_output){.number = c->options.new_number(c->options.ctx)};
    c->options.name(name, out->number);
    fc_table_options table = c->options.table;
    table.id = out->number;
    int error = fc_table_writer_open(c->options.disk, name, &table, &c->writer);
    /* Count the file as an output even after an error, so that cleanup deletes it. The exception is -EEXIST, because
     * this compaction did not create that file. */
    c->outputs_n += error != -EEXIST;
    return error;
}

/* Copy the properties, including the key bounds, which are freed with the writer. */
static int keep_properties(fc_compaction_output *out, const fc_table_properties *p)
{
    char *keys = malloc(p->smallest.n + p->largest.n + 1);
    if (keys == NULL)
        return -ENOMEM;
    out->properties = *p;
    out->properties.smallest = (fc_slice){memcpy(keys, p->smallest.p, p->smallest.n), p->smallest.n};
    out->properties.largest = (fc_slice){memcpy(keys + p->smallest.n, p->largest.p, p->largest.n), p->largest.n};
    return 0;
}

/* Write the range tombstones of `s` to the current output table, clipped to its key range [c->from, to). A NULL `to` is
 * unbounded. The part of a tombstone beyond `to` goes into the next table. */
static int write_ranges(fc_compaction *c, stripe *s, const fc_slice *to)
{
    for (; s->write_index < s->n; s->write_index++) {
        fc_range r = s->fragments[s->write_index];
        bool further = to && fc_key_compare(r.end, *to) > 0;
        if (to && fc_key_compare(r.begin, *to) >= 0)
            return 0;
        if (fc_key_compare(r.begin, bytes_slice(&c->from)) < 0)
            r.begin = bytes_slice(&c->from);
        r.end = further ? *to : r.end;
        if (s->number > 0 || compact_overlaps_below(c, r.begin, r.end)) {
            int error = open_output(c);
            if (error == 0)
                error = fc_table_add_range(c->writer, &r);
            if (error < 0)
                return error;
            c->counts.ranges_out++;
        }
        if (further)
            return 0;
    }
    return 0;
}

/* Finish the current output before the key `to`, which is NULL for the last output. */
static int end_output(fc_compaction *c, const fc_slice *to)
{
    int error = 0;
    fc_table_properties p;
    for (size_t i = 0; i < c->stripes_n && error == 0; i++)
        error = write_ranges(c, &c->stripes[i], to);
    if (error < 0)
        return error;
    if (c->writer) {
        error = fc_table_finish(c->writer, &p);
        if (error == 0)
            error = fc_table_writer_sync(c->writer);
        if (error == 0)
            error = keep_properties(&c->outputs[c->outputs_n - 1], &p);
        fc_table_writer_close(c->writer);
        c->writer = NULL;
        c->counts.bytes_written += error == 0 ? p.file_bytes : 0;
    }
    c->grandparent_bytes = 0;
    if (error == 0 && to && !bytes_set(&c->from, to->p, to->n))
        error = -ENOMEM;
    return error;
}

static bool anything_before(const fc_compaction *c, fc_slice key)
{
    for (size_t i = 0; i < c->stripes_n; i++) {
        const stripe *s = &c->stripes[i];
        if (s->write_index < s->n && fc_key_compare(s->fragments[s->write_index].begin, key) < 0)
            return true;
    }
    return c->writer != NULL;
}

/* Advance over the grandparent tables (those one level below the output level) that start at or before `key`, or over
 * all if it is NULL. Output tables are split at their boundaries as needed. */
static int advance_grandparents(fc_compaction *c, const fc_slice *key)
{
    const fc_pick_level *next = c->options.below;
    for (; c->options.below_n && c->grandparent_index < next->n; c->grandparent_index++) {
        const fc_table_meta *m = next->tables[c->grandparent_index].meta;
        if (key && fc_key_compare(m->smallest, *key) > 0)
            return 0;
        if (!anything_before(c, m->smallest)) {
            c->grandparent_bytes = m->bytes;
            continue;
        }
        bool full = c->writer && fc_table_writer_bytes(c->writer) >= NEARLY_FULL(c->options.table_bytes);
        bool overlap_exceeded = c->options.below_bytes && c->grandparent_bytes + m->bytes > c->options.below_bytes;
        int error = full || overlap_exceeded ? end_output(c, &m->smallest) : 0;
        if (error < 0)
            return error;
        c->grandparent_bytes += m->bytes;
    }
    return 0;
}

int compact_write(fc_compaction *c, bool first, fc_slice key, uint64_t tag, fc_slice value)
{
    int error = first ? advance_grandparents(c, &key) : 0;
    if (error == 0 && first && c->writer && fc_table_writer_bytes(c->writer) >= c->options.table_bytes)
        error = end_output(c, &key);
    if (error == 0)
        error = open_output(c);
    return error < 0 ? error : fc_table_add(c->writer, key, tag, value);
}

int compact_write_end(fc_compaction *c)
{
    int error = c->stripes_n ? advance_grandparents(c, NULL) : 0;
    return error < 0 ? error : end_output(c, NULL);
}

#include <errno.h>

#include "bytes.h"
#include "merge_internal.h"

/* The iterator steps over at most this many invisible entries (overwritten, deleted or newer than the snapshot) in a
 * row. It then seeks, which is faster for long runs. */
#define STEPS_MAX 16u

/* An iterator over the entries that one snapshot sees.
 *
 * Its saved position consists of the key `at` and the tag (sequence number and type) `at_tag`. Forward iteration
 * resumes at that position, and reverse iteration just before it. A key's versions sort by descending tag, so a tag of
 * UINT64_MAX is before all of them and a tag of 0 is after all of them. */
typedef struct view {
    fc_view v;
    /* The merging iterator or, for a single source without range tombstones, that source's own iterator. */
    fc_iter *merge;
    fc_view_options options;
    fc_source *covers; /* Sources that have range tombstones. */
    size_t cover_n;
    fc_range_cover cover;
    /* `at` is the key of the saved position. In reverse iteration, `found` and `value` are copies of the current key
     * and value. */
    bytes at, found, value;
    uint64_t at_tag;
    bool at_end; /* Reverse iteration starts from the last key instead of the saved position. */
    bool backwards;
    uint32_t run;     /* Entries skipped during the current seek or step; limited by skip_max. */
    uint32_t covered; /* Consecutive entries covered by a range tombstone. */
} view;

fc_view *fc_view_open(const fc_source *sources, size_t n, const fc_view_options *options)
{
    view *v = calloc(1, sizeof *v);
    fc_source *covers = calloc(n + 1, sizeof *covers);
    fc_iter *merge = n == 1 && !sources[0].cover ? sources[0].points : fc_merge_iter(sources, n);
    if (v == NULL || covers == NULL || merge == NULL) {
        free(v);
        free(covers);
        fc_iter_close(merge);
        return NULL;
    }
    v->merge = merge;
    v->options = *options;
    v->covers = covers;
    for (size_t i = 0; i < n; i++)
        if (sources[i].cover)
            covers[v->cover_n++] = sources[i];
    return &v->v;
}

void fc_view_close(fc_view *public)
{
    view *v = (view *)public;
    if (v == NULL)
        return;
    fc_iter_close(v->merge);
    bytes_free(&v->at);
    bytes_free(&v->found);
    bytes_free(&v->value);
    free(v->covers);
    free(v);
}

static void fail(view *v, int error)
{
    v->v.valid = false;
    v->v.error = error;
}

static bool save_position(view *v, fc_slice key, uint64_t tag)
{
    v->at_tag = tag;
    v->at_end = false;
    if (bytes_set(&v->at, key.p, key.n))
        return true;
    fail(v, -ENOMEM);
    return false;
}

/* Return the sequence number of the newest range tombstone that covers `key`, or 0. */
static uint64_t covering_seq(view *v, fc_slice key)
{
    if (v->cover_n == 0)
        return 0;
    if (!fc_range_cover_contains(&v->cover, key)) {
        v->cover = (fc_range_cover){.from_open = true, .until_open = true, .known = true};
        for (size_t i = 0; i < v->cover_n; i++) {
            fc_range_cover one;
            v->covers[i].cover(v->covers[i].owner, key, v->options.snapshot, &one);
            fc_range_cover_combine(&v->cover, &one);
        }
    }
    return v->cover.seq;
}

/* Return whether a key's newest visible version is neither deleted nor expired. */
static bool is_live(view *v, fc_slice key, uint64_t tag, fc_slice stored)
{
    bool covered = fc_tag_seq(tag) < covering_seq(v, key);
    v->covered = covered ? v->covered + 1 : 0;
    if (!fc_value_split(tag, stored, &v->v.value, &v->v.expires_ms)) {
        fail(v, FC_TABLE_ECORRUPT);
        return false;
    }
    return !covered && fc_value_is_live(tag, v->v.expires_ms, v->options.now_ms);
}

/* Count a skipped entry. Returns true and sets FC_VIEW_ESKIPPED if skip_max is exceeded. */
static bool skip_limit_reached(view *v)
{
    v->v.skipped++;
    if (++v->run <= v->options.skip_max || v->options.skip_max == 0)
        return false;
    fail(v, FC_VIEW_ESKIPPED);
    return true;
}

/* If range tombstones have hidden more than STEPS_MAX entries in a row, seek past the deleted range instead of stepping
 * through it. Returns whether a seek happened. */
static bool skip_deleted_range(view *v)
{
    if (v->covered <= STEPS_MAX || !v->cover.known || !v->merge->valid)
        return false;
    v->covered = 0;
    merge_skip(v->merge, &v->cover);
    return true;
}

/* Forward iteration */

/* Skip an entry that is overwritten or newer than the snapshot. After STEPS_MAX single steps, seek over the key's other
 * such versions at once. Returns false if out of memory. */
static bool skip_entry(view *v, uint32_t *steps)
{
    fc_iter *m = v->merge;
    if (++*steps <= STEPS_MAX) {
        fc_iter_next(m);
        return true;
    }
    *steps = 0;
    bool past = v->at_tag == 0 && fc_key_equal(m->key, bytes_slice(&v->at));
    if (!past && !save_position(v, m->key, fc_tag_seek(v->options.snapshot)))
        return false;
    fc_iter_seek(m, bytes_slice(&v->at), v->at_tag);
    return true;
}

/* Advance to the next entry that the snapshot sees and that is neither deleted nor expired. A v->at_tag of 0 means that
 * the key v->at has already been handled, so its remaining versions are skipped. */
static void find_forwards(view *v)
{
    fc_iter *m = v->merge;
    uint32_t steps = 0;
    v->v.error = 0;
    v->v.valid = false;
    while (m->valid) {
        bool past = v->at_tag == 0 && fc_key_equal(m->key, bytes_slice(&v->at));
        if (past || fc_tag_seq(m->tag) > v->options.snapshot) {
            if (!skip_entry(v, &steps))
                return;
        } else if (is_live(v, m->key, m->tag, m->value)) {
            v->v.key = m->key;
            v->v.tag = m->tag;
            v->v.valid = true;
            return;
        } else if (v->v.error < 0 || !save_position(v, m->key, 0)) {
            return;
        } else if (!skip_deleted_range(v)) {
            fc_iter_next(m);
        }
        if (m->valid && skip_limit_reached(v)) { /* Save the position for the next call. */
            past = v->at_tag == 0 && fc_key_equal(m->key, bytes_slice(&v->at));
            if (!past)
                save_position(v, m->key, m->tag);
            return;
        }
    }
    v->v.error = m->error;
}

static void go_forwards(view *v)
{
    v->run = v->covered = 0;
    v->backwards = false;
    fc_iter_seek(v->merge, bytes_slice(&v->at), v->at_tag);
    find_forwards(v);
}

void fc_view_seek(fc_view *public, fc_slice key)
{
    view *v = (view *)public;
    if (save_position(v, key, UINT64_MAX))
        go_forwards(v);
}

void fc_view_first(fc_view *public) { fc_view_seek(public, (fc_slice){"", 0}); }

void fc_view_next(fc_view *public)
{
    view *v = (view *)public;
    if (v->v.valid && !save_position(v, v->v.key, 0))
        return;
    if (!v->v.valid || v->backwards) {
        go_forwards(v);
        return;
    }
    v->run = v->covered = 0;
    fc_iter_next(v->merge);
    find_forwards(v);
}

/* Reverse iteration */

/* Copy the tag and value of the merging iterator's current entry. */
static bool save_entry(view *v)
{
    v->v.tag = v->merge->tag;
    if (bytes_set(&v->value, v->merge->value.p, v->merge->value.n))
        return true;
    fail(v, -ENOMEM);
    return false;
}

/* Move backward through the current key's versions, saving the newest visible one, and stop on the previous key.
 * Returns false at the start of the data or on error. */
static bool read_key_backwards(view *v, bool *seen)
{
    fc_iter *m = v->merge;
    *seen = false;
    if (m->valid && !bytes_set(&v->found, m->key.p, m->key.n)) {
        fail(v, -ENOMEM);
        return false;
    }
    bool here = m->valid;
    fc_slice key = bytes_slice(&v->found);
    for (uint32_t steps = 0; m->valid && fc_key_equal(m->key, key); fc_iter_prev(m)) {
        bool visible = fc_tag_seq(m->tag) <= v->options.snapshot;
        if (visible && !save_entry(v))
            return false;
        *seen = *seen || visible;
        if (++steps <= STEPS_MAX)
            continue;
        fc_iter_seek(m, key, fc_tag_seek(v->options.snapshot));
        if (m->valid && fc_key_equal(m->key, key) && !save_entry(v))
            return false;
        if (m->error == 0)
            fc_iter_seek_before(m, key, UINT64_MAX);
        break;
    }
    v->v.error = m->error;
    return here && m->error == 0;
}

static void find_backwards(view *v)
{
    bool seen;
    v->v.error = 0;
    v->v.valid = false;
    while (read_key_backwards(v, &seen)) {
        fc_slice key = bytes_slice(&v->found);
        if (seen && is_live(v, key, v->v.tag, bytes_slice(&v->value))) {
            v->v.key = key;
            v->v.valid = true;
            return;
        }
        if (v->v.error < 0 || !save_position(v, key, UINT64_MAX) || skip_limit_reached(v))
            return;
        skip_deleted_range(v);
    }
}

static void go_backwards(view *v)
{
    fc_iter *m = v->merge;
    v->run = v->covered = 0;
    v->backwards = true;
    if (v->at_end)
        fc_iter_last(m);
    else
        fc_iter_seek_before(m, bytes_slice(&v->at), v->at_tag);
    find_backwards(v);
}

void fc_view_seek_back(fc_view *public, fc_slice key)
{
    view *v = (view *)public;
    if (save_position(v, key, 0))
        go_backwards(v);
}

void fc_view_last(fc_view *public)
{
    view *v = (view *)public;
    v->at_end = true;
    go_backwards(v);
}

void fc_view_prev(fc_view *public)
{
    view *v = (view *)public;
    if (v->v.valid && !save_position(v, v->v.key, UINT64_MAX))
        return;
    if (!v->v.valid || !v->backwards) {
        go_backwards(v);
        return;
    }
    v->run = v->covered = 0;
    find_backwards(v);
}

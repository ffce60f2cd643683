#include "fc/storage/range_set.h"

#include <stdlib.h>

size_t fc_range_set_bytes(size_t n) { return n * (sizeof(fc_range) + 3 * sizeof(fc_slice)); }

static int by_begin(const void *a, const void *b)
{
    const fc_range *x = a, *y = b;
    int c = fc_key_compare(x->begin, y->begin);
    return c ? c : (x->seq > y->seq) - (x->seq < y->seq);
}

static int by_key(const void *a, const void *b)
{
    const fc_slice *x = a, *y = b;
    return fc_key_compare(*x, *y);
}

static fc_slice fill_max_end(const fc_range *ranges, fc_slice *max_end, size_t from, size_t to)
{
    size_t middle = from + (to - from) / 2;
    fc_slice largest = ranges[middle].end;
    if (from < middle) {
        fc_slice left = fill_max_end(ranges, max_end, from, middle);
        largest = fc_key_compare(left, largest) > 0 ? left : largest;
    }
    if (middle + 1 < to) {
        fc_slice right = fill_max_end(ranges, max_end, middle + 1, to);
        largest = fc_key_compare(right, largest) > 0 ? right : largest;
    }
    return max_end[middle] = largest;
}

void fc_range_set_init(fc_range_set *s, void *memory, const fc_range *ranges, size_t n)
{
    fc_range *sorted = memory;
    fc_slice *max_end = (fc_slice *)(void *)(sorted + n), *boundaries = max_end + n;
    *s = (fc_range_set){sorted, max_end, boundaries, n};
    if (n == 0)
        return;
    memcpy(sorted, ranges, n * sizeof *ranges);
    qsort(sorted, n, sizeof *sorted, by_begin);
    for (size_t i = 0; i < n; i++) {
        boundaries[2 * i] = sorted[i].begin;
        boundaries[2 * i + 1] = sorted[i].end;
    }
    qsort(boundaries, 2 * n, sizeof *boundaries, by_key);
    fill_max_end(sorted, max_end, 0, n);
}

/* Search the interval tree for the newest visible tombstone that covers `key`. The recursion depth is log2(n). */
static uint64_t highest(const fc_range_set *s, size_t from, size_t to, fc_slice key, uint64_t snapshot, uint64_t best)
{
    while (from < to) {
        size_t middle = from + (to - from) / 2;
        const fc_range *r = &s->ranges[middle];
        if (fc_key_compare(s->max_end[middle], key) <= 0)
            return best;
        best = highest(s, from, middle, key, snapshot, best);
        if (fc_key_compare(r->begin, key) > 0)
            return best;
        if (r->seq > best && r->seq <= snapshot && fc_key_compare(key, r->end) < 0)
            best = r->seq;
        from = middle + 1;
    }
    return best;
}

uint64_t fc_range_set_seq(const fc_range_set *s, fc_slice key, uint64_t snapshot)
{
    return highest(s, 0, s->n, key, snapshot, 0);
}

void fc_range_set_cover(const fc_range_set *s, fc_slice key, uint64_t snapshot, fc_range_cover *out)
{
    size_t above = 0, to = 2 * s->n;
    while (above < to) { /* Find the first tombstone start or end that is greater than `key`. */
        size_t middle = above + (to - above) / 2;
        if (fc_key_compare(s->boundaries[middle], key) <= 0)
            above = middle + 1;
        else
            to = middle;
    }
    *out = (fc_range_cover){.seq = fc_range_set_seq(s, key, snapshot),
                            .from_open = above == 0,
                            .until_open = above == 2 * s->n,
                            .known = true};
    if (!out->from_open)
        out->from = s->boundaries[above - 1];
    if (!out->until_open)
        out->until = s->boundaries[above];
}

void fc_range_cover_combine(fc_range_cover *c, const fc_range_cover *other)
{
    c->known = c->known && other->known;
    if (other->seq > c->seq)
        c->seq = other->seq;
    if (!other->from_open && (c->from_open || fc_key_compare(other->from, c->from) > 0)) {
        c->from = other->from;
        c->from_open = false;
    }
    if (!other->until_open && (c->until_open || fc_key_compare(other->until, c->until) < 0)) {
        c->until = other->until;
        c->until_open = false;
    }
}

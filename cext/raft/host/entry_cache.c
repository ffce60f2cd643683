/* Bounds the log in memory. Applied entries are evicted, and read from the WAL if a lagging follower needs them. After
 * a restart, all entries start out evicted. A group's marks locate them, and tell how much of the WAL can be deleted.
 */
#include <errno.h>

#include "fc/base/array.h"
#include "internal.h"

#define CACHE_FACTOR 8u /* The size of the cache as a multiple of retained_bytes. */

static void prune_marks(group *g)
{
    uint32_t obsolete = 0;
    while (obsolete + 1 < g->marks_len && g->marks[obsolete + 1].first <= g->saved.snapshot_index + 1)
        obsolete++;
    g->marks_len -= obsolete;
    memmove(g->marks, g->marks + obsolete, g->marks_len * sizeof *g->marks);
}

/* Record that the group's log entries from index `first` are stored at or after WAL position `begin`. A mark close
 * to the previous one is skipped. Returns false if out of memory. */
bool raft_group_mark(group *g, uint64_t first, fc_wal_pos begin)
{
    if (first <= g->saved.snapshot_index + 1)
        g->marks_len = 0;
    while (g->marks_len && g->marks[g->marks_len - 1].first >= first)
        g->marks_len--;
    uint64_t spacing = g->h->o.log.segment_bytes / 8 < MARK_BYTES ? g->h->o.log.segment_bytes / 8 : MARK_BYTES;
    if (g->marks_len && begin - g->marks[g->marks_len - 1].begin < spacing)
        return true;
    if (g->marks_len == g->marks_cap && !FC_ARRAY_GROW(g->marks, g->marks_cap, 4))
        return false;
    g->marks[g->marks_len++] = (mark){first, begin};
    prune_marks(g);
    return true;
}

static const mark *mark_of(const group *g, uint64_t index)
{
    uint32_t low = 0, high = g->marks_len - 1;
    while (low < high) {
        uint32_t middle = high - (high - low) / 2;
        if (g->marks[middle].first <= index)
            low = middle;
        else
            high = middle - 1;
    }
    return &g->marks[low];
}

void raft_cache_evict(group *g)
{
    fc_raft_status s = fc_raft_status_of(g->r);
    uint64_t upto = g->last_applied < s.written_index ? g->last_applied : s.written_index;
    uint64_t share = CACHE_FACTOR * g->h->o.retained_bytes / g->h->groups.len;
    for (uint64_t i = s.evicted_index; i < upto && fc_raft_bytes(g->r, i, upto) > share; i++)
        if (!fc_raft_evict(g->r, mark_of(g, i + 1)->first == i + 1))
            return;
}

/* Copy a record's entries from *next to `last`. The WAL also has entries that were truncated later, but an index and a
 * term identify an entry. Returns 0 or an error. */
static int copy_entries(const group *g, fc_slice record, uint64_t term, uint64_t *next, uint64_t last, fc_grow *out)
{
    save_head s;
    const char *end = record.p + record.n, *p = raft_save_head_read(&s, record.p, end);
    for (uint32_t i = 0; p && s.number == g->number && i < s.count && *next <= last; i++) {
        fc_raft_entry e;
        if (!(p = fc_raft_entry_read(&e, p, end)) || s.first + i != *next || e.term != term)
            continue;
        if (!fc_raft_entry_write(out, &e))
            return -ENOMEM;
        ++*next;
    }
    return p ? 0 : FC_WAL_EFORMAT;
}

uint32_t raft_cache_read(group *g, uint64_t first, uint64_t last, fc_grow *out)
{
    const mark *m = mark_of(g, first);
    uint64_t term = fc_raft_term_at(g->r, first), next = first;
    if (m + 1 < g->marks + g->marks_len && m[1].first <= last)
        last = m[1].first - 1;
    while (fc_raft_term_at(g->r, last) != term)
        last--;
    fc_wal_reader *reader = NULL;
    fc_wal_record record;
    int error = fc_wal_reader_open_at(g->h->journal.wal, m->begin, &reader);
    while (!error && next <= last && (error = fc_wal_reader_next(reader, &record)) == 1)
        error = record.type == RECORD_SAVE ? copy_entries(g, record.payload, term, &next, last, out) : 0;
    if (reader)
        fc_wal_reader_close(reader);
    if (error && error != -EMFILE && error != -ENFILE && error != -ENOMEM)
        raft_health_failed(g->h, error);
    return (uint32_t)(next - first);
}

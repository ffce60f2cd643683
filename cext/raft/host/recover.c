/* Rebuilds the state and log of each Raft group from the WAL at startup.
 *
 * Records are replayed in order, and a group's last record has its current state. Because old WAL segments are deleted,
 * the oldest remaining entries may have gaps. Such entries are already part of a snapshot, and are discarded when a
 * later record raises snapshot_index. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/array.h"
#include "fc/base/varint.h"
#include "internal.h"

#define OFFLINE FC_WAL_NOTHING /* The position of the records of an offline journal, which cannot read them again. */

static uint64_t first_of(const image *i, uint32_t run) { return run ? i->runs[run - 1].last + 1 : i->first; }

/* Return the term of the entry at `index`, or 0 if there is none. */
static uint64_t term_at(const image *i, uint64_t index)
{
    if (index < i->first || index >= i->first + i->count)
        return 0;
    uint32_t run = i->len - 1;
    while (first_of(i, run) > index)
        run--;
    return i->runs[run].entry.term;
}

static void truncate_from(image *i, uint64_t first)
{
    while (i->len && first_of(i, i->len - 1) >= first)
        free((char *)i->runs[--i->len].entry.p);
    if (i->len && i->runs[i->len - 1].last >= first)
        i->runs[i->len - 1].last = first - 1;
    i->count = first_of(i, i->len) - i->first;
}

static void drop_through(image *i, uint64_t upto)
{
    if (!i->len || upto < i->first)
        return;
    uint64_t end = i->first + i->count;
    uint32_t n = 0;
    while (n < i->len && i->runs[n].last <= upto)
        free((char *)i->runs[n++].entry.p);
    i->len -= n;
    memmove(i->runs, i->runs + n, i->len * sizeof *i->runs);
    i->first = upto < end ? upto + 1 : end;
    i->count = end - i->first;
}

void raft_image_free(image *i)
{
    truncate_from(i, 0);
    free(i->runs);
    free(i);
}

bool raft_image_delete(id_map *images, uint64_t number)
{
    image *i = raft_id_map_find(images, number);
    if (!i)
        return false;
    raft_id_map_remove(images, number);
    raft_image_free(i);
    return true;
}

fc_wal_pos raft_image_begin(const image *i) { return i->len ? i->runs[0].begin : i->latest; }

/* Add a Raft entry from the WAL to the recovered log. If its index already exists with a different term, the log is
 * truncated there first. If the term is the same, later entries are kept: the entry is a copy that was made to free old
 * WAL segments, and a crash may have prevented the later ones from being copied. */
static int put(image *i, uint64_t index, const fc_raft_entry *e, fc_wal_pos begin)
{
    if (index < i->first + i->count && term_at(i, index) == e->term)
        return 0;
    truncate_from(i, index);
    bool needs_payload = begin == OFFLINE || e->kind == FC_RAFT_MEMBERSHIP;
    recovered_run *run = i->len ? &i->runs[i->len - 1] : NULL;
    if (run && !needs_payload && !run->entry.p && run->entry.term == e->term && begin - run->begin < MARK_BYTES) {
        run->entry.n += e->n;
        run->last = index;
    } else {
        char *p = NULL;
        if ((i->len == i->cap && !FC_ARRAY_GROW(i->runs, i->cap, 16)) || (needs_payload && !(p = malloc(e->n + 1))))
            return -ENOMEM;
        i->runs[i->len] = (recovered_run){*e, index, begin};
        i->runs[i->len++].entry.p = p ? memcpy(p, e->p, e->n) : NULL;
    }
    i->count++;
    return 0;
}

static image *image_of(id_map *images, uint64_t number)
{
    image *i = raft_id_map_find(images, number);
    if (i || !(i = calloc(1, sizeof *i)))
        return i;
    i->number = number;
    if (raft_id_map_add(images, i) == 0)
        return i;
    free(i);
    return NULL;
}

static int on_save(id_map *images, const fc_wal_record *record, fc_wal_pos begin)
{
    const char *p = record->payload.p, *end = p + record->payload.n;
    save_head s;
    if (!(p = raft_save_head_read(&s, p, end)))
        return FC_WAL_EFORMAT;
    image *i = image_of(images, s.number);
    if (!i)
        return -ENOMEM;
    i->state = s.state;
    i->latest = begin;
    i->known = true;
    drop_through(i, s.state.snapshot_index);
    if (!i->len || s.first > i->first + i->count || s.first < i->first) {
        truncate_from(i, 0);
        i->first = s.first;
    }
    for (uint32_t n = 0; n < s.count; n++) {
        fc_raft_entry e;
        if (!(p = fc_raft_entry_read(&e, p, end)))
            return FC_WAL_EFORMAT;
        int error = put(i, s.first + n, &e, begin);
        if (error < 0)
            return error;
    }
    truncate_from(i, s.last + 1);
    return p == end ? 0 : FC_WAL_EFORMAT;
}

static int on_delete_group(id_map *images, const fc_wal_record *record)
{
    uint64_t number;
    if (!fc_get_varint(record->payload.p, record->payload.p + record->payload.n, &number))
        return FC_WAL_EFORMAT;
    raft_image_delete(images, number);
    return 0;
}

static int on_record(id_map *images, const fc_wal_record *record, fc_wal_pos begin)
{
    return record->type == RECORD_SAVE           ? on_save(images, record, begin)
           : record->type == RECORD_DELETE_GROUP ? on_delete_group(images, record)
                                                 : FC_WAL_EFORMAT;
}

int raft_journal_recover(host *h)
{
    fc_wal_report report;
    fc_wal_get_report(h->journal.wal, &report);
    fc_wal_reader *reader;
    int error = fc_wal_reader_open(h->journal.wal, 0, &reader);
    if (error < 0)
        return error;
    fc_wal_record record;
    fc_wal_pos begin = report.first;
    while (error == 0 && (error = fc_wal_reader_next(reader, &record)) == 1) {
        error = on_record(&h->images, &record, begin);
        begin = record.pos;
    }
    fc_wal_reader_close(reader);
    h->journal.end = begin;
    return error;
}

/* Align a group's recovered log with the state machine's snapshot, which may be newer than the log records. If the log
 * lacks the snapshot's last entry, it is reset to start after the snapshot. Returns 0, or -EINVAL if entries are
 * missing between the two. */
int raft_image_reconcile(image *i, const fc_raft_snapshot_meta *snapshot)
{
    fc_raft_state *s = &i->state;
    /* The log was discarded during power-loss recovery, so leave it empty until the leader sends a snapshot. */
    if (!s->snapshot_index && s->loss_count)
        return 0;
    if (s->snapshot_index > 1 && snapshot->index < s->snapshot_index)
        return -EINVAL;
    bool log_matches = snapshot->term && term_at(i, snapshot->index) == snapshot->term;
    if (snapshot->index > s->snapshot_index && !log_matches) {
        truncate_from(i, 0);
        s->snapshot_index = snapshot->index;
        s->snapshot_term = snapshot->term;
        s->members = snapshot->members;
        if (s->current_term < snapshot->term) {
            s->current_term = snapshot->term;
            s->voted_for = 0;
        }
    }
    drop_through(i, s->snapshot_index);
    if (i->len && i->first != s->snapshot_index + 1)
        return -EINVAL;
    uint64_t last = s->snapshot_index + i->count;
    if (s->commit_index < snapshot->index)
        s->commit_index = snapshot->index;
    /* If a crash interrupted the last write, the saved commit index may be beyond the recovered entries. */
    if (s->commit_index > last)
        s->commit_index = last;
    return 0;
}

/* --- reading a log without a host --------------------------------------------------------------------------------- */

struct fc_raft_journal {
    id_map images;
};

fc_raft_journal *fc_raft_journal_new(void) { return calloc(1, sizeof(fc_raft_journal)); }

void fc_raft_journal_free(fc_raft_journal *j)
{
    for (uint32_t n = 0; n < j->images.len; n++)
        raft_image_free(j->images.all[n]);
    raft_id_map_free(&j->images);
    free(j);
}

int fc_raft_journal_add(fc_raft_journal *j, const fc_wal_record *record)
{
    return on_record(&j->images, record, OFFLINE);
}

bool fc_raft_journal_has(const fc_raft_journal *j, uint64_t number) { return raft_id_map_find(&j->images, number); }

fc_raft_span fc_raft_journal_reconcile(fc_raft_journal *j, uint64_t number, uint64_t index, uint64_t term)
{
    image *i = raft_id_map_find(&j->images, number);
    if (!i)
        return (fc_raft_span){0};
    if (!term)
        term = term_at(i, index);
    /* Whether the start of the log is missing: the first recovered entry is after the requested `index`, and there is a
     * gap between the saved snapshot and that entry. */
    bool lacks_start = i->len && i->first > index && i->first > i->state.snapshot_index + 1;
    bool has_gap = lacks_start ? i->first > index + 1
                               : raft_image_reconcile(i, &(fc_raft_snapshot_meta){.index = index, .term = term}) < 0;
    return (fc_raft_span){.has_gap = has_gap, .first = i->first, .count = i->count};
}

fc_raft_entry fc_raft_journal_entry(const fc_raft_journal *j, uint64_t number, uint64_t index)
{
    const image *i = raft_id_map_find(&j->images, number);
    return i->runs[index - i->first].entry;
}

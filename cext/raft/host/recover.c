/* What the log has of each group when a host begins.
 *
 * Records are read in order, and a group's last one has its state. What comes first may be the rest of a history whose
 * beginning has been cut off: it is behind a copy, and falls away as the state moves on. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/varint.h"
#include "internal.h"

static void cut(image *i, uint64_t first)
{
    while (i->len && i->first + i->len > first)
        free((char *)i->entries[--i->len].entry.p);
}

static void drop(image *i, uint64_t upto)
{
    uint32_t n = 0;
    while (n < i->len && i->first + n <= upto)
        free((char *)i->entries[n++].entry.p);
    if (!n)
        return;
    memmove(i->entries, i->entries + n, (i->len - n) * sizeof *i->entries);
    i->len -= n;
    i->first += n;
}

void image_free(image *i)
{
    cut(i, 0);
    free(i->entries);
    free(i);
}

fc_wal_pos image_begin(const image *i)
{
    fc_wal_pos begin = i->latest;
    for (uint32_t n = 0; n < i->len; n++)
        begin = i->entries[n].begin < begin ? i->entries[n].begin : begin;
    return begin;
}

static int add(image *i, const fc_raft_entry *e, fc_wal_pos begin)
{
    if (i->len == i->cap) {
        uint32_t cap = i->cap ? i->cap * 2 : 16;
        kept_entry *entries = realloc(i->entries, cap * sizeof *entries);
        if (!entries)
            return -ENOMEM;
        i->entries = entries;
        i->cap = cap;
    }
    char *p = malloc(e->n + 1);
    if (!p)
        return -ENOMEM;
    memcpy(p, e->p, e->n);
    i->entries[i->len] = (kept_entry){*e, begin};
    i->entries[i->len++].entry.p = p;
    return 0;
}

/* An entry that is there already, with the same term, is the same: then what follows it stays as well. A record of a
 * group that was written once more may be all that a crash has left of several. */
static int put(image *i, uint64_t index, const fc_raft_entry *e, fc_wal_pos begin)
{
    if (index < i->first + i->len) {
        kept_entry *known = &i->entries[index - i->first];
        if (known->entry.term == e->term) {
            known->begin = begin;
            return 0;
        }
        cut(i, index);
    }
    return add(i, e, begin);
}

static image *image_of(directory *images, uint64_t number)
{
    image *i = directory_find(images, number);
    if (i || !(i = calloc(1, sizeof *i)))
        return i;
    i->number = number;
    if (directory_add(images, i) == 0)
        return i;
    free(i);
    return NULL;
}

static int on_save(directory *images, const fc_wal_record *record, fc_wal_pos begin)
{
    const char *p = record->payload.p, *end = p + record->payload.n;
    save_head s;
    if (!(p = save_head_read(&s, p, end)))
        return FC_WAL_EFORMAT;
    image *i = image_of(images, s.number);
    if (!i)
        return -ENOMEM;
    i->state = s.state;
    i->latest = begin;
    i->known = true;
    drop(i, s.state.base);
    if (!i->len || s.first > i->first + i->len || s.first < i->first) {
        cut(i, 0);
        i->first = s.first;
    }
    for (uint32_t n = 0; n < s.count; n++) {
        fc_raft_entry e;
        if (!(p = save_entry_read(&e, p, end)))
            return FC_WAL_EFORMAT;
        int error = put(i, s.first + n, &e, begin);
        if (error < 0)
            return error;
    }
    cut(i, s.last + 1);
    return p == end ? 0 : FC_WAL_EFORMAT;
}

static int on_forget(directory *images, const fc_wal_record *record)
{
    uint64_t number;
    if (!fc_get_varint(record->payload.p, record->payload.p + record->payload.n, &number))
        return FC_WAL_EFORMAT;
    image *i = directory_find(images, number);
    if (i) {
        directory_remove(images, number);
        image_free(i);
    }
    return 0;
}

static int on_record(directory *images, const fc_wal_record *record, fc_wal_pos begin)
{
    return record->type == RECORD_SAVE     ? on_save(images, record, begin)
           : record->type == RECORD_FORGET ? on_forget(images, record)
                                           : FC_WAL_EFORMAT;
}

int journal_recover(host *h)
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

/* The copy stands for more than the log says was given up, after a crash between the two, or when it came from another
 * node: then the log begins behind it. */
int image_follow(image *i, const fc_raft_copy *copy)
{
    fc_raft_state *s = &i->state;
    if (!s->base && s->losses) /* others had forgotten what the copy has: this member waits for theirs */
        return 0;
    if (s->base > 1 && copy->index < s->base)
        return -EINVAL;
    bool has_it = copy->index == s->base || (copy->index >= i->first && copy->index < i->first + i->len &&
                                             i->entries[copy->index - i->first].entry.term == copy->term);
    if (copy->index > s->base && !has_it) {
        cut(i, 0);
        s->base = copy->index;
        s->base_term = copy->term;
        s->members = copy->members;
        if (s->term < copy->term) {
            s->term = copy->term;
            s->vote = 0;
        }
    }
    drop(i, s->base);
    if (i->len && i->first != s->base + 1)
        return -EINVAL;
    uint64_t last = s->base + i->len;
    if (s->commit < copy->index)
        s->commit = copy->index;
    if (s->commit > last) /* the end of what it was saved with is missing */
        s->commit = last;
    return 0;
}

/* --- reading a log without a host --------------------------------------------------------------------------------- */

struct fc_raft_journal {
    directory images;
};

fc_raft_journal *fc_raft_journal_new(void) { return calloc(1, sizeof(fc_raft_journal)); }

void fc_raft_journal_free(fc_raft_journal *j)
{
    for (uint32_t n = 0; n < j->images.len; n++)
        image_free(j->images.all[n]);
    free(j->images.all);
    free(j);
}

int fc_raft_journal_add(fc_raft_journal *j, const fc_wal_record *record) { return on_record(&j->images, record, 0); }

bool fc_raft_journal_has(const fc_raft_journal *j, uint64_t number) { return directory_find(&j->images, number); }

fc_raft_span fc_raft_journal_follow(fc_raft_journal *j, uint64_t number, uint64_t index, uint64_t term)
{
    image *i = directory_find(&j->images, number);
    if (!i)
        return (fc_raft_span){0};
    if (!term && index >= i->first && index < i->first + i->len)
        term = i->entries[index - i->first].entry.term;
    bool lacks_start = i->len && i->first > index && i->first > i->state.base + 1; /* The records before are lost. */
    bool has_gap =
        lacks_start ? i->first > index + 1 : image_follow(i, &(fc_raft_copy){.index = index, .term = term}) < 0;
    return (fc_raft_span){.has_gap = has_gap, .first = i->first, .count = i->len};
}

fc_raft_entry fc_raft_journal_entry(const fc_raft_journal *j, uint64_t number, uint64_t index)
{
    const image *i = directory_find(&j->images, number);
    return i->entries[index - i->first].entry;
}

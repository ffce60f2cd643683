/* Persists the state and log entries of all Raft groups in one shared write-ahead log (WAL).
 *
 * One write of a group's state and new entries is called a save. It takes one WAL record, or several if it is large.
 * All records of an event loop iteration are synced together, and a group is notified once its whole save is durable.
 *
 * Every record repeats the group's full persistent state. Recovery therefore needs only the group's latest record, and
 * the records with entries that no snapshot covers yet. The group's `marks` array holds their WAL positions. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "fc/base/array.h"
#include "fc/base/clock.h"
#include "fc/base/varint.h"
#include "internal.h"

#define RECORD_BYTES (1u << 20) /* Size at which a write of Raft entries is split into several WAL records. */
#define TRUNCATE_INTERVAL_MS 1000u
#define FULL_TRUNCATE_INTERVAL_MS 50u /* While the owner waits for the space. */
/* Number of segments by which the WAL may exceed LOG_FACTOR times the size of its live entries. Beyond that, Raft
 * groups must take a snapshot or rewrite their entries, so that old segments can be deleted. */
#define LOG_SEGMENTS 2u
#define LOG_FACTOR 3u

/* --- appending ---------------------------------------------------------------------------------------------------- */

/* Append one record to the WAL; with `lazy`, its fsync may be deferred. If the disk is full, the record uses the WAL's
 * reserved space, and new proposals are rejected from then on. The record size limit is not enforced here, because the
 * entry may come from a leader with a larger limit. */
static int append(host *h, uint8_t type, fc_slice text, bool lazy)
{
    journal *j = &h->journal;
    if (!j->held)
        fc_wal_hold(j->wal);
    j->held = true;
    int error = fc_wal_append(j->wal, type, &text, 1, FC_WAL_OVERSIZE | (lazy ? FC_WAL_LAZY : 0), &j->end);
    if (error == -ENOSPC) {
        h->full = true;
        error = fc_wal_append(j->wal, type, &text, 1, FC_WAL_OVERSIZE | FC_WAL_URGENT, &j->end);
    }
    return error;
}

/* Let the WAL writer start on the records that `append` has held back for a group commit. */
static void release_wal(journal *j)
{
    if (j->held)
        fc_wal_release(j->wal);
    j->held = false;
}

static bool must_wait(int error) { return error == FC_WAL_EFULL || error == -ENOSPC || error == -ENOMEM; }

/* Append a record to the WAL, or to the backlog if the WAL has no space. */
static void write_record(host *h, uint8_t type, fc_slice text, bool lazy)
{
    journal *j = &h->journal;
    int error = j->backlog.len ? FC_WAL_EFULL : append(h, type, text, lazy);
    if (error == 0)
        return;
    char head[5] = {(char)type};
    fc_put32(head + 1, (uint32_t)text.n);
    if (must_wait(error) && fc_grow_reserve(&j->backlog, sizeof head + text.n)) {
        fc_grow_add(&j->backlog, head, sizeof head);
        fc_grow_add(&j->backlog, text.p, text.n);
        return;
    }
    raft_health_failed(h, must_wait(error) ? -ENOMEM : error);
}

static void write_backlog(host *h)
{
    journal *j = &h->journal;
    size_t at = 0;
    while (at < j->backlog.len) {
        const char *p = j->backlog.p + at;
        fc_slice text = {p + 5, fc_get32(p + 1)};
        int error = append(h, (uint8_t)*p, text, false);
        if (error < 0) {
            if (!must_wait(error))
                raft_health_failed(h, error);
            break;
        }
        at += 5 + text.n;
    }
    if (!at)
        return;
    memmove(j->backlog.p, j->backlog.p + at, j->backlog.len - at);
    j->backlog.len -= at;
    if (j->backlog.len)
        return;
    fc_grow_reset(&j->backlog, 0);
    for (uint32_t i = 0; i < j->saves_len; i++)
        if (j->saves[j->saves_at + i].pos == FC_WAL_NOTHING)
            j->saves[j->saves_at + i].pos = j->end;
    for (uint32_t i = 0; i < h->groups.len; i++)
        raft_group_schedule(h->groups.all[i]);
}

static bool enqueue_save(journal *j, save s)
{
    if (j->saves_at + j->saves_len == j->saves_cap) {
        if (j->saves_at > j->saves_cap / 2) {
            memmove(j->saves, j->saves + j->saves_at, j->saves_len * sizeof *j->saves);
            j->saves_at = 0;
        } else if (!FC_ARRAY_GROW(j->saves, j->saves_cap, 64)) {
            return false;
        }
    }
    j->saves[j->saves_at + j->saves_len++] = s;
    return true;
}

/* Write the group's state and its entries from `first` to `last`. With `lazy`, the fsync may be deferred. */
static void write_save(group *g, const fc_raft_state *state, uint64_t first, uint64_t last, bool lazy)
{
    host *h = g->h;
    journal *j = &h->journal;
    fc_wal_pos begin = j->end;
    save_head s = {.number = g->number, .state = *state, .first = first, .last = last};
    do {
        size_t bytes = 0;
        for (s.count = 0; s.first + s.count <= last; s.count++) {
            size_t n = SAVE_HEAD + fc_raft_entry_at(g->r, s.first + s.count).n;
            if (s.count && bytes + n > RECORD_BYTES)
                break;
            bytes += n;
        }
        j->record.len = 0;
        bool fits = raft_save_head_write(&j->record, &s);
        for (uint32_t i = 0; i < s.count && fits; i++) {
            fc_raft_entry e = fc_raft_entry_at(g->r, s.first + i);
            fits = fc_raft_entry_write(&j->record, &e);
        }
        if (!fits) {
            raft_health_failed(h, -ENOMEM);
            return;
        }
        write_record(h, RECORD_SAVE, (fc_slice){j->record.p, j->record.len}, lazy);
        s.first += s.count;
    } while (s.first <= last);
    g->saved = *state;
    g->saved_last = last;
    if (!raft_group_mark(g, first, begin))
        raft_health_failed(h, -ENOMEM);
}

void raft_journal_save(group *g)
{
    host *h = g->h;
    journal *j = &h->journal;
    fc_raft_save s;
    while (!j->backlog.len && !h->stats.error && fc_raft_to_save(g->r, &s)) {
        if (s.first <= g->saved_last)
            fc_event_log(FC_EVENT_WARNING, g->event_group,
                         "truncated Raft log entries that conflict with the leader's log "
                         "(indexes %" PRIu64 " to %" PRIu64 ")",
                         s.first, g->saved_last);
        write_save(g, &s.state, s.first, s.last, !s.must_sync);
        if (h->stats.error) /* The WAL has failed and may lack this write, so never report it as durable. */
            return;
        save pending = {g, s.number, j->backlog.len ? FC_WAL_NOTHING : j->end, now_of(h), s.must_sync};
        if (!enqueue_save(j, pending))
            raft_health_failed(h, -ENOMEM);
        g->saves++;
        h->stats.saves++;
    }
}

void raft_journal_delete_group(host *h, uint64_t number)
{
    char text[FC_VARINT64_MAX];
    write_record(h, RECORD_DELETE_GROUP, (fc_slice){text, (size_t)(fc_put_varint(text, number) - text)}, false);
    raft_host_schedule(h);
}

void raft_journal_sync(host *h)
{
    journal *j = &h->journal;
    release_wal(j);
    /* If the WAL fails, the next tick reports it. */
    fc_wal_wait_for(j->wal, j->end, (uint64_t)h->o.stall_ms * FC_NS_PER_MS);
}

void raft_journal_detach(group *g)
{
    journal *j = &g->h->journal;
    for (uint32_t i = 0; i < j->saves_len; i++)
        if (j->saves[j->saves_at + i].g == g)
            j->saves[j->saves_at + i].g = NULL;
}

/* --- completions -------------------------------------------------------------------------------------------------- */

/* Notify Raft groups of their WAL writes that need no fsync and have reached the page cache. */
static void notify_written(host *h)
{
    journal *j = &h->journal;
    fc_wal_pos written = fc_wal_written(j->wal);
    for (; j->written < j->saves_len; j->written++) {
        const save *s = &j->saves[j->saves_at + j->written];
        if (s->must_sync)
            continue;
        if (s->pos > written)
            return;
        if (s->g) {
            fc_raft_written(s->g->r, s->number);
            raft_group_schedule(s->g);
        }
    }
}

static void notify_durable(host *h)
{
    journal *j = &h->journal;
    fc_wal_pos durable = fc_wal_durable(j->wal);
    while (j->saves_len && j->saves[j->saves_at].pos <= durable) {
        save *s = &j->saves[j->saves_at++];
        j->saves_len--;
        j->written -= j->written > 0;
        if (!s->g)
            continue;
        s->g->saves--;
        fc_raft_saved(s->g->r, s->number);
        raft_group_schedule(s->g);
    }
    if (!j->saves_len)
        j->saves_at = 0;
    notify_written(h);
}

static void poll_wal(host *h)
{
    journal *j = &h->journal;
    notify_durable(h);
    int error = fc_wal_error(j->wal);
    if (error)
        raft_health_failed(h, error);
    else if (j->backlog.len) {
        write_backlog(h);
        raft_host_schedule(h);
    }
}

static const save *first_must_sync(const journal *j)
{
    for (uint32_t i = 0; i < j->saves_len; i++)
        if (j->saves[j->saves_at + i].must_sync)
            return &j->saves[j->saves_at + i];
    return NULL;
}

/* Ask the WAL to wake the event loop when the next pending save (a write of Raft state) completes: once synced if it
 * needs an fsync, otherwise once written. */
static void watch(host *h)
{
    journal *j = &h->journal;
    const save *durable = first_must_sync(j), *written = &j->saves[j->saves_at + j->written];
    bool reached = durable && durable->pos != FC_WAL_NOTHING && !fc_wal_watch_for(j->wal, &j->watch, durable->pos);
    if (j->written < j->saves_len && written->pos != FC_WAL_NOTHING)
        reached |= !fc_wal_watch_written(j->wal, &j->watch, written->pos);
    if (!h->stats.error && reached)
        fc_loop_later(h->loop, &j->poll_task);
}

static void on_event(fc_loop *loop, fc_io *io, uint32_t events)
{
    host *h = FC_CONTAINER_OF(io, host, journal.io);
    uint64_t count;
    if (read(io->fd, &count, sizeof count) != sizeof count)
        return;
    poll_wal(h);
    watch(h);
}

static void on_poll(fc_loop *loop, fc_task *task)
{
    host *h = FC_CONTAINER_OF(task, host, journal.poll_task);
    if (h->stopped)
        return;
    poll_wal(h);
    watch(h);
}

void raft_journal_release(host *h)
{
    release_wal(&h->journal);
    watch(h);
}

uint64_t raft_journal_sync_wait_ms(const host *h)
{
    const journal *j = &h->journal;
    const save *s = first_must_sync(j);
    return s ? now_of(h) - (s->since_ms > j->resumed_ms ? s->since_ms : j->resumed_ms) : 0;
}

/* --- truncation --------------------------------------------------------------------------------------------------- */

static uint64_t entry_bytes(const group *g)
{
    fc_raft_status s = fc_raft_status_of(g->r);
    return SAVE_HEAD + fc_raft_bytes(g->r, s.snapshot_index, s.last_log_index);
}

/* Release the old records of a group that blocks WAL truncation. A short log in memory is rewritten at the end of the
 * WAL; otherwise a snapshot is requested. */
static void release_old_records(group *g)
{
    fc_raft_status s = fc_raft_status_of(g->r);
    if (s.evicted_index > s.snapshot_index || entry_bytes(g) > g->h->o.log.segment_bytes / 8)
        raft_snapshot_request(g);
    else if (!g->scheduled && !g->saves && !g->h->journal.backlog.len) /* The group has no unsaved changes. */
        write_save(g, &g->saved, g->saved.snapshot_index + 1, g->saved_last, false);
}

/* Return the WAL position of the oldest record that any group still needs. */
static fc_wal_pos oldest(const host *h)
{
    fc_wal_pos at = h->journal.end;
    for (uint32_t i = 0; i < h->images.len; i++) /* Recovered groups that are not open need their records too. */
        at = raft_image_begin(h->images.all[i]) < at ? raft_image_begin(h->images.all[i]) : at;
    for (uint32_t i = 0; i < h->groups.len; i++) {
        const group *g = h->groups.all[i];
        at = g->marks_len && g->marks[0].begin < at ? g->marks[0].begin : at;
    }
    return at;
}

/* Delete obsolete WAL segments once the records that replace them are durable.
 *
 * The WAL may grow to LOG_FACTOR times the size of the live entries, plus LOG_SEGMENTS segments unless the disk is
 * full. Beyond that, the groups with the oldest records must rewrite them or take a snapshot. Waiting until then limits
 * how often entries are rewritten. */
static void truncate_wal(host *h)
{
    journal *j = &h->journal;
    uint64_t slack = h->full ? 0 : LOG_SEGMENTS * h->o.log.segment_bytes, used = 0;
    if (j->truncate_after > fc_wal_durable(j->wal))
        return;
    if (j->truncate_to)
        fc_wal_truncate_before(j->wal, j->truncate_to);
    if (j->end - oldest(h) > slack) {
        for (uint32_t i = 0; i < h->groups.len; i++)
            used += entry_bytes(h->groups.all[i]);
        uint64_t allowed = slack + LOG_FACTOR * used;
        for (uint32_t i = 0; i < h->groups.len; i++) {
            group *g = h->groups.all[i];
            if (g->marks_len && j->end - g->marks[0].begin > allowed)
                release_old_records(g);
        }
    }
    j->truncate_to = oldest(h);
    j->truncate_after = j->end;
}

/* Clear the disk-full flag and append a no-op record. If the disk is still full, the append sets the flag again. */
static void probe_free_space(host *h)
{
    h->full = false;
    raft_journal_delete_group(h, 0);
}

void raft_journal_tick(host *h)
{
    if (h->stats.error)
        return;
    poll_wal(h);
    fc_grow_reset(&h->journal.record, RECORD_BYTES);
    raft_host_schedule(h);
}

void raft_journal_truncate(host *h)
{
    journal *j = &h->journal;
    if (now_of(h) < j->truncate_at_ms || h->stats.error)
        return;
    bool is_full_for_owner = h->owner_disk != FC_RAFT_DISK_HAS_ROOM;
    j->truncate_at_ms = now_of(h) + (is_full_for_owner ? FULL_TRUNCATE_INTERVAL_MS : TRUNCATE_INTERVAL_MS);
    truncate_wal(h);
    if (h->full && !is_full_for_owner && !j->backlog.len)
        probe_free_space(h);
}

void fc_raft_host_set_disk_state(host *h, fc_raft_disk_state state)
{
    if (state == h->owner_disk)
        return;
    h->owner_disk = state;
    /* Only probe_free_space clears `full`, because the WAL may lack space too. */
    h->full |= state != FC_RAFT_DISK_HAS_ROOM;
    h->journal.truncate_at_ms = 0;
    raft_host_schedule(h);
}

/* --- lifecycle ---------------------------------------------------------------------------------------------------- */

int raft_journal_start(host *h)
{
    journal *j = &h->journal;
    int fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    if (fd < 0)
        return -errno;
    j->io = (fc_io){.fn = on_event, .fd = fd};
    j->poll_task.fn = on_poll;
    int error = fc_loop_watch(h->loop, &j->io, EPOLLIN);
    if (error < 0) {
        close(fd);
        return error;
    }
    j->watch = (fc_wal_watch){.event_fd = fd, .wanted = FC_WAL_NOTHING};
    fc_wal_watch_add(j->wal, &j->watch);
    fc_grow_init(&j->record, SIZE_MAX);
    fc_grow_init(&j->backlog, SIZE_MAX);
    return 0;
}

void raft_journal_stop(host *h)
{
    journal *j = &h->journal;
    release_wal(j);
    int error = fc_wal_stop(j->wal);
    notify_durable(h);
    if (error && !h->stats.error)
        h->stats.error = error;
    fc_wal_watch_remove(j->wal, &j->watch);
    fc_loop_unwatch(h->loop, &j->io);
    close(j->io.fd);
    free(j->record.p);
    free(j->backlog.p);
    free(j->saves);
    j->record.p = j->backlog.p = NULL;
    j->saves = NULL;
    j->saves_len = j->written = 0;
}

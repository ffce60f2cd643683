/* Groups' saves in the log that all of them share.
 *
 * A save is one record, or several when it is long. All records of a turn go to the disk together; a group hears of
 * its save when the last one is durable. A record has the group's whole state, so the latest is enough, with those that
 * hold entries nobody has given up yet: the marks say where these begin. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "fc/base/clock.h"
#include "fc/base/varint.h"
#include "internal.h"

#define RECORD_BYTES (1u << 20) /* then another begins */
#define CUT_MS 1000u
#define LOG_SEGMENTS 2u /* that may be there for nothing */
#define LOG_FACTOR 3u

/* --- to the log --------------------------------------------------------------------------------------------------- */

/* When the disk is full, what has been begun may use the room that is kept for it; new proposals are refused.
 * An entry may come from a leader with a larger limit, so only proposals are checked against this node's. */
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

static bool must_wait(int error) { return error == FC_WAL_EFULL || error == -ENOSPC || error == -ENOMEM; }

/* Now, or when the log has room again. */
static void write_record(host *h, uint8_t type, fc_slice text, bool lazy)
{
    journal *j = &h->journal;
    int error = j->backlog.len ? FC_WAL_EFULL : append(h, type, text, lazy);
    if (error == 0)
        return;
    char head[5] = {(char)type};
    fc_put32(head + 1, (uint32_t)text.n);
    if (must_wait(error) && fc_grow_room(&j->backlog, sizeof head + text.n)) {
        fc_grow_add(&j->backlog, head, sizeof head);
        fc_grow_add(&j->backlog, text.p, text.n);
        return;
    }
    health_failed(h, must_wait(error) ? -ENOMEM : error);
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
                health_failed(h, error);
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
        group_busy(h->groups.all[i]);
}

static bool remember_save(journal *j, save s)
{
    if (j->saves_at + j->saves_len == j->saves_cap) {
        if (j->saves_at > j->saves_cap / 2) {
            memmove(j->saves, j->saves + j->saves_at, j->saves_len * sizeof *j->saves);
            j->saves_at = 0;
        } else {
            uint32_t cap = j->saves_cap ? j->saves_cap * 2 : 64;
            save *saves = realloc(j->saves, cap * sizeof *saves);
            if (!saves)
                return false;
            j->saves = saves;
            j->saves_cap = cap;
        }
    }
    j->saves[j->saves_at + j->saves_len++] = s;
    return true;
}

/* Its log from `first` to `last`, with the state. lazy: nobody waits for the disk. */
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
        fc_grow_reset(&j->record, RECORD_BYTES);
        bool fits = save_head_write(&j->record, &s);
        for (uint32_t i = 0; i < s.count && fits; i++) {
            fc_raft_entry e = fc_raft_entry_at(g->r, s.first + i);
            fits = save_entry_write(&j->record, &e);
        }
        if (!fits) {
            health_failed(h, -ENOMEM);
            return;
        }
        write_record(h, RECORD_SAVE, (fc_slice){j->record.p, j->record.len}, lazy);
        s.first += s.count;
    } while (s.first <= last);
    g->saved = *state;
    g->saved_last = last;
    if (!group_mark(g, first, begin))
        health_failed(h, -ENOMEM);
}

void journal_save(group *g)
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
        write_save(g, &s.state, s.first, s.last, !s.waits);
        if (h->stats.error) /* it may not be in the log, and is never done */
            return;
        save under_way = {g, s.number, j->backlog.len ? FC_WAL_NOTHING : j->end, now_of(h), s.waits};
        if (!remember_save(j, under_way))
            health_failed(h, -ENOMEM);
        g->saves++;
        h->stats.saves++;
    }
}

void journal_forget(host *h, uint64_t number)
{
    char text[FC_VARINT64_MAX];
    write_record(h, RECORD_FORGET, (fc_slice){text, (size_t)(fc_put_varint(text, number) - text)}, false);
    host_turn(h);
}

void journal_sync(host *h)
{
    journal *j = &h->journal;
    if (j->held)
        fc_wal_release(j->wal);
    j->held = false;
    fc_wal_wait_for(j->wal, j->end, (uint64_t)h->o.stall_ms * FC_NS_PER_MS); /* The next tick reports a failed log. */
}

void journal_abandon(group *g)
{
    journal *j = &g->h->journal;
    for (uint32_t i = 0; i < j->saves_len; i++)
        if (j->saves[j->saves_at + i].g == g)
            j->saves[j->saves_at + i].g = NULL;
}

/* --- from the disk ------------------------------------------------------------------------------------------------ */

/* Of those that nobody waits for on the disk, groups hear when the system has them. */
static void take_written(host *h)
{
    journal *j = &h->journal;
    fc_wal_pos written = fc_wal_written(j->wal);
    for (; j->written < j->saves_len; j->written++) {
        const save *s = &j->saves[j->saves_at + j->written];
        if (s->waits)
            continue;
        if (s->pos > written)
            return;
        if (s->g) {
            fc_raft_written(s->g->r, s->number);
            group_busy(s->g);
        }
    }
}

static void take_saved(host *h)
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
        group_busy(s->g);
    }
    if (!j->saves_len)
        j->saves_at = 0;
    take_written(h);
}

static void look(host *h)
{
    journal *j = &h->journal;
    take_saved(h);
    int error = fc_wal_error(j->wal);
    if (error)
        health_failed(h, error);
    else if (j->backlog.len) {
        write_backlog(h);
        host_turn(h);
    }
}

static const save *first_waited_for(const journal *j)
{
    for (uint32_t i = 0; i < j->saves_len; i++)
        if (j->saves[j->saves_at + i].waits)
            return &j->saves[j->saves_at + i];
    return NULL;
}

/* Wakes us when the oldest save is durable that somebody waits for, and when the next one is written of the others. */
static void watch(host *h)
{
    journal *j = &h->journal;
    const save *durable = first_waited_for(j), *written = &j->saves[j->saves_at + j->written];
    bool is_there = durable && durable->pos != FC_WAL_NOTHING && !fc_wal_watch_for(j->wal, &j->watch, durable->pos);
    if (j->written < j->saves_len && written->pos != FC_WAL_NOTHING)
        is_there |= !fc_wal_watch_written(j->wal, &j->watch, written->pos);
    if (!h->stats.error && is_there)
        fc_loop_later(h->loop, &j->look);
}

static void on_event(fc_loop *loop, fc_io *io, uint32_t events)
{
    (void)loop, (void)events;
    host *h = FC_CONTAINER_OF(io, host, journal.io);
    uint64_t count;
    if (read(io->fd, &count, sizeof count) != sizeof count)
        return;
    look(h);
    watch(h);
}

static void on_look(fc_loop *loop, fc_task *task)
{
    (void)loop;
    host *h = FC_CONTAINER_OF(task, host, journal.look);
    if (h->stopped)
        return;
    look(h);
    watch(h);
}

void journal_release(host *h)
{
    journal *j = &h->journal;
    if (j->held)
        fc_wal_release(j->wal);
    j->held = false;
    watch(h);
}

uint64_t journal_waits_ms(const host *h)
{
    const journal *j = &h->journal;
    const save *s = first_waited_for(j);
    return s ? now_of(h) - s->since_ms : 0;
}

/* --- cutting ------------------------------------------------------------------------------------------------------ */

static uint64_t entry_bytes(const group *g)
{
    uint64_t bytes = SAVE_HEAD;
    fc_raft_status s = fc_raft_status_of(g->r);
    for (uint64_t i = s.base + 1; i <= s.last; i++)
        bytes += fc_raft_entry_at(g->r, i).n;
    return bytes;
}

/* The group holds up the log of all: its last entries are old and few, and are written once more; or there are many,
 * and a copy must take their place. */
static void move_on(group *g)
{
    if (entry_bytes(g) > g->h->o.log.segment_bytes / 8)
        copy_ask(g);
    else if (!g->busy && !g->saves && !g->h->journal.backlog.len) /* it has nothing new to save */
        write_save(g, &g->saved, g->saved.base + 1, g->saved_last, false);
}

/* Where the oldest record begins that is needed. */
static fc_wal_pos oldest(const host *h)
{
    fc_wal_pos at = h->journal.end;
    for (uint32_t i = 0; i < h->images.len; i++) /* nobody has opened them yet */
        at = image_begin(h->images.all[i]) < at ? image_begin(h->images.all[i]) : at;
    for (uint32_t i = 0; i < h->groups.len; i++) {
        const group *g = h->groups.all[i];
        at = g->marks_len && g->marks[0].begin < at ? g->marks[0].begin : at;
    }
    return at;
}

/* What is older than all that is needed goes, once what took its place is durable. Groups are moved on when the log is
 * several times as long as what is in use, so that what is written for that stays a fraction of what others write. On a
 * full disk nothing else is kept: that may be the room that is missing. */
static void cut(host *h)
{
    journal *j = &h->journal;
    uint64_t idle = h->full ? 0 : LOG_SEGMENTS * h->o.log.segment_bytes, used = 0;
    if (j->cut_after > fc_wal_durable(j->wal))
        return;
    if (j->cut_to)
        fc_wal_truncate_before(j->wal, j->cut_to);
    if (j->end - oldest(h) > idle) {
        for (uint32_t i = 0; i < h->groups.len; i++)
            used += entry_bytes(h->groups.all[i]);
        uint64_t allowed = idle + LOG_FACTOR * used;
        for (uint32_t i = 0; i < h->groups.len; i++) {
            group *g = h->groups.all[i];
            if (g->marks_len && j->end - g->marks[0].begin > allowed)
                move_on(g);
        }
    }
    j->cut_to = oldest(h);
    j->cut_after = j->end;
}

/* A record that says nothing: if it is taken, others will be. */
static void look_for_room(host *h)
{
    h->full = false;
    journal_forget(h, 0);
}

void journal_tick(host *h)
{
    if (h->stats.error)
        return;
    look(h);
    host_turn(h);
}

void journal_cut(host *h)
{
    journal *j = &h->journal;
    if (now_of(h) < j->cut_at_ms || h->stats.error)
        return;
    j->cut_at_ms = now_of(h) + CUT_MS;
    cut(h);
    if (h->full && !j->backlog.len)
        look_for_room(h);
}

/* --- life --------------------------------------------------------------------------------------------------------- */

int journal_start(host *h)
{
    journal *j = &h->journal;
    int fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    if (fd < 0)
        return -errno;
    j->io = (fc_io){.fn = on_event, .fd = fd};
    j->look.fn = on_look;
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

void journal_stop(host *h)
{
    journal *j = &h->journal;
    if (j->held)
        fc_wal_release(j->wal);
    j->held = false;
    int error = fc_wal_stop(j->wal);
    take_saved(h);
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

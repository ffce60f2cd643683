/* Making copies: all keys and values in one file (copy_file.h), as they were after some entry of the log.
 *
 * `<number of the shard>-<position, 16 hex digits>.copy` is written under another name and synced before it gets its
 * own, so one with this name is whole unless the disk has harmed it.
 *
 * The loop makes a piece, a thread writes it, the loop makes the next: so a copy takes from those who wait for answers
 * no more than a piece at a time, and no second copy of the memory, as a fork would. */
#include <errno.h>
#include <inttypes.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/crc32c.h"
#include "kv/server/internal.h"

#define PIECE_BYTES (256u << 10)
#define UNFINISHED "unfinished.copy~"
#define AGAIN_MS 1000u /* after one that failed: its disk is full, as a rule */

struct copying {
    shard *sh;
    copy_head head;
    uint64_t decided_bytes; /* of the server then */
    fc_file *file;
    fc_grow piece; /* with its mark in front */
    uint32_t crc;
    bool last;     /* the piece is */
    bool given_up; /* by the loop */
    bool returned; /* the thread has posted its job, and nobody has looked */
    int error;
    pthread_t thread;
    sem_t ready;
    fc_job job;
};

void copies_name(char name[COPY_NAME], copy_id id)
{
    snprintf(name, COPY_NAME, "%u-%016" PRIx64 ".copy", id.number, id.position);
}

bool copies_read_name(const char *name, copy_id *id)
{
    char again[COPY_NAME];
    if (sscanf(name, "%u-%16" SCNx64, &id->number, &id->position) != 2 || id->number >= FC_KV_GROUPS_MAX)
        return false;
    copies_name(again, *id);
    return !strcmp(name, again);
}

/* --- writing ------------------------------------------------------------------------------------------------------ */

static int write_bytes(copying *c, const char *p, size_t n)
{
    int error = fc_file_write(c->file, p, n, c->head.bytes);
    if (!error)
        error = fc_file_write_out(c->file, c->head.bytes, n);
    c->head.bytes += n;
    return error;
}

static int begin_file(copying *c)
{
    fc_disk *disk = c->sh->s->disk;
    char head[COPY_HEAD_BYTES];
    copy_head_write(&c->head, head);
    fc_disk_remove(disk, UNFINISHED);
    int error = fc_disk_file(disk, UNFINISHED, FC_FILE_CREATE, &c->file);
    if (error)
        return error;
    c->crc = fc_crc32c(0, head, sizeof head);
    return write_bytes(c, head, sizeof head);
}

/* On the loop: what the keyspace has next. */
static void make_piece(copying *c)
{
    c->piece.len = 0;
    int more = fc_grow_room(&c->piece, COPY_MARK_BYTES) ? 0 : -ENOMEM;
    if (!more) {
        c->piece.len = COPY_MARK_BYTES;
        more = fc_keyspace_copy_next(c->sh->keyspace, PIECE_BYTES, &c->piece);
    }
    c->error = more < 0 ? -ENOMEM : 0;
    c->last = !more;
}

static int write_piece(copying *c)
{
    size_t n = c->piece.len - COPY_MARK_BYTES;
    if (!n)
        return 0;
    copy_mark(c->piece.p, c->piece.p + COPY_MARK_BYTES, n, &c->crc);
    return write_bytes(c, c->piece.p, c->piece.len);
}

typedef struct kept {
    fc_disk *disk;
    copy_id id;
} kept;

static int remove_other(void *ctx, const char *name)
{
    kept *k = ctx;
    copy_id id;
    if (copies_read_name(name, &id) && id.number == k->id.number && id.position != k->id.position)
        fc_disk_remove(k->disk, name); /* one that stays is removed after the next copy */
    return 0;
}

void copies_remove_but(fc_disk *disk, copy_id id) { fc_disk_list(disk, "", remove_other, &(kept){disk, id}); }

static int seal(copying *c)
{
    fc_disk *disk = c->sh->s->disk;
    copy_id id = {c->sh->number, c->head.position};
    char name[COPY_NAME], end[COPY_MARK_BYTES];
    copies_name(name, id);
    copy_mark(end, NULL, 0, &c->crc);
    int error = write_bytes(c, end, sizeof end);
    if (!error)
        error = fc_file_sync(c->file);
    if (!error)
        error = fc_disk_rename(disk, UNFINISHED, name);
    if (!error)
        error = fc_disk_sync_dir(disk, "");
    if (!error) {
        data_dir_expect_snapshot(disk, id.number);
        copies_remove_but(disk, id);
    }
    return error;
}

/* In the thread, or in who cannot go on without. */
static int write_next(copying *c)
{
    int error = write_piece(c);
    return !error && c->last ? seal(c) : error;
}

static void *write_pieces(void *arg)
{
    copying *c = arg;
    for (bool over = false; !over;) {
        while (sem_wait(&c->ready) < 0)
            ;
        if (__atomic_load_n(&c->given_up, __ATOMIC_RELAXED))
            break;
        c->error = write_next(c);
        over = c->error || c->last;
        c->returned = true;
        fc_loop_post(c->sh->s->loop, &c->job);
    }
    return NULL;
}

/* --- the loop's part ---------------------------------------------------------------------------------------------- */

static void free_copying(copying *c)
{
    if (c->file)
        fc_file_close(c->file);
    free(c->piece.p);
    sem_destroy(&c->ready);
    free(c);
}

/* NULL: not now. */
static copying *begin(shard *sh)
{
    server *s = sh->s;
    if (s->copying || fc_keyspace_copy_begin(sh->keyspace) < 0)
        return NULL;
    copying *c = calloc(1, sizeof *c);
    if (!c) {
        fc_keyspace_copy_end(sh->keyspace);
        return NULL;
    }
    if (s->host && !fc_raft_group_place(sh->replica.group).index) { /* there is nothing yet, or it is being replaced */
        fc_keyspace_copy_end(sh->keyspace);
        free(c);
        return NULL;
    }
    c->sh = sh;
    c->head =
        (copy_head){.applied = sh->applied, .position = sh->decided, .keys = fc_keyspace_stats_of(sh->keyspace).keys};
    c->head.clock_ms = sh->written_ms;
    if (s->host) {
        c->head.place = fc_raft_group_place(sh->replica.group);
        c->head.position = c->head.place.index;
    } else {
        c->head.place = sh->copied.place; /* Empty, unless fc_kv_replay_save has set it. */
    }
    c->decided_bytes = sh->decided_bytes;
    fc_grow_init(&c->piece, COPY_PIECE_MAX);
    sem_init(&c->ready, 0, 0);
    return c;
}

static int end(copying *c)
{
    shard *sh = c->sh;
    server *s = sh->s;
    int error = c->error;
    fc_keyspace_copy_end(sh->keyspace);
    s->stats.copy_error = error;
    if (!error) {
        sh->copied = c->head;
        sh->copied_bytes = c->decided_bytes;
        s->stats.copies++;
        s->stats.last_copy_ms = fc_wall_ns() / FC_NS_PER_MS;
        s->copied_ms = fc_monotonic_ns() / FC_NS_PER_MS;
        if (sh->log)
            sh->log->ops->forget(sh->log, c->head.position);
        else if (s->wal)
            fc_wal_truncate_before(s->wal, c->head.position);
    } else {
        fc_disk_remove(s->disk, UNFINISHED);
        s->copy_failures++;
        sh->copy_asked = true; /* the log's host asks once for each copy that it gets */
        s->copy_after_ms = fc_monotonic_ns() / FC_NS_PER_MS + AGAIN_MS;
    }
    free_copying(c);
    return error;
}

static void on_written(fc_loop *loop, fc_job *job)
{
    copying *c = FC_CONTAINER_OF(job, copying, job);
    if (!c->given_up && c->sh->s->scripting == c->sh) { /* The keyspace has uncommitted changes. */
        fc_loop_post(loop, job);
        return;
    }
    c->returned = false;
    if (c->given_up) {
        free_copying(c);
        return;
    }
    bool over = c->error || c->last;
    if (!over) {
        make_piece(c);
        if (!c->error) {
            sem_post(&c->ready);
            return;
        }
        __atomic_store_n(&c->given_up, true, __ATOMIC_RELAXED); /* the thread waits to hear it */
        sem_post(&c->ready);
    }
    pthread_join(c->thread, NULL);
    c->sh->s->copying = NULL;
    end(c);
}

void copies_begin(shard *sh)
{
    copying *c = begin(sh);
    if (!c) {
        sh->copy_asked = true;
        return;
    }
    c->job.done = on_written;
    c->error = begin_file(c);
    if (!c->error)
        make_piece(c);
    if (!c->error)
        c->error = run_thread(&c->thread, write_pieces, c);
    if (c->error) {
        end(c);
        return;
    }
    sh->s->copying = c;
    sem_post(&c->ready);
}

void copies_abandon(shard *sh)
{
    copying *c = sh->s->copying;
    if (!c || c->sh != sh)
        return;
    sh->s->copying = NULL;
    __atomic_store_n(&c->given_up, true, __ATOMIC_RELAXED);
    sem_post(&c->ready);
    pthread_join(c->thread, NULL);
    fc_keyspace_copy_end(sh->keyspace);
    if (!c->returned) /* else its job is on the way to the loop */
        free_copying(c);
}

int copies_now(shard *sh)
{
    copies_abandon(sh);
    copying *c = begin(sh);
    if (!c)
        return -ENOMEM;
    c->error = begin_file(c);
    while (!c->error && !c->last) {
        make_piece(c);
        if (!c->error)
            c->error = write_next(c);
    }
    return end(c);
}

void copies_follow(shard *sh, const copy_head *head)
{
    sh->copied = *head;
    sh->copied_bytes = sh->decided_bytes;
    sh->applied = head->applied;
    sh->decided = head->position;
    shard_set_time(sh, head->clock_ms);
}

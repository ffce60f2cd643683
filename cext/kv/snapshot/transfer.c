/* Copies among nodes. Who lacks what the leader's log has no more gets his last copy: the same file that a restart
 * reads. It is written here as it comes; a thread reads it into a keyspace of its own, which then takes the place of
 * the one there was. */
#include <errno.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>

#include "kv/server/internal.h"

static void unfinished_name(char name[COPY_NAME], const shard *sh)
{
    snprintf(name, COPY_NAME, "taken-%u.copy~", sh->number);
}

/* --- to others ---------------------------------------------------------------------------------------------------- */

void *replica_copy_open(void *owner, fc_raft_copy *copy)
{
    const shard *sh = owner;
    char name[COPY_NAME];
    fc_file *file;
    if (!sh->copied.place.index)
        return NULL;
    copies_name(name, (copy_id){sh->number, sh->copied.position});
    if (fc_disk_file(sh->s->disk, name, FC_FILE_READ, &file) < 0)
        return NULL;
    *copy = sh->copied.place;
    return file;
}

int64_t replica_copy_read(void *owner, void *reading, uint64_t offset, char *p, size_t n)
{
    (void)owner;
    int64_t left = fc_file_size(reading) - (int64_t)offset;
    if (left <= 0)
        return left < 0 ? -EINVAL : 0;
    n = n < (size_t)left ? n : (size_t)left;
    int error = fc_file_read(reading, p, n, offset);
    return error ? error : (int64_t)n;
}

void replica_copy_close(void *owner, void *reading)
{
    (void)owner;
    fc_file_close(reading);
}

/* --- from others -------------------------------------------------------------------------------------------------- */

typedef struct taking {
    shard *sh;
    fc_file *file;
    uint64_t written;
    fc_raft_copy place;
    fc_keyspace *keyspace;
    copy_head head;
    int error;
    bool loads;    /* the thread does */
    bool given_up; /* it has to end */
    pthread_t thread;
    fc_job job;
} taking;

static void free_taking(taking *t)
{
    if (t->file)
        fc_file_close(t->file);
    if (t->keyspace)
        fc_keyspace_free(t->keyspace);
    free(t);
}

int run_thread(pthread_t *thread, void *(*run)(void *), void *arg)
{
    sigset_t all, before;
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    int error = -pthread_create(thread, NULL, run, arg);
    pthread_sigmask(SIG_SETMASK, &before, NULL);
    return error;
}

int replica_take_begin(void *owner, const fc_raft_copy *copy)
{
    shard *sh = owner;
    fc_disk *disk = sh->s->disk;
    char name[COPY_NAME];
    if (sh->replica.taking && sh->replica.taking->loads)
        return -EBUSY;
    replica_take_end(sh);
    taking *t = calloc(1, sizeof *t);
    if (!t)
        return -ENOMEM;
    t->sh = sh;
    t->place = *copy; /* the file says it again, if it has a byte */
    unfinished_name(name, sh);
    fc_disk_remove(disk, name);
    int error = fc_disk_file(disk, name, FC_FILE_CREATE, &t->file);
    if (error) {
        free(t);
        return error;
    }
    sh->replica.taking = t;
    return 0;
}

static void *load(void *arg)
{
    taking *t = arg;
    server *s = t->sh->s;
    char name[COPY_NAME], unfinished[COPY_NAME];
    unfinished_name(unfinished, t->sh);
    if (!t->written) { /* of a group that had nothing then */
        t->head.place = t->place;
        t->head.position = t->place.index;
        fc_loop_post(s->loop, &t->job);
        return NULL;
    }
    t->error = fc_file_sync(t->file);
    if (!t->error)
        t->error = copies_load_file(s->disk, unfinished, t->keyspace, &t->head);
    copies_name(name, (copy_id){t->sh->number, t->head.position});
    if (!t->error)
        t->error = fc_disk_rename(s->disk, unfinished, name);
    if (!t->error)
        t->error = fc_disk_sync_dir(s->disk, "");
    if (!t->error)
        data_dir_expect_snapshot(s->disk, t->sh->number);
    fc_loop_post(s->loop, &t->job);
    return NULL;
}

static void on_loaded(fc_loop *loop, fc_job *job)
{
    (void)loop;
    taking *t = FC_CONTAINER_OF(job, taking, job);
    if (t->given_up) {
        free_taking(t);
        return;
    }
    shard *sh = t->sh;
    server *s = sh->s;
    pthread_join(t->thread, NULL);
    sh->replica.taking = NULL;
    s->stats.copy_error = t->error;
    if (t->error) {
        fc_raft_group_refuse(sh->replica.group);
    } else if (fc_raft_group_restore(sh->replica.group, &t->head.place) == 0) {
        copies_abandon(sh);
        shard_use_keyspace(sh, t->keyspace);
        t->keyspace = NULL;
        copies_follow(sh, &t->head);
        sh->ahead = 0;
        sh->astray = false;
        s->stats.copies_taken++;
        copies_remove_but(s->disk, (copy_id){sh->number, t->head.position});
        if (sh->number == 0)
            document_changed(s);
    }
    free_taking(t);
}

int replica_take(void *owner, uint64_t offset, const char *p, size_t n, bool last)
{
    shard *sh = owner;
    taking *t = sh->replica.taking;
    if (!t || t->loads || offset != t->written)
        return -EINVAL;
    int error = fc_file_write(t->file, p, n, offset);
    if (!error)
        error = fc_file_write_out(t->file, offset, n);
    if (error)
        return error;
    t->written += n;
    fc_raft_group_taken(sh->replica.group, t->written);
    if (!last)
        return 0;
    t->job.done = on_loaded;
    t->keyspace = server_make_keyspace(sh->s);
    t->loads = t->keyspace && run_thread(&t->thread, load, t) == 0;
    return t->loads ? 0 : -ENOMEM;
}

void replica_take_end(shard *sh)
{
    taking *t = sh->replica.taking;
    sh->replica.taking = NULL;
    if (!t)
        return;
    if (!t->loads) {
        free_taking(t);
        return;
    }
    t->given_up = true; /* its job is on the way to the loop */
    pthread_join(t->thread, NULL);
}

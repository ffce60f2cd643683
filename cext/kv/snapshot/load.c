/* What a restart reads: the newest copy of each shard. */
#include <errno.h>
#include <inttypes.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "fc/base/cgroup.h"
#include "kv/server/internal.h"

#define RECORD_MIN 12u /* bytes that a key has in a copy at least */
#define THREADS_MAX 8u

static int load_pieces(copy_reader *r, fc_keyspace *k)
{
    int more;
    if (r->head.keys < (uint64_t)fc_file_size(r->file) / RECORD_MIN)
        fc_keyspace_expect(k, r->head.keys);
    while ((more = copy_reader_next(r)) == 1) {
        size_t used;
        if (fc_keyspace_load(k, r->piece.p, r->piece.len, &used) < 0)
            return -EILSEQ;
    }
    return more;
}

int copies_load_file(fc_disk *disk, const char *name, fc_keyspace *k, copy_head *head)
{
    copy_reader r;
    int error = copy_reader_open(&r, disk, name);
    if (!error)
        error = load_pieces(&r, k);
    *head = r.head;
    copy_reader_close(&r);
    return error;
}

typedef struct newest { /* copy of each shard */
    copy_id ids[FC_KV_GROUPS_MAX];
    bool found[FC_KV_GROUPS_MAX];
} newest;

static int look_at(void *ctx, const char *name)
{
    newest *n = ctx;
    copy_id id;
    if (copies_read_name(name, &id) && (!n->found[id.number] || id.position > n->ids[id.number].position)) {
        n->ids[id.number] = id;
        n->found[id.number] = true;
    }
    return 0;
}

typedef struct load {
    shard *sh;
    copy_id id;
    copy_head head;
    int error;
} load;

/* Shards have nothing in common, so each thread takes the next. */
typedef struct loads {
    server *s;
    load *all;
    uint32_t count, next;
} loads;

static void load_one(server *s, load *l)
{
    char name[COPY_NAME];
    copies_name(name, l->id);
    l->error = copies_load_file(s->disk, name, l->sh->keyspace, &l->head);
    if (!l->error && (l->head.position != l->id.position || !l->head.place.index != !s->settings.id))
        l->error = -EILSEQ;
}

static void *load_next(void *arg)
{
    loads *all = arg;
    for (uint32_t i; (i = __atomic_fetch_add(&all->next, 1, __ATOMIC_RELAXED)) < all->count;)
        load_one(all->s, &all->all[i]);
    return NULL;
}

static void load_together(loads *all)
{
    pthread_t threads[THREADS_MAX];
    uint32_t cpus = fc_available_cpus("").count, others = 0;
    while (others < THREADS_MAX && others + 1 < all->count && others + 1 < cpus &&
           run_thread(&threads[others], load_next, all) == 0)
        others++;
    load_next(all);
    while (others)
        pthread_join(threads[--others], NULL);
}

static int prepare(loads *all, const newest *n)
{
    for (uint32_t i = 0; i < FC_KV_GROUPS_MAX; i++) {
        if (!n->found[i])
            continue;
        shard *sh = all->s->shards[i] ? all->s->shards[i] : shard_new(all->s, i);
        if (!sh)
            return -ENOMEM;
        all->all[all->count++] = (load){.sh = sh, .id = n->ids[i]};
    }
    return 0;
}

static int follow(const load *l, fc_kv_trouble *trouble)
{
    char name[COPY_NAME];
    copies_name(name, l->id);
    if (l->error)
        snprintf(trouble->text, sizeof trouble->text, "a snapshot is damaged (%s, byte %" PRIu64 "); " REPAIR_ADVICE,
                 name, l->head.bytes);
    copies_follow(l->sh, &l->head);
    return l->error;
}

int copies_load(server *s, fc_kv_trouble *trouble)
{
    newest *n = calloc(1, sizeof *n);
    loads all = {.s = s, .all = calloc(FC_KV_GROUPS_MAX, sizeof *all.all)};
    int error = n && all.all ? fc_disk_list(s->disk, "", look_at, n) : -ENOMEM;
    for (uint32_t i = 0; !error && i < FC_KV_GROUPS_MAX; i++)
        error = data_dir_check_snapshot(s->disk, i, n->found[i], trouble);
    if (!error)
        error = prepare(&all, n);
    if (!error)
        load_together(&all);
    for (uint32_t i = 0; !error && i < all.count; i++)
        error = follow(&all.all[i], trouble);
    free(all.all);
    free(n);
    return error;
}

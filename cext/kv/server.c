/* The server's lifecycle: it opens, starts, drains, stops and is freed. Each step involves the core, the topology and
 * the features. */
#include <errno.h>
#include <malloc.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "fc/net/accept.h"
#include "kv/assembly.h"
#include "kv/core/capacity.h"
#include "kv/core/commit.h"
#include "kv/core/data_dir.h"
#include "kv/core/disk_space.h"
#include "kv/core/eviction.h"
#include "kv/core/housekeeping.h"
#include "kv/core/propose.h"
#include "kv/core/reclaim.h"
#include "kv/core/snapshot.h"
#include "kv/core/timing.h"
#include "kv/topology/replicated/replicated.h"
#include "kv/topology/sharded/sharded.h"
#include "kv/topology/standalone/standalone.h"

#define WAL_ERRORS_FROM (-10000) /* This code and lower ones belong to the write-ahead log, not to errno. */
#define KEEPALIVE_S 300          /* The same as the Redis default. */
#define WAITING_BYTES_MAX (16u << 20)

/* --- opening ------------------------------------------------------------------------------------------------------ */

static const topology *choose_topology(const fc_kv_settings *settings)
{
    if (!settings->id)
        return &kvs_standalone;
    return settings->replicated ? &kvs_replicated : &kvs_sharded;
}

static bool init_replay_client(server *s)
{
    s->replay_client = kvs_client_new(s);
    if (!s->replay_client)
        return false;
    s->replay_client->conn.dead = true; /* It has no connection, so nothing must be sent to it. */
    s->replay_client->is_broadcasting = true;
    return true;
}

static bool init_buffer_and_seeds(server *s)
{
    s->connections.in = malloc(CLIENT_READ_BYTES);
    return s->connections.in && getrandom(&s->hash_key, sizeof s->hash_key, 0) == sizeof s->hash_key &&
           getrandom(&s->rng, sizeof s->rng, 0) == sizeof s->rng;
}

server *kvs_server_new(fc_disk *disk, const fc_kv_settings *settings)
{
    kvs_load_features();
    server *s = calloc(1, kvs_server_bytes());
    if (!s)
        return NULL;
    s->disk = disk;
    s->settings = *settings;
    s->topology = choose_topology(settings);
    kvs_disk_space_init(s);
    s->batches.waiting_bytes_max = WAITING_BYTES_MAX;
    /* Limit pending writes to a quarter of a log segment, so that they fit in the disk space that the log reserves. */
    if (s->batches.waiting_bytes_max > s->settings.segment_bytes / 4)
        s->batches.waiting_bytes_max = (uint32_t)(s->settings.segment_bytes / 4);
    kvs_memory_init(s);
    s->connections.output_limits[CLASS_PUBSUB] =
        (output_limit){.hard = 32 << 20, .soft = 8 << 20, .soft_s = 60}; /* The defaults of Redis. */
    s->housekeeping.fn = kvs_on_housekeeping;
    /* The limit applies to each reply. The extra space holds the unsent replies that precede it: those of the pipeline
     * that is being read, and those of a batch that is applied meanwhile. */
    s->out = fc_resp_out_growing(s->settings.output_bytes + 2 * OUT_FLUSH_BYTES, /* protocol */ 2);
    s->get = fc_command_find((fc_slice){"get", 3});
    s->connections.keepalive_s = KEEPALIVE_S;
    RUN_HOOK(init, s);
    kvs_update_active_features(s);
    kvs_update_timing(s);
    if (init_replay_client(s) && init_buffer_and_seeds(s))
        return s;
    fc_kvserver_free(s);
    return NULL;
}

int fc_kvserver_open(fc_disk *disk, const fc_kv_settings *settings, fc_kv_diagnostic *diagnostic, fc_kvserver **out)
{
    server *s = kvs_server_new(disk, settings);
    diagnostic->text[0] = 0;
    if (!s)
        return -ENOMEM;
    int error = s->topology->open(s, diagnostic);
    FOR_HOOKS (f, kvs_features, open)
        if (!error)
            error = (*f)->open(s, diagnostic);
    if (error) {
        if (!diagnostic->text[0])
            snprintf(diagnostic->text, sizeof diagnostic->text, "%s",
                     error > WAL_ERRORS_FROM ? strerror(-error) : fc_wal_strerror(error));
        fc_kvserver_free(s);
        return error;
    }
    *out = s;
    return 0;
}

/* glibc keeps small freed chunks in fastbins and coalesces all of them when a large chunk is allocated or freed. After
 * a million deletions, that stalled one command for 30 ms. Without fastbins, each free costs about 10 ns more. */
static void disable_fastbins(void)
{
#ifdef M_MXFAST
    mallopt(M_MXFAST, 0);
#endif
}

/* Limits glibc malloc to one arena. Keys are loaded by one thread and served by another, and per-thread arenas grow
 * slowly and do not share free memory. With 1 GB of data, using several arenas made startup one second slower and
 * wasted 280 MB. */
void fc_kvserver_use_one_heap(void)
{
#ifdef M_ARENA_MAX
    mallopt(M_ARENA_MAX, 1);
#endif
}

/* Attaches an opened server to the event loop, and starts its topology, its features and its housekeeping. Returns 0 or
 * -errno. */
int fc_kvserver_start(fc_kvserver *s, fc_loop *loop)
{
    disable_fastbins();
    s->loop = loop;
    fc_loop_touch(loop);
    /* The pool holds the unsent replies of all clients. */
    fc_bufpool_raise_limit(loop->bufs, s->memory.capacity.value / 2);
    int error = s->topology->start(s);
    if (error)
        return error;
    s->started_ms = fc_loop_now_ms(loop);
    s->snapshots.last_ms = s->started_ms;
    s->stats.last_snapshot_ms = fc_wall_ns() / FC_NS_PER_MS; /* As in Redis, the data counts as saved at the start. */
    FOR_HOOKS (f, kvs_features, start)
        if (!error)
            error = (*f)->start(s);
    kvs_eviction_reset(s);
    kvs_disk_space_measure(s);
    if (error)
        return error;
    fc_loop_timer(loop, &s->housekeeping, fc_loop_now_ms(loop) + HOUSEKEEPING_MS);
    return 0;
}

/* --- shutdown ----------------------------------------------------------------------------------------------------- */

void fc_kvserver_drain(fc_kvserver *s)
{
    if (!s->loop || s->draining_ms)
        return;
    s->draining_ms = fc_loop_now_ms(s->loop);
    s->topology->drain(s);
}

bool fc_kvserver_is_drained(const fc_kvserver *s)
{
    if (s->batches.waiting_bytes || s->intercepted_count)
        return false;
    return !s->topology->is_drained || s->topology->is_drained(s);
}

/* Disconnects idle clients at shutdown, so that they send no requests while the server is blocked closing the log. */
static void close_idle(server *s)
{
    for (client *c = s->connections.first, *next; c; c = next) {
        next = c->next;
        if (!c->pending && !c->in.len)
            kvs_client_close(c);
    }
}

/* Stops serving: proposes what can still be logged and rejects the rest, closes the logs, and disconnects all clients.
 * Returns 0 or an error. */
int fc_kvserver_stop(fc_kvserver *s)
{
    if (!s->loop)
        return 0;
    if (s->stopped) /* A second call lets the topology retry a final snapshot that has failed. */
        return s->topology->stop(s);
    fc_kvserver_drain(s);
    fc_listeners_close(&s->connections.listeners);
    fc_loop_timer_cancel(s->loop, &s->housekeeping);
    FOR_SHARDS (s, sh) {
        kvs_snapshot_cancel(sh);
        kvs_shard_propose(sh);
        kvs_shard_reject_waiting(sh, s->topology->shutdown_error);
    }
    if (!s->intercepted_count)
        close_idle(s);
    int error = s->topology->stop(s);
    kvs_reclaim_stop(s);
    while (s->connections.first)
        kvs_client_close(s->connections.first);
    s->stopped = true;
    return error;
}

void fc_kvserver_free(fc_kvserver *s)
{
    s->stopped = true;
    while (s->shards_end) {
        shard *sh = shard_next(s, 0);
        kvs_batch_free(sh->open_batch);
        kvs_shard_free(sh);
    }
    kvs_registry_drop_node(s, 0); /* The ID 0 stands for all other nodes. */
    RUN_HOOK(free, s);
    kvs_counts_clear(&s->counts);
    fc_resp_out_free(&s->out);
    while (s->batches.spares) {
        batch *b = s->batches.spares;
        s->batches.spares = b->next;
        kvs_batch_free(b);
    }
    free(s->replay_client);
    free(s->args);
    free(s->connections.in);
    free(s);
}

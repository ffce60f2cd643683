/* The server's lifecycle: recovery from disk, listeners, periodic maintenance, shutdown and statistics. */
#include <errno.h>
#include <inttypes.h>
#include <malloc.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "fc/net/accept.h"
#include "kv/assembly.h"
#include "kv/core/capacity.h"
#include "kv/core/data_dir.h"
#include "kv/core/snapshot.h"
#include "kv/core/timing.h"
#include "kv/topology/cluster/routing.h"
#include "kv/topology/sharded/leaderless_keys.h"

#define ACCEPT_BATCH 16
#define OUT_RETAINED_BYTES (1u << 20)
#define KEEPALIVE_S 300 /* The same as the Redis default. */
#define WAITING_BYTES_MAX (16u << 20)
/* On a full disk, the pause between snapshots is this long, plus the time to write the last one at this rate. */
#define FULL_DISK_PAUSE_MS 1000u
#define FULL_DISK_BYTES_PER_MS 10000u

/* --- opening ------------------------------------------------------------------------------------------------------ */

/* Formats a name of 40 hex digits: the zero-padded `id`, or 160 random bits if it is 0. */
static int make_name(uint64_t id, char name[41])
{
    uint64_t entropy[3] = {0, 0, id};
    if (!id && getrandom(entropy, sizeof entropy, 0) != sizeof entropy)
        return -EIO;
    snprintf(name, 41, "%08" PRIx32 "%016" PRIx64 "%016" PRIx64, (uint32_t)entropy[0], entropy[1], entropy[2]);
    return 0;
}

/* Fails if the data directory belongs to a different node. */
static int check_node(const server *s, fc_kv_diagnostic *diagnostic)
{
    bool in_cluster = !strncmp(s->node, "000000000000000000000000", 24);
    uint64_t id = in_cluster ? strtoull(s->node + 24, NULL, 16) : 0;
    if (id == s->settings.id)
        return 0;
    if (in_cluster)
        snprintf(diagnostic->text, sizeof diagnostic->text,
                 "this directory belongs to node %" PRIu64 " of a cluster; start it with its cluster settings. To move "
                 "the keys to a standalone node, use `fastcore kv backup` and `fastcore kv restore`",
                 id);
    else
        snprintf(diagnostic->text, sizeof diagnostic->text,
                 "this directory belongs to a standalone node and cannot be opened in cluster mode");
    return -EINVAL;
}

/* Reads and checks the `node` file. Returns -ENOENT if the directory is new. */
static int read_node_file(server *s, fc_kv_diagnostic *diagnostic)
{
    fc_file *file;
    int error = fc_disk_file(s->disk, "node", FC_FILE_READ, &file);
    if (error)
        return error;
    error = fc_file_read(file, s->node, 40, 0);
    fc_file_close(file);
    return error ? error : check_node(s, diagnostic);
}

static int create_node_file(server *s)
{
    int error = make_name(s->settings.id, s->node);
    return error ? error : kvs_data_dir_replace(s->disk, "node", "node~", (fc_slice){s->node, 40});
}

static int open_wal(server *s, fc_wal_report *recovery, fc_kv_diagnostic *diagnostic)
{
    fc_wal_options options = kvs_wal_options(s, recovery);
    options.ballast = s->settings.write != FC_KV_MEMORY;
    int error = fc_wal_open(s->disk, &options, &s->wal);
    kvs_data_dir_report_log(error, recovery, diagnostic);
    return error;
}

static int replay_record(server *s, fc_grow *parts, fc_wal_record record)
{
    if (record.type > KV_RECORD + FC_PART_FLAGS)
        return -EILSEQ;
    int complete = fc_part_join(parts, record.type - KV_RECORD, &record.payload);
    if (complete <= 0)
        return complete ? -ENOMEM : 0;
    int error = kvs_shard_replay(s->standalone, record.pos, 0, record.payload);
    fc_grow_reset(parts, 0);
    return error ? -EILSEQ : 0;
}

/* Replays the log entries after the snapshot at `position`. */
static int replay(server *s, uint64_t position, fc_kv_diagnostic *diagnostic)
{
    fc_wal_reader *reader = NULL;
    fc_wal_record record = {.pos = position};
    fc_wal_report r;
    fc_wal_get_report(s->wal, &r);
    if (position > r.end || position < r.first) {
        snprintf(diagnostic->text, sizeof diagnostic->text,
                 "the write-ahead log does not continue from the last snapshot, so a file is missing; " REPAIR_ADVICE);
        return -EILSEQ;
    }
    fc_grow parts = {.max = SIZE_MAX};
    int error = fc_wal_reader_open(s->wal, position, &reader);
    while (!error && (error = fc_wal_reader_next(reader, &record)) == 1)
        error = replay_record(s, &parts, record);
    free(parts.p);
    if (error)
        snprintf(diagnostic->text, sizeof diagnostic->text, "cannot apply the log entry at position %llu: %s",
                 (unsigned long long)record.pos,
                 error == -EILSEQ ? "it is malformed or has an unknown command" : fc_wal_strerror(error));
    if (reader)
        fc_wal_reader_close(reader);
    s->standalone->committed = s->standalone->last_proposed = r.end;
    return error;
}

/* Adopts a snapshot that was copied into a new data directory from another node. Its log position refers to that node's
 * log, so it is saved again with this node's position. */
static int adopt_snapshot(server *s)
{
    s->standalone->committed = s->standalone->last_proposed = fc_wal_end(s->wal);
    return kvs_snapshot_save_blocking(s->standalone);
}

static int load_standalone(server *s, fc_kv_diagnostic *diagnostic)
{
    fc_wal_report log = {0};
    int error = open_wal(s, &log, diagnostic);
    if (error)
        return error;
    int node_error = read_node_file(s, diagnostic);
    if (node_error && node_error != -ENOENT)
        return node_error;
    s->standalone = kvs_shard_get_or_create(s, 0);
    error = s->standalone ? kvs_snapshot_load_all(s, diagnostic) : -ENOMEM;
    if (error)
        return error;
    bool restored = node_error == -ENOENT && s->standalone->snapshot.bytes > 0 && log.records == 0;
    error = restored ? adopt_snapshot(s) : replay(s, s->standalone->snapshot.position, diagnostic);
    return error || !node_error ? error : create_node_file(s);
}

/* Opens a cluster node's data directory and loads its snapshots. Log entries are applied later, once a leader has
 * established the commit index. */
static int load_cluster_node(server *s, fc_kv_diagnostic *diagnostic)
{
    int node_error = read_node_file(s, diagnostic);
    if (node_error && node_error != -ENOENT)
        return node_error;
    s->cluster.groups = calloc(FC_KV_GROUPS_MAX, sizeof *s->cluster.groups);
    s->cluster.group_of = calloc(FC_CRC16_SLOTS, sizeof *s->cluster.group_of);
    int error = s->cluster.groups && s->cluster.group_of ? kvs_open_raft_host(s, diagnostic) : -ENOMEM;
    if (!error)
        error = kvs_snapshot_load_all(s, diagnostic);
    return error || !node_error ? error : create_node_file(s);
}

static void on_housekeeping(fc_timer *timer, void *ctx);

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
    s->topology = !settings->id ? &kvs_standalone : settings->replicated ? &kvs_replicated : &kvs_sharded;
    s->batches.waiting_bytes_max = WAITING_BYTES_MAX;
    /* Limit pending writes to a quarter of a log segment, so that they fit in the disk space that the log reserves. */
    if (s->batches.waiting_bytes_max > settings->segment_bytes / 4)
        s->batches.waiting_bytes_max = (uint32_t)(settings->segment_bytes / 4);
    s->memory_capacity = kvs_memory_capacity(settings->cgroup_bytes);
    if (s->settings.output_bytes > s->memory_capacity / 2) /* A reply is held twice while it is queued. */
        s->settings.output_bytes = s->memory_capacity / 2;
    s->connections.output_limits[CLASS_PUBSUB] = (output_limit){32 << 20, 8 << 20, 60}; /* The defaults of Redis. */
    s->cluster.announce.fn = kvs_peers_on_announce;
    fc_grow_init(&s->cluster.peer_message, UINT32_MAX);
    s->housekeeping.fn = on_housekeeping;
    /* The limit applies to each reply. The extra space holds the unsent replies that precede it: those of the pipeline
     * that is being read, and those of a batch that is applied meanwhile. */
    s->out = fc_resp_out_growing(s->settings.output_bytes + 2 * OUT_FLUSH_BYTES, 2);
    s->get = fc_command_find((fc_slice){"get", 3});
    s->connections.keepalive_s = KEEPALIVE_S;
    RUN_HOOK(init, s);
    kvs_update_active_features(s);
    kvs_update_timing(s);
    if (init_buffer_and_seeds(s))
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
    int error = settings->id ? load_cluster_node(s, diagnostic) : load_standalone(s, diagnostic);
    FOR_HOOKS (f, kvs_features, open)
        if (!error)
            error = (*f)->open(s, diagnostic);
    if (!error)
        error = kvs_leaderless_open(s, diagnostic);
    if (error) {
        if (!diagnostic->text[0])
            snprintf(diagnostic->text, sizeof diagnostic->text, "%s",
                     error > -10000 ? strerror(-error) : fc_wal_strerror(error));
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

int fc_kvserver_start(fc_kvserver *s, fc_loop *loop)
{
    disable_fastbins();
    s->loop = loop;
    fc_loop_touch(loop);
    fc_bufpool_raise_limit(loop->bufs, s->memory_capacity / 2); /* The pool holds the unsent replies of all clients. */
    int error = make_name(0, s->replication_id);
    if (!error && s->host)
        error = fc_raft_host_start(s->host, loop);
    if (error)
        return error;
    if (s->standalone && s->settings.write != FC_KV_MEMORY &&
        !(s->standalone->log = kvs_standalone_log_new(s->standalone, s->wal)))
        return -EMFILE;
    s->started_ms = s->snapshots.last_ms = fc_loop_now_ms(loop);
    s->stats.last_snapshot_ms = fc_wall_ns() / FC_NS_PER_MS; /* As in Redis, the data counts as saved at the start. */
    s->users_unconfirmed = s->settings.replicated;
    FOR_HOOKS (f, kvs_features, start)
        if (!error)
            error = (*f)->start(s);
    kvs_eviction_reset(s);
    if (!error)
        error = kvs_leaderless_start(s);
    if (error)
        return error;
    fc_loop_timer(loop, &s->housekeeping, fc_loop_now_ms(loop) + HOUSEKEEPING_MS);
    return 0;
}

/* --- clients ------------------------------------------------------------------------------------------------------ */

static void on_accept(fc_loop *loop, fc_io *io, uint32_t events)
{
    fc_listener *l = FC_CONTAINER_OF(io, fc_listener, io);
    server *s = l->owner;
    fc_securer *securer = (fc_securer *)l->settings; /* NULL for connections without TLS. */
    const char *rejection = securer ? NULL : "-ERR max number of clients reached\r\n";
    uint64_t rejected = loop->stats.rejected;
    for (int i = 0; i < ACCEPT_BATCH; i++) {
        fc_addr peer;
        int fd = fc_accept(loop, io->fd, FC_FD_CLIENT, rejection, &peer);
        if (fd == -ECONNABORTED)
            continue;
        if (fd < 0) {
            if (fd != -EAGAIN)
                fc_listener_back_off(l);
            break;
        }
        s->stats.connections++;
        if (!kvs_client_admits(s, peer, securer != NULL) || kvs_client_open(s, fd, &peer, securer) < 0)
            fc_reject(loop, fd, rejection);
    }
    s->stats.refused += loop->stats.rejected - rejected;
}

int fc_kvserver_add_client(fc_kvserver *s, int fd)
{
    int error = kvs_client_open(s, fd, &(fc_addr){0}, NULL);
    if (!error) {
        s->access->trust(s->connections.last);
        kvs_client_update_limits(s->connections.last);
    }
    return error;
}

int fc_kvserver_listen(fc_kvserver *s, int fd, fc_securer *securer)
{
    return fc_listener_add(&s->connections.listeners, s->loop, (fc_io){.fn = on_accept, .fd = fd}, s, securer);
}

int fc_kvserver_listen_peers(fc_kvserver *s, int fd) { return s->host ? fc_raft_host_listen(s->host, fd) : -EINVAL; }

int fc_kvserver_set_peer(fc_kvserver *s, uint64_t id, const fc_addr *addr)
{
    return s->host ? fc_raft_host_peer(s->host, id, addr) : -EINVAL;
}

void fc_kvserver_drop_peer(fc_kvserver *s, uint64_t id)
{
    if (!s->host)
        return;
    fc_raft_host_drop_peer(s->host, id);
    kvs_peers_remove(s, id);
}

/* --- housekeeping ------------------------------------------------------------------------------------------------- */

static bool is_snapshot_due(const shard *sh, bool disk_full)
{
    const server *s = sh->s;
    uint64_t since = sh->applied_bytes - sh->applied_bytes_at_snapshot;
    if (sh->applied == sh->snapshot.applied && !is_replicated(sh)) /* There, scripts' messages also fill the log. */
        return false;
    if (!sh->log)
        return fc_loop_now_ms(s->loop) >= s->snapshots.last_ms + s->settings.snapshot_interval_ms;
    /* Only a snapshot lets the log release its space, and a log on a full disk cannot grow to the usual threshold. */
    if (disk_full && since &&
        fc_loop_now_ms(s->loop) >=
            s->snapshots.last_ms + FULL_DISK_PAUSE_MS + sh->snapshot.bytes / FULL_DISK_BYTES_PER_MS)
        return true;
    return since >= s->settings.snapshot_log_bytes / s->shards_end && since >= sh->snapshot.bytes;
}

/* Starts the next snapshot that is due. Only one runs at a time, because each needs a thread and event loop time. */
static void start_next_snapshot(server *s)
{
    if (fc_monotonic_ns() / FC_NS_PER_MS < s->snapshots.retry_ms)
        return;
    fc_wal_report log;
    fc_kvserver_log_report(s, &log);
    for (uint32_t i = 0; i < s->shards_end && !s->snapshots.writer; i++) {
        shard *sh = s->shards[s->snapshots.next_shard++ % s->shards_end];
        if (!sh || (s->host && !sh->replica.group) || sh->error == -EILSEQ ||
            !(sh->snapshot_requested || is_snapshot_due(sh, log.full)))
            continue;
        sh->snapshot_requested = !shard_is_committed(sh);
        if (sh->snapshot_requested)
            sh->log->ops->request_commit(sh->log, sh->speculative);
        else
            kvs_snapshot_start(sh);
    }
}

/* Returns a counter's increase per second since the previous housekeeping run, whose value is in *before. */
static uint64_t sample_rate(uint64_t count, uint64_t *before)
{
    uint64_t increase = count - *before;
    *before = count;
    return increase * 1000 / HOUSEKEEPING_MS;
}

/* Closes each connection after the replies to its pending commands, and executes no further ones. In replicated mode,
 * no redirect makes clients leave a node that is shutting down, and it cannot complete a forwarded write on its own. */
static void dismiss_clients(server *s)
{
    for (client *c = s->connections.first, *next; c; c = next) {
        next = c->next;
        if (c->blocked && !c->pending && !c->conn.out.len)
            kvs_client_close(c);
        else if (!c->closing)
            kvs_client_close_after_reply(c);
    }
}

/* Returns whether this node should give up its leaderships now. During shutdown, a running script first gets a moment
 * to end, because a follower would take it for the cause of the change (batch.is_suspect). */
static bool should_transfer_leadership(const server *s)
{
    if (s->stats.error)
        return true;
    if (!s->draining_ms)
        return false;
    bool awaits_script = s->settings.replicated && s->scripting;
    return !awaits_script || fc_loop_now_ms(s->loop) >= s->draining_ms + s->settings.election_ms / 2;
}

static void on_housekeeping(fc_timer *timer, void *ctx)
{
    fc_loop *loop = ctx;
    server *s = FC_CONTAINER_OF(timer, server, housekeeping);
    kvs_clock_tick(s);
    RUN_HOOK(tick, s);
    kvs_update_active_features(s);
    FOR_SHARDS (s, sh) {
        kvs_shard_log_time(sh);
        fc_keyspace_set_access_time(sh->keyspace, kvs_clock_ms(s));
        kvs_replica_tick(sh);
        if (s->draining_ms && shard_is_busy(sh)) /* Scripts may have waited in vain for the next leader. */
            fc_loop_later(loop, &sh->propose);
    }
    kvs_eviction_configure(s);
    kvs_reclaim_step(s);
    if (s->topology->tick)
        s->topology->tick(s);
    if (s->host) {
        if (s->draining_ms && fc_loop_now_ms(loop) >= s->draining_ms + s->settings.election_ms) {
            fc_listeners_close(&s->connections.listeners);
            if (s->settings.replicated)
                dismiss_clients(s);
        }
        if (should_transfer_leadership(s))
            fc_raft_host_transfer_all(s->host);
    }
    kvs_clients_release_held(s);
    s->rates.commands_per_second = sample_rate(s->stats.commands, &s->rates.commands_before);
    s->rates.bytes_in_per_second = sample_rate(s->stats.bytes_in, &s->rates.bytes_in_before);
    s->rates.bytes_out_per_second = sample_rate(s->stats.bytes_out, &s->rates.bytes_out_before);
    if (s->out.capacity > OUT_RETAINED_BYTES)
        fc_resp_out_free(&s->out);
    start_next_snapshot(s);
    /* A standalone node without clients has no urgent work. */
    s->is_dozing = !s->host && !s->connections.first && !s->rates.commands_per_second && !s->snapshots.writer;
    uint64_t delay_ms = s->is_dozing ? fc_ms_until_full_second() : HOUSEKEEPING_MS;
    fc_loop_timer(loop, timer, fc_loop_now_ms(loop) + delay_ms);
}

/* --- shutdown ----------------------------------------------------------------------------------------------------- */

void fc_kvserver_drain(fc_kvserver *s)
{
    /* A cluster node accepts clients for one more election timeout, because other nodes redirect clients to it until
     * they learn of the new leaders. */
    if (!s->host)
        fc_listeners_close(&s->connections.listeners);
    if (s->loop && !s->draining_ms) {
        s->draining_ms = fc_loop_now_ms(s->loop);
        if (s->settings.replicated && s->shards[FC_KV_REPLICATED_GROUP])
            s->blocking->dismiss_consumers(s->shards[FC_KV_REPLICATED_GROUP]);
        if (s->host && should_transfer_leadership(s))
            fc_raft_host_transfer_all(s->host);
    }
}

/* Returns whether shutdown can stop waiting for leadership transfers: either this node leads no Raft group, or one
 * election timeout has passed. */
static bool is_transfer_done(const server *s)
{
    return !s->host || !fc_raft_host_leader_count(s->host) ||
           fc_loop_now_ms(s->loop) >= s->draining_ms + s->settings.election_ms;
}

/* Returns whether shutdown can stop waiting for active clients to be redirected to other nodes. A client counts as
 * active for one election timeout after its last command, because a leadership transfer can delay the reply for that
 * long. Some clients never leave, such as those that read from followers, so the wait is limited to two election
 * timeouts. In replicated mode, the wait is for dismiss_clients. */
static bool have_clients_left(const server *s)
{
    uint64_t now_ms = s->host ? fc_loop_now_ms(s->loop) : 0;
    if (!s->host || now_ms >= s->draining_ms + 2 * (uint64_t)s->settings.election_ms)
        return true;
    for (const client *c = s->connections.first; c; c = c->next)
        if (s->settings.replicated ? !c->closing || c->blocked || c->pending || c->conn.out.len
                                   : now_ms < c->info.last_input_ms + s->settings.election_ms ||
                                         (!c->blocked && (c->pending || c->in.len)))
            return false;
    return true;
}

bool fc_kvserver_is_drained(const fc_kvserver *s)
{
    return !s->batches.waiting_bytes && kvs_leaderless_is_idle(s) && is_transfer_done(s) && have_clients_left(s);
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

/* Closes the log and replies to all pending commands. */
static int close_logs(server *s)
{
    if (s->standalone)
        return s->standalone->log ? s->standalone->log->ops->finish(s->standalone->log)
               : s->standalone->applied != s->standalone->snapshot.applied && !s->snapshots.skip_last
                   ? kvs_snapshot_save_blocking(s->standalone)
                   : 0;
    int error = fc_raft_host_stop(s->host);
    FOR_SHARDS (s, sh)
        kvs_replica_stop(sh);
    return error;
}

int fc_kvserver_stop(fc_kvserver *s)
{
    if (!s->loop)
        return 0;
    if (s->stopped)
        return s->standalone && !s->standalone->log ? close_logs(s) : 0;
    fc_kvserver_drain(s);
    fc_listeners_close(&s->connections.listeners);
    fc_loop_timer_cancel(s->loop, &s->housekeeping);
    FOR_SHARDS (s, sh) {
        kvs_snapshot_cancel(sh);
        kvs_shard_propose(sh);
        kvs_shard_reject_waiting(sh, s->host ? NULL : "ERR The server is shutting down. The command was not executed.");
    }
    if (kvs_leaderless_is_idle(s))
        close_idle(s);
    int error = close_logs(s), leaderless_error = kvs_leaderless_stop(s);
    fc_loop_timer_cancel(s->loop, &s->checksum_timer);
    kvs_reclaim_stop(s);
    while (s->connections.first)
        kvs_client_close(s->connections.first);
    s->stopped = true;
    return error ? error : leaderless_error;
}

void fc_kvserver_free(fc_kvserver *s)
{
    s->stopped = true;
    for (shard *sh; (sh = shard_next(s, 0));) {
        kvs_batch_free(sh->open_batch);
        kvs_shard_free(sh);
    }
    if (s->wal)
        fc_wal_close(s->wal);
    if (s->host)
        fc_raft_host_free(s->host);
    kvs_registry_drop_node(s, 0);
    RUN_HOOK(free, s);
    kvs_counts_clear(&s->counts);
    kvs_leaderless_free(s);
    free(s->cluster.refused);
    fc_resp_out_free(&s->out);
    while (s->batches.spares) {
        batch *b = s->batches.spares;
        s->batches.spares = b->next;
        kvs_batch_free(b);
    }
    free(s->cluster.groups);
    free(s->cluster.group_of);
    free(s->cluster.peer_message.p);
    free(s->args);
    free(s->connections.in);
    free(s);
}

/* --- statistics --------------------------------------------------------------------------------------------------- */

const char *fc_kvserver_node_id(const fc_kvserver *s) { return s->node; }

static void count_groups(server *s, fc_kv_stats *stats)
{
    bool placed = false;
    for (uint32_t number = 1; number < FC_KV_GROUPS_MAX; number++) {
        const shard *sh = s->shards[number];
        if (!s->cluster.groups[number].replica_count)
            continue;
        placed = true;
        stats->groups += sh && sh->replica.group;
        stats->led_groups += sh && sh->replica.is_leader;
        stats->groups_without_leader += !(sh && sh->replica.is_leader) && !kvs_peers_find(s, kvs_leader_of(s, number));
    }
    stats->ready = placed && !stats->groups_without_leader;
    const shard *sh = s->shards[FC_KV_REPLICATED_GROUP];
    if (s->settings.replicated)
        stats->ready = sh && kvs_forward_is_ready(sh);
}

static void count_peers(const server *s, fc_kv_stats *stats)
{
    fc_raft_peer_status peer = {.id = 0};
    while (fc_raft_host_next_peer(s->host, peer.id, &peer)) {
        stats->connected += peer.connected;
        stats->peers_waiting += peer.queued_bytes;
    }
}

fc_kv_stats fc_kvserver_stats(fc_kvserver *s)
{
    fc_kv_stats stats = s->stats;
    FOR_SHARDS (s, sh) {
        /* The cluster metadata is not counted as user data. */
        bool is_metadata = sh != s->standalone && sh->number == 0;
        fc_keyspace_stats one = is_metadata ? (fc_keyspace_stats){0} : fc_keyspace_stats_of(sh->keyspace);
        fc_keyspace_stats *all = &stats.keyspace;
        *all = (fc_keyspace_stats){.keys = all->keys + one.keys,
                                   .expires = all->expires + one.expires,
                                   .bytes = all->bytes + one.bytes,
                                   .logical_bytes = all->logical_bytes + one.logical_bytes,
                                   .hits = all->hits + one.hits,
                                   .misses = all->misses + one.misses,
                                   .expired = all->expired + one.expired,
                                   .evicted = all->evicted + one.evicted};
        stats.log_bytes += sh->applied_bytes - sh->applied_bytes_at_snapshot;
        stats.snapshot_bytes += sh->snapshot.bytes;
    }
    stats.ready = true;
    stats.users_unconfirmed = s->users_unconfirmed;
    stats.memory_max = s->settings.memory_bytes;
    stats.evicts = kvs_can_evict(s);
    stats.leaderless = kvs_leaderless_stats(s);
    stats.waiting = s->batches.waiting_bytes;
    if (s->host) {
        count_groups(s, &stats);
        count_peers(s, &stats);
        stats.bulk = fc_raft_host_stats_of(s->host).bulk;
    }
    fc_wal_report log;
    fc_kvserver_log_report(s, &log);
    stats.syncs = log.syncs;
    stats.sync_ns = log.sync_ns_total;
    /* Do not report a recovery while the Raft log or the server still rejects writes because of this node's disk. */
    bool rejects_writes = (s->host && fc_raft_host_stats_of(s->host).full) || (s->stats.full && is_disk_full(s));
    stats.full = log.full || kvs_leaderless_is_full(s) || rejects_writes;
    RUN_HOOK(add_stats, s, &stats);
    return stats;
}

void fc_kvserver_log_report(const fc_kvserver *s, fc_wal_report *out)
{
    *out = (fc_wal_report){.syncs = 0};
    if (s->host)
        fc_raft_host_log_report(s->host, out);
    else if (s->wal)
        fc_wal_get_report(s->wal, out);
}

void kvs_reset_stats(server *s)
{
    fc_kv_stats *n = &s->stats;
    n->connections = n->refused = n->too_slow = n->timed_out = n->commands = n->errors = n->bytes_in = n->bytes_out = 0;
    s->rates.commands_before = s->rates.bytes_in_before = s->rates.bytes_out_before = 0;
    s->keyspace_at_reset = fc_kvserver_stats(s).keyspace;
    kvs_counts_clear(&s->counts);
}

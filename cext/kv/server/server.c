/* Beginning and end: what is on the disk becomes a keyspace, listeners become clients, and all of it goes in order. */
#include <errno.h>
#include <inttypes.h>
#include <malloc.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/random.h>
#include <sys/socket.h>
#include <unistd.h>

#include "fc/net/accept.h"
#include "internal.h"

#define IN_BYTES 65536u
#define ACCEPT_BATCH 16
#define ACCEPT_BACKOFF_MS 100  /* out of descriptors: the kernel's queue holds the clients meanwhile */
#define SWEEP_NS 1000000u      /* of that */
#define ENTRY_EXTRA (2u << 20) /* an entry may have this much before a request that is as long as allowed */
#define OUT_KEPT (1u << 20)
#define FLIGHT_BYTES_MAX (16u << 20)
#define LEFT_MS 100u /* a client who says nothing for so long has gone where he was sent */

/* --- opening ------------------------------------------------------------------------------------------------------ */

/* Among several nodes: the number. Else 160 bits of chance, which are no such number. */
static int make_name(const server *s, char name[41])
{
    uint64_t chance[3] = {0, 0, s->settings.id};
    if (!s->settings.id && getrandom(chance, sizeof chance, 0) != sizeof chance)
        return -EIO;
    snprintf(name, 41, "%08" PRIx32 "%016" PRIx64 "%016" PRIx64, (uint32_t)chance[0], chance[1], chance[2]);
    return 0;
}

/* The log of one is not that of another. */
static int check_node(const server *s, fc_kv_trouble *trouble)
{
    bool shares = !strncmp(s->node, "000000000000000000000000", 24);
    uint64_t id = shares ? strtoull(s->node + 24, NULL, 16) : 0;
    if (id == s->settings.id)
        return 0;
    if (shares)
        snprintf(trouble->text, sizeof trouble->text,
                 "this directory belongs to node %" PRIu64 " of a cluster; start it with its cluster settings. To move "
                 "the keys to a standalone node, use `fastcore kv backup` and `fastcore kv restore`",
                 id);
    else
        snprintf(trouble->text, sizeof trouble->text, "these are the keys of a node that stands alone");
    return -EINVAL;
}

/* -ENOENT: this folder has had no node yet. */
static int read_node(server *s, fc_kv_trouble *trouble)
{
    fc_file *file;
    int error = fc_disk_file(s->disk, "node", FC_FILE_READ, &file);
    if (error)
        return error;
    error = fc_file_read(file, s->node, 40, 0);
    fc_file_close(file);
    return error ? error : check_node(s, trouble);
}

static int make_node(server *s)
{
    fc_file *file;
    int named = make_name(s, s->node);
    if (named)
        return named;
    fc_disk_remove(s->disk, "node~");
    int error = fc_disk_file(s->disk, "node~", FC_FILE_CREATE, &file);
    if (error)
        return error;
    error = fc_file_write(file, s->node, 40, 0);
    if (!error)
        error = fc_file_sync(file);
    fc_file_close(file);
    if (!error)
        error = fc_disk_rename(s->disk, "node~", "node");
    return error ? error : fc_disk_sync_dir(s->disk, "");
}

static int open_wal(server *s, fc_wal_report *recovery, fc_kv_trouble *trouble)
{
    fc_wal_options options = FC_WAL_OPTIONS;
    options.record_bytes_max = s->settings.request_bytes + ENTRY_EXTRA;
    options.buffer_bytes_max = 2 * s->flight_bytes + 2 * options.record_bytes_max;
    options.segment_bytes = s->settings.segment_bytes;
    while (options.segment_bytes < 2 * (uint64_t)options.record_bytes_max + 4096)
        options.segment_bytes *= 2;
    options.linger_ms = s->settings.linger_ms;
    options.must_exist = data_dir_has(s->disk, "node");
    options.recovery = recovery;
    options.ballast = s->settings.write != FC_KV_MEMORY;
    int error = fc_wal_open(s->disk, &options, &s->wal);
    data_dir_report_log(error, recovery, trouble);
    return error;
}

/* What the log has decided since the copy. */
static int replay(server *s, uint64_t position, fc_kv_trouble *trouble)
{
    fc_wal_reader *reader;
    fc_wal_record record = {.pos = position};
    fc_wal_report r;
    fc_wal_get_report(s->wal, &r);
    if (position > r.end || position < r.first) {
        snprintf(trouble->text, sizeof trouble->text,
                 "the write-ahead log does not continue from the last snapshot, so a file is missing; " REPAIR_ADVICE);
        return -EILSEQ;
    }
    int error = fc_wal_reader_open(s->wal, position, &reader);
    while (!error && (error = fc_wal_reader_next(reader, &record)) == 1)
        error = record.type == KV_RECORD && shard_replay(s->alone, record.pos, 0, record.payload) == 0 ? 0 : -EILSEQ;
    if (error)
        snprintf(trouble->text, sizeof trouble->text, "cannot apply the log entry at position %llu: %s",
                 (unsigned long long)record.pos,
                 error == -EILSEQ ? "it is malformed or has an unknown command" : fc_wal_strerror(error));
    else
        fc_wal_reader_close(reader);
    s->alone->decided = s->alone->last_proposed = r.end;
    return error;
}

/* A folder that has had no node may bring a copy from another one, as a backup: the log begins here, and so must that.
 */
static int adopt(server *s)
{
    s->alone->decided = s->alone->last_proposed = fc_wal_end(s->wal);
    return copies_now(s->alone);
}

static int load_alone(server *s, fc_kv_trouble *trouble)
{
    fc_wal_report log = {0};
    int error = old_log_check(s->disk, trouble);
    if (!error)
        error = open_wal(s, &log, trouble);
    if (error)
        return error;
    int known = read_node(s, trouble);
    if (known && known != -ENOENT)
        return known;
    s->alone = shard_new(s, 0);
    error = s->alone ? copies_load(s, trouble) : -ENOMEM;
    if (error)
        return error;
    bool restored = known == -ENOENT && s->alone->copied.bytes > 0 && log.records == 0;
    error = restored ? adopt(s) : replay(s, s->alone->copied.position, trouble);
    return error || !known ? error : make_node(s);
}

/* The log is read on when it is known what of it counts: once there is a leader. */
static int load_shared(server *s, fc_kv_trouble *trouble)
{
    int known = read_node(s, trouble);
    if (known && known != -ENOENT)
        return known;
    s->groups = calloc(FC_KV_GROUPS_MAX, sizeof *s->groups);
    s->group_of = calloc(FC_CRC16_SLOTS, sizeof *s->group_of);
    int error = s->groups && s->group_of ? replicas_open(s, trouble) : -ENOMEM;
    if (!error)
        error = copies_load(s, trouble);
    return error || !known ? error : make_node(s);
}

static void keep_house(fc_timer *timer, void *ctx);

static bool make_parts(server *s)
{
    s->in = malloc(IN_BYTES);
    return s->in && getrandom(&s->hash_key, sizeof s->hash_key, 0) == sizeof s->hash_key &&
           getrandom(&s->chance, sizeof s->chance, 0) == sizeof s->chance;
}

server *server_new(fc_disk *disk, const fc_kv_settings *settings)
{
    server *s = calloc(1, sizeof *s);
    if (!s)
        return NULL;
    s->disk = disk;
    s->settings = *settings;
    s->flight_bytes = FLIGHT_BYTES_MAX;
    if (s->flight_bytes > settings->segment_bytes / 4) /* room for it is kept on the disk */
        s->flight_bytes = (uint32_t)(settings->segment_bytes / 4);
    s->memory_capacity = memory_capacity();
    s->tell.fn = on_tell;
    fc_grow_init(&s->told, UINT32_MAX);
    s->housekeeping.fn = keep_house;
    s->out = fc_resp_out_growing(settings->output_bytes, 2);
    s->get = fc_command_find((fc_slice){"get", 3});
    if (make_parts(s))
        return s;
    fc_kvserver_free(s);
    return NULL;
}

int fc_kvserver_open(fc_disk *disk, const fc_kv_settings *settings, fc_kv_trouble *trouble, fc_kvserver **out)
{
    server *s = server_new(disk, settings);
    trouble->text[0] = 0;
    if (!s)
        return -ENOMEM;
    int error = settings->id ? load_shared(s, trouble) : load_alone(s, trouble);
    if (!error)
        error = available_open(s, trouble);
    if (error) {
        if (!trouble->text[0])
            snprintf(trouble->text, sizeof trouble->text, "%s",
                     error > -10000 ? strerror(-error) : fc_wal_strerror(error));
        fc_kvserver_free(s);
        return error;
    }
    *out = s;
    return 0;
}

/* glibc keeps small pieces that are freed as they are, and joins them all when a large one comes or goes: after a
 * million deleted members that command stood still for 30 ms. Joined at once, each takes some 10 ns more. */
static void join_freed_memory(void)
{
#ifdef M_MXFAST
    mallopt(M_MXFAST, 0);
#endif
}

/* glibc gives each thread a heap, which grows by one mprotect a page, and what is freed there no other thread takes.
 * Keys are loaded by other threads than the one that serves them: with 1 GB that cost a second, and 280 MB for good. */
void fc_kvserver_use_one_heap(void)
{
#ifdef M_ARENA_MAX
    mallopt(M_ARENA_MAX, 1);
#endif
}

int fc_kvserver_start(fc_kvserver *s, fc_loop *loop)
{
    join_freed_memory();
    s->loop = loop;
    fc_loop_touch(loop);
    int error = s->host ? fc_raft_host_start(s->host, loop) : make_name(s, s->replication_id);
    if (error)
        return error;
    if (s->alone && s->settings.write != FC_KV_MEMORY && !(s->alone->log = log_of_wal(s->alone, s->wal)))
        return -EMFILE;
    s->started_ms = s->copied_ms = fc_loop_now_ms(loop);
    error = available_start(s);
    if (error)
        return error;
    fc_loop_timer(loop, &s->housekeeping, fc_loop_now_ms(loop) + KEEP_HOUSE_MS);
    return 0;
}

/* --- clients ------------------------------------------------------------------------------------------------------ */

static void on_retry(fc_timer *timer, void *ctx)
{
    fc_loop_rewatch(ctx, &FC_CONTAINER_OF(timer, listener, retry)->io, EPOLLIN);
}

static void on_accept(fc_loop *loop, fc_io *io, uint32_t events)
{
    (void)events;
    listener *l = FC_CONTAINER_OF(io, listener, io);
    server *s = l->s;
    const char *rejection = l->securer ? NULL : "-ERR max number of clients reached\r\n";
    uint64_t rejected = loop->stats.rejected;
    for (int i = 0; i < ACCEPT_BATCH; i++) {
        fc_addr peer;
        int fd = fc_accept(loop, io->fd, FC_FD_CLIENT, rejection, &peer);
        if (fd == -ECONNABORTED)
            continue;
        if (fd < 0) {
            if (fd != -EAGAIN) {
                fc_loop_rewatch(loop, io, 0);
                fc_loop_timer(loop, &l->retry, fc_loop_now_ms(loop) + ACCEPT_BACKOFF_MS);
            }
            break;
        }
        s->stats.connections++;
        if (s->stats.clients >= s->settings.clients_max || client_open(s, fd, &peer, l->securer) < 0)
            fc_reject(loop, fd, rejection);
    }
    s->stats.refused += loop->stats.rejected - rejected;
}

int fc_kvserver_listen(fc_kvserver *s, int fd, fc_securer *securer)
{
    listener *l = calloc(1, sizeof *l);
    if (!l)
        return -ENOMEM;
    *l = (listener){
        .next = s->listeners, .io = {.fn = on_accept, .fd = fd}, .s = s, .securer = securer, .retry.fn = on_retry};
    int error = fc_loop_watch(s->loop, &l->io, EPOLLIN);
    if (error < 0) {
        free(l);
        return error;
    }
    s->listeners = l;
    return 0;
}

int fc_kvserver_listen_peers(fc_kvserver *s, int fd) { return s->host ? fc_raft_host_listen(s->host, fd) : -EINVAL; }

int fc_kvserver_peer(fc_kvserver *s, uint64_t id, const fc_addr *addr)
{
    return s->host ? fc_raft_host_peer(s->host, id, addr) : -EINVAL;
}

void fc_kvserver_drop_peer(fc_kvserver *s, uint64_t id)
{
    if (!s->host)
        return;
    fc_raft_host_drop_peer(s->host, id);
    nodes_forget(s, id);
}

/* --- from time to time -------------------------------------------------------------------------------------------- */

static bool wants_copy(const shard *sh)
{
    const server *s = sh->s;
    uint64_t since = sh->decided_bytes - sh->copied_bytes;
    if (sh->applied == sh->copied.applied)
        return false;
    if (!sh->log)
        return fc_loop_now_ms(s->loop) >= s->copied_ms + s->settings.copy_every_ms;
    return since >= s->settings.copy_log_bytes / s->shards_end && since >= sh->copied.bytes;
}

/* One after the other: a copy takes its time, and a thread. */
static void copy_next(server *s)
{
    if (fc_monotonic_ns() / FC_NS_PER_MS < s->copy_after_ms)
        return;
    for (uint32_t i = 0; i < s->shards_end && !s->copying; i++) {
        shard *sh = s->shards[s->copied_next++ % s->shards_end];
        if (!sh || (s->host && !sh->replica.group) || sh->astray || sh->error == -EILSEQ ||
            !(sh->copy_asked || wants_copy(sh)))
            continue;
        sh->copy_asked = !shard_is_settled(sh);
        if (sh->copy_asked)
            sh->log->ops->settle(sh->log, sh->ahead);
        else
            copies_begin(sh);
    }
}

static void keep_house(fc_timer *timer, void *ctx)
{
    fc_loop *loop = ctx;
    server *s = FC_CONTAINER_OF(timer, server, housekeeping);
    uint64_t bytes = 0, until_ns = fc_monotonic_ns() + SWEEP_NS;
    clock_tick(s);
    FOR_SHARDS(s, sh)
    {
        shard_log_time(sh);
        uint64_t now_ns = fc_monotonic_ns();
        if (now_ns < until_ns)
            fc_keyspace_sweep(sh->keyspace, sh->written_ms, until_ns - now_ns);
        bytes += fc_keyspace_stats_of(sh->keyspace).bytes;
        replica_tick(sh);
    }
    s->over_memory = s->settings.memory_bytes && bytes > s->settings.memory_bytes;
    if (s->host) {
        nodes_tick(s);
        if (s->draining_ms || s->stats.error)
            fc_raft_host_retire(s->host);
    }
    clients_release_held(s);
    s->bytes_peak = bytes > s->bytes_peak ? bytes : s->bytes_peak;
    s->commands_a_second = (s->stats.commands - s->commands_before) * 1000 / KEEP_HOUSE_MS;
    s->commands_before = s->stats.commands;
    if (s->out.room > OUT_KEPT)
        fc_resp_out_free(&s->out);
    copy_next(s);
    fc_loop_timer(loop, timer, fc_loop_now_ms(loop) + KEEP_HOUSE_MS);
}

/* --- the end ------------------------------------------------------------------------------------------------------ */

static void free_listener(fc_loop *loop, fc_task *task)
{
    (void)loop;
    free(FC_CONTAINER_OF(task, listener, gone));
}

void fc_kvserver_drain(fc_kvserver *s)
{
    while (s->listeners) {
        listener *l = s->listeners;
        s->listeners = l->next;
        fc_loop_timer_cancel(s->loop, &l->retry);
        fc_loop_unwatch(s->loop, &l->io);
        l->gone.fn = free_listener;
        fc_loop_later(s->loop, &l->gone);
    }
    if (s->loop && !s->draining_ms) {
        s->draining_ms = fc_loop_now_ms(s->loop);
        if (s->host)
            fc_raft_host_retire(s->host);
    }
}

/* If nobody can take over, who leads ends as he is. */
static bool has_handed_over(const server *s)
{
    return !s->host || !fc_raft_host_leads(s->host) ||
           fc_loop_now_ms(s->loop) >= s->draining_ms + s->settings.election_ms;
}

/* Who has not been told yet that others lead would find his next request broken with the connection. Some stay whatever
 * they are told, as those who read from any node do: nobody waits for them for long. */
static bool have_clients_left(const server *s)
{
    uint64_t now_ms = s->host ? fc_loop_now_ms(s->loop) : 0;
    if (!s->host || now_ms >= s->draining_ms + 2 * (uint64_t)s->settings.election_ms)
        return true;
    for (const client *c = s->clients; c; c = c->next)
        if (now_ms < c->heard_ms + LEFT_MS)
            return false;
    return true;
}

bool fc_kvserver_quiet(const fc_kvserver *s)
{
    return !s->waiting_bytes && available_quiet(s) && has_handed_over(s) && have_clients_left(s);
}

/* Closing the log takes as long as the disk does: who asks meanwhile should see that nobody listens. */
static void close_idle(server *s)
{
    for (client *c = s->clients, *next; c; c = next) {
        next = c->next;
        if (!c->unanswered && !c->in.len)
            client_close(c);
    }
}

/* The log is closed, and everybody has his answer. */
static int end_logs(server *s)
{
    if (s->alone)
        return s->alone->log                                   ? s->alone->log->ops->finish(s->alone->log)
               : s->alone->applied != s->alone->copied.applied ? copies_now(s->alone)
                                                               : 0;
    int error = fc_raft_host_stop(s->host);
    FOR_SHARDS(s, sh)
    replica_end(sh);
    return error;
}

int fc_kvserver_stop(fc_kvserver *s)
{
    if (!s->loop)
        return 0;
    fc_kvserver_drain(s);
    fc_loop_timer_cancel(s->loop, &s->housekeeping);
    FOR_SHARDS(s, sh)
    {
        copies_abandon(sh);
        shard_propose(sh);
        shard_refuse_waiting(sh, s->host ? NULL : "ERR The server is shutting down. The command was not executed.");
    }
    if (available_quiet(s))
        close_idle(s);
    int error = end_logs(s), another = available_stop(s);
    fc_loop_timer_cancel(s->loop, &s->checksum_timer);
    while (s->clients)
        client_close(s->clients);
    s->stopped = true;
    return error ? error : another;
}

void fc_kvserver_free(fc_kvserver *s)
{
    s->stopped = true;
    FOR_SHARDS(s, sh)
    {
        batch_free(sh->gathering);
        sh->gathering = NULL;
    }
    for (shard *sh; (sh = shard_next(s, 0));)
        shard_free(sh);
    if (s->wal)
        fc_wal_close(s->wal);
    if (s->host)
        fc_raft_host_free(s->host);
    slow_clear(s);
    scripts_free(s->scripts);
    available_free(s);
    free(s->refused);
    fc_resp_out_free(&s->out);
    while (s->spares) {
        batch *b = s->spares;
        s->spares = b->next;
        batch_free(b);
    }
    free(s->groups);
    free(s->group_of);
    free(s->told.p);
    free(s->args);
    free(s->in);
    free(s);
}

/* --- figures ------------------------------------------------------------------------------------------------------ */

const char *fc_kvserver_node(const fc_kvserver *s) { return s->node; }

static void count_groups(server *s, fc_kv_stats *stats)
{
    bool placed = false;
    for (uint32_t number = 1; number < FC_KV_GROUPS_MAX; number++) {
        const shard *sh = s->shards[number];
        if (!s->groups[number].holders_count)
            continue;
        placed = true;
        stats->groups += sh && sh->replica.group;
        stats->leads += sh && sh->replica.leads;
        stats->leaderless += !(sh && sh->replica.leads) && !node_known(s, leader_of(s, number));
    }
    stats->ready = placed && !stats->leaderless;
}

static void count_peers(const server *s, fc_kv_stats *stats)
{
    fc_raft_peer_status peer = {.id = 0};
    while (fc_raft_host_next_peer(s->host, peer.id, &peer)) {
        stats->connected += peer.connected;
        stats->peers_waiting += peer.waiting;
    }
}

fc_kv_stats fc_kvserver_stats(fc_kvserver *s)
{
    fc_kv_stats stats = s->stats;
    FOR_SHARDS(s, sh)
    {
        bool is_ours = sh != s->alone && sh->number == 0; /* the cluster's document is no key of clients */
        fc_keyspace_stats one = is_ours ? (fc_keyspace_stats){0} : fc_keyspace_stats_of(sh->keyspace);
        fc_keyspace_stats *all = &stats.keyspace;
        *all = (fc_keyspace_stats){all->keys + one.keys, all->expires + one.expires, all->bytes + one.bytes,
                                   all->hits + one.hits, all->misses + one.misses,   all->expired + one.expired};
        stats.log_bytes += sh->decided_bytes - sh->copied_bytes;
        stats.copy_bytes += sh->copied.bytes;
    }
    stats.ready = true;
    stats.available = available_stats(s);
    stats.waiting = s->waiting_bytes;
    stats.slow = s->slow_id;
    if (s->host) {
        count_groups(s, &stats);
        count_peers(s, &stats);
    }
    fc_wal_report log;
    fc_kvserver_log_report(s, &log);
    stats.syncs = log.syncs;
    stats.sync_ns = log.sync_ns_total;
    stats.full = log.full || available_is_full(s);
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

void server_reset_stats(server *s)
{
    fc_kv_stats *n = &s->stats;
    n->connections = n->refused = n->too_slow = n->timed_out = n->commands = n->errors = n->bytes_in = n->bytes_out = 0;
    s->commands_before = 0;
    s->counts = (counts){0};
}

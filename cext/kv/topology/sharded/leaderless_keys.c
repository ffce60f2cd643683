/* Connects the server to the store for keys that use leaderless (Dynamo-style) replication instead of Raft
 * (fc/kv/leaderless.h). Any node of a sharded cluster accepts commands on these keys. They belong to no shard, and are
 * stored in the subdirectory `available`. */
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "fc/storage/names.h"
#include "fc/storage/store.h"
#include "kv/commands/rows.h"
#include "kv/core/client_output.h"
#include "kv/core/clock.h"
#include "kv/core/data_dir.h"
#include "kv/core/reply.h"
#include "kv/topology/cluster/cluster.h"
#include "kv/topology/cluster/peers.h"
#include "leaderless_keys.h"

#define AVAILABLE_MARKER "available.expected"

typedef struct leaderless_state {
    server *s;
    fc_leaderless *store;
    fc_disk *directory;
    fc_leaderless_node nodes[FC_LEADERLESS_NODES];
    uint32_t nodes_count;
    fc_task tick_task;
    fc_timer timer;
    fc_wal_watch watch;
    fc_io io; /* Polls the eventfd through which `watch` reports WAL syncs. */
} leaderless_state;

extern feature kvs_leaderless_feature;

/* The feature's state is a pointer, which is NULL if no leaderless prefix is configured. */
static leaderless_state **state_slot(const server *s) { return server_state(s, &kvs_leaderless_feature); }
static leaderless_state *state_of(const server *s) { return *state_slot(s); }

/* --- events and timers -------------------------------------------------------------------------------------------- */

/* Runs the leaderless store's periodic work, and requests a wake-up for when its next pending write is synced to
 * disk. */
static void tick(leaderless_state *state)
{
    fc_loop *loop = state->s->loop;
    fc_wal *log = fc_leaderless_log(state->store);
    fc_leaderless_tick(state->store, fc_loop_now_ms(loop), kvs_clock_ms(state->s));
    fc_wal_pos pos = fc_leaderless_pending_pos(state->store);
    if (pos != FC_WAL_NOTHING && !fc_wal_watch_for(log, &state->watch, pos))
        fc_loop_later(loop, &state->tick_task); /* That write is already synced, so no notification will come. */
}

static void on_tick(fc_loop *loop, fc_task *task)
{
    leaderless_state *state = FC_CONTAINER_OF(task, leaderless_state, tick_task);
    if (state->store)
        tick(state);
}

static void on_event(fc_loop *loop, fc_io *io, uint32_t events)
{
    leaderless_state *state = FC_CONTAINER_OF(io, leaderless_state, io);
    uint64_t count;
    if (read(io->fd, &count, sizeof count) == sizeof count)
        fc_loop_later(loop, &state->tick_task);
}

/* Tells the leaderless replication store which nodes are connected, if that has changed. */
static void update_connectivity(leaderless_state *state)
{
    bool changed = false;
    for (uint32_t i = 0; i < state->nodes_count; i++) {
        fc_leaderless_node *n = &state->nodes[i];
        bool connected = n->id == state->s->settings.id || fc_kvserver_is_connected(state->s, n->id);
        changed |= connected != n->connected;
        n->connected = connected;
    }
    if (changed) {
        /* Send this node's clock first, so that a new peer can check its own clock before it timestamps a write. */
        kvs_peers_tick(state->s);
        fc_leaderless_set_nodes(state->store, state->nodes, state->nodes_count);
    }
}

static void on_timer(fc_timer *timer, void *ctx)
{
    fc_loop *loop = ctx;
    leaderless_state *state = FC_CONTAINER_OF(timer, leaderless_state, timer);
    update_connectivity(state);
    tick(state);
    fc_loop_timer(loop, timer, fc_loop_now_ms(loop) + FC_LEADERLESS_TICK_MS);
}

int fc_kvserver_set_leaderless_nodes(fc_kvserver *s, const fc_leaderless_node *nodes, uint32_t count)
{
    leaderless_state *state = state_of(s);
    if (!state)
        return 0;
    if (count > FC_LEADERLESS_NODES)
        return -EINVAL;
    memcpy(state->nodes, nodes, count * sizeof *nodes);
    state->nodes_count = count;
    /* This node itself always counts as connected, so update_connectivity sees a change and passes the list on. */
    for (uint32_t i = 0; i < count; i++)
        state->nodes[i].connected = false;
    update_connectivity(state);
    return 0;
}

/* --- lifecycle ---------------------------------------------------------------------------------------------------- */

static void on_send(void *owner, uint64_t to, fc_slice message)
{
    const leaderless_state *state = owner;
    kvs_peers_send(state->s, PEER_LEADERLESS, to, message);
}

static fc_hash_key derive_key(const char *secret)
{
    uint64_t hash[2];
    fc_hash128(&(fc_hash_key){0}, secret, strlen(secret), hash);
    return (fc_hash_key){hash[0], hash[1]};
}

static int is_data_file(void *ctx, const char *name) { return strcmp(name, FC_STORE_LOCK) != 0; }

/* Creates the directory of leaderless keys. Fails if this node has stored such keys before, but their directory is now
 * missing or empty. */
static int prepare_directory(fc_disk *disk, fc_kv_diagnostic *diagnostic)
{
    if (!kvs_data_dir_has(disk, AVAILABLE_MARKER)) {
        /* An earlier start may have created the directory, and failed to sync its name. */
        int error = fc_disk_make_dir(disk, "available");
        return error ? error : fc_names_renew(disk, "available");
    }
    int found = fc_disk_list(disk, "available", is_data_file, NULL);
    bool is_empty_or_missing = found == 0 || found == -ENOENT;
    if (!is_empty_or_missing)
        return 0;
    snprintf(diagnostic->text, sizeof diagnostic->text,
             "the store of leaderless keys (available/) is missing; put it back, or delete " AVAILABLE_MARKER
             " to start without these keys");
    return -EILSEQ;
}

/* Opens the store of leaderless keys, if any prefix is configured as leaderless. Returns 0 or an error. */
static int open_store(server *s, fc_kv_diagnostic *diagnostic)
{
    const fc_kv_settings *settings = &s->settings;
    fc_leaderless_error reason = {0};
    fc_leaderless_options options = {.id = settings->id, .spaces_count = settings->spaces_count, .send = on_send};
    if (!settings->spaces_count)
        return 0;
    if (!is_sharded(s))
        return -EINVAL;
    options.secret = derive_key(settings->secret);
    if (settings->alternate_secret[0])
        options.alternate_secret = derive_key(settings->alternate_secret);
    memcpy(options.spaces, settings->spaces, sizeof options.spaces);
    leaderless_state *state = calloc(1, sizeof *state);
    if (!state)
        return -ENOMEM;
    *state_slot(s) = state;
    state->s = s;
    options.owner = state;
    int error = prepare_directory(s->disk, diagnostic);
    if (error)
        return error;
    error = fc_disk_open_subdir(s->disk, "available", &state->directory);
    if (!error)
        error = fc_leaderless_open(state->directory, &options, &reason, &state->store);
    snprintf(diagnostic->text, sizeof diagnostic->text, "%s", reason.text);
    if (error)
        return error;
    fc_wal_report log;
    fc_wal_get_report(fc_leaderless_log(state->store), &log);
    kvs_data_dir_report_torn_tail("available/", &log);
    kvs_data_dir_create_marker(s->disk, AVAILABLE_MARKER);
    return 0;
}

/* Connects the open store to the event loop: a timer for its periodic work, and an eventfd for its log's syncs. */
static int start(server *s)
{
    leaderless_state *state = state_of(s);
    if (!state)
        return 0;
    int fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    if (fd < 0)
        return -errno;
    state->tick_task.fn = on_tick;
    state->timer.fn = on_timer;
    state->io = (fc_io){.fn = on_event, .fd = fd};
    state->watch = (fc_wal_watch){.event_fd = fd, .wanted = FC_WAL_NOTHING};
    int error = fc_loop_watch(s->loop, &state->io, EPOLLIN);
    if (error < 0) {
        close(fd);
        return error;
    }
    fc_wal_watch_add(fc_leaderless_log(state->store), &state->watch);
    tick(state); /* Run the first tick now, to give the leaderless store the current time. */
    fc_loop_timer(s->loop, &state->timer, fc_loop_now_ms(s->loop) + FC_LEADERLESS_TICK_MS);
    return 0;
}

int kvs_leaderless_stop(server *s)
{
    leaderless_state *state = state_of(s);
    if (!state || !state->store)
        return 0;
    bool was_started = state->io.fn != NULL;
    if (was_started) {
        fc_loop_timer_cancel(s->loop, &state->timer);
        fc_wal_watch_remove(fc_leaderless_log(state->store), &state->watch);
        fc_loop_unwatch(s->loop, &state->io);
        close(state->io.fd);
    }
    fc_leaderless *store = state->store;
    state->store = NULL;
    return fc_leaderless_close(store);
}

static void free_state(server *s)
{
    kvs_leaderless_stop(s);
    if (state_of(s) && state_of(s)->directory)
        fc_disk_close(state_of(s)->directory);
    free(state_of(s));
}

fc_leaderless *kvs_leaderless_store(const server *s) { return state_of(s) ? state_of(s)->store : NULL; }

static void add_stats(server *s, fc_kv_stats *stats)
{
    fc_leaderless *store = kvs_leaderless_store(s);
    if (!store)
        return;
    fc_wal_report log = {0};
    fc_wal_get_report(fc_leaderless_log(store), &log);
    stats->full |= log.full;
    stats->leaderless = fc_leaderless_stats_of(store);
}

/* --- commands ----------------------------------------------------------------------------------------------------- */

static const fc_command commands[] = {
    {"delseen", 3, .flags = WRITE | FAST, GROUP_STRING, .keys = {KEY(1, DELETES)}},
    {"siblings", 2, .flags = READONLY | FAST, GROUP_STRING, .keys = {KEY(1, READS)}},
    {0},
};

bool kvs_has_leaderless_key(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    const fc_leaderless *store = kvs_leaderless_store(s);
    if (!store)
        return false;
    if (!command) /* A command that the server does not know may be specific to leaderless keys, such as SIBLINGS. */
        return argc > 1 && fc_leaderless_space_of(store, args[1]);
    if (as_server_command(command))
        return false;
    uint32_t first = fc_command_first_key(command);
    if (has_fixed_key(command))
        return first && first < argc && fc_leaderless_space_of(store, args[first]);
    uint32_t *positions = malloc(argc * sizeof *positions);
    if (!positions)
        return false;
    int count = fc_command_keys(command, args, argc, positions, argc);
    bool found = false;
    for (int i = 0; i < count && !found; i++)
        found = fc_leaderless_space_of(store, args[positions[i]]) != NULL;
    free(positions);
    return found;
}

/* Passes the store's reply to the client `ctx`, whose leaderless command has completed. */
static void on_reply(void *ctx, fc_slice reply)
{
    client *c = ctx;
    fc_resp_out *out = &c->s->out;
    c->s->intercepted_count--;
    size_t from = out->n;
    fc_resp_put_raw(out, reply.p, reply.n);
    if (c == c->s->current) { /* The command completed synchronously, so the request loop sends the reply. */
        c->pending--;
        return;
    }
    kvs_client_finish_reply(c, from);
    kvs_client_deliver(c, from);
    kvs_client_complete_pending(c, 1);
}

bool kvs_leaderless_run(client *c, const fc_slice *args, uint32_t argc)
{
    leaderless_state *state = state_of(c->s);
    if (c->pending)
        return defer_request(c, HELD_ORDER);
    if (c->multi.commands) {
        PUT_ERROR(&c->s->out, "ERR Leaderless keys cannot be used in transactions");
        c->multi.failed = true;
        return true;
    }
    c->pending++;
    c->s->intercepted_count++;
    fc_leaderless_set_time(state->store, fc_loop_now_ms(c->s->loop), kvs_clock_ms(c->s));
    fc_leaderless_command(state->store, args, argc, c->protocol, on_reply, c);
    if (c->pending) /* on_reply has not run yet, so later requests must wait for it. */
        kvs_client_hold(c, HELD_ORDER);
    fc_loop_later(c->s->loop, &state->tick_task); /* The tick watches for the sync of whatever was written. */
    return true;
}

void kvs_leaderless_receive(server *s, uint64_t from, fc_slice message)
{
    if (!kvs_leaderless_store(s))
        return;
    fc_leaderless_set_time(state_of(s)->store, fc_loop_now_ms(s->loop), kvs_clock_ms(s));
    fc_leaderless_receive(state_of(s)->store, from, message);
    fc_loop_later(s->loop, &state_of(s)->tick_task); /* The tick watches for the sync of whatever was written. */
}

feature kvs_leaderless_feature = {
    .intercepted_commands = commands,
    .server_bytes = sizeof(leaderless_state *),
    .open = open_store,
    .start = start,
    .add_stats = add_stats,
    .free = free_state,
};

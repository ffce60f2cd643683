/* Blocking commands such as BLPOP. Blocked clients are served in order of arrival.
 *
 * The keyspace never blocks: a command reports that it found nothing, and is retried when one of its keys has data. A
 * retry is logged like any other write. To save a second commit, it is put in the same log entry as the write that may
 * satisfy it. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "blocking.h"
#include "fc/base/event.h"
#include "kv/commands/rows.h"
#include "kv/core/client_output.h"
#include "kv/core/clock.h"
#include "kv/core/expiry.h"
#include "kv/core/levels.h"
#include "kv/core/propose.h"
#include "kv/core/reply.h"
#include "kv/core/routing.h"

/* Maximum bytes of a blocked command's arguments. They are limited because every retry writes them to the log again. */
#define ARGS_MAX 65536u
#define KEYS_MAX 1024u /* Maximum number of a command's keys that are considered when blocking or waking clients. */
/* Maximum number of blocked clients whose commands are retried after one write. The rest are retried once these are
 * served. */
#define RETRIES_MAX 16u

/* Maximum number of a stream's groups for which only one reader is woken. Of further groups, all readers are. */
#define GROUPS_MAX 64u

typedef struct blocking_state {
    bool yielding; /* A blocked client may be waiting for its turn after a client of another node. */
} blocking_state;

extern feature kvs_blocking_feature;

static blocking_state *state_of(const server *s) { return server_state(s, &kvs_blocking_feature); }

static void unblock(client *c, const char *error);
static void on_key_ready(server *s, uint8_t db, fc_slice key);
static void retry_all(server *s);

/* Returns whether the blocked client waits in database `db`, and can still receive a reply. */
static bool is_listening(const client *c, uint8_t db) { return c->db == db && !c->conn.peer_closed && !c->closing; }

static fc_group_state group_state(const client *c, fc_slice key)
{
    return fc_keyspace_group_state(c->blocked->shard->keyspace, c->db, key, c->blocked->group, kvs_clock_ms(c->s));
}

/* Returns whether a retry would end the client's wait for `key` of database `db`: the key holds the type of value that
 * the command needs, or the client's consumer group has new entries or is gone. */
static bool can_serve(const client *c, uint8_t db, fc_slice key)
{
    const blocked_state *blocked = c->blocked;
    if (!is_listening(c, db))
        return false;
    if (blocked->group.p)
        return group_state(c, key) != FC_GROUP_IDLE;
    return fc_keyspace_type_matches(blocked->shard->keyspace, db, blocked->command, key, kvs_clock_ms(c->s));
}

/* Returns whether the blocked client reads from `group`. */
static bool reads_group(const client *c, fc_slice group)
{
    return c->blocked->group.p && fc_slice_equal(c->blocked->group, group);
}

/* The groups of one stream that need no further reader to be retried. */
typedef struct handled_groups {
    fc_slice names[GROUPS_MAX];
    uint32_t count;
} handled_groups;

static bool is_handled(const handled_groups *handled, const client *c)
{
    for (uint32_t i = 0; i < handled->count; i++)
        if (reads_group(c, handled->names[i]))
            return true;
    return false;
}

static void mark_handled(handled_groups *handled, const client *c)
{
    if (c->blocked->group.p && handled->count < GROUPS_MAX)
        handled->names[handled->count++] = c->blocked->group;
}

/* Returns whether the blocked command consumes nothing, so that one write can serve all such clients. */
static bool only_reads(const client *c) { return !(c->blocked->command->flags & FC_COMMAND_WRITES); }

/* Returns whether XREADGROUP asks only for new entries, and there are none. */
static bool groups_are_idle(client *c, shard *sh, const fc_slice *args, uint32_t argc)
{
    fc_stream_read request;
    if (fc_stream_read_parse(args, argc, &request) != NULL)
        return false;
    const fc_slice *keys = args + request.first;
    const fc_slice *ids = keys + request.keys;
    for (uint32_t i = 0; i < request.keys; i++) {
        if (!arg_is(ids[i], ">"))
            return false;
        fc_group_state state =
            fc_keyspace_group_state(sh->keyspace, c->db, keys[i], args[request.group], kvs_clock_ms(c->s));
        if (state != FC_GROUP_IDLE)
            return false;
        /* With BLOCK, a stale replica may decide this: the client is woken when the replica catches up, and its timeout
         * is confirmed through Raft. Without BLOCK, the answer is final, so this node must be current. */
        if (request.blocks)
            continue;
        bool is_current =
            sh->is_leader && exec_mode_of(c, sh, /*writes=*/false, kvs_levels_of(c, keys[i]).read) == EXEC_LOCAL;
        if (!is_current)
            return false;
    }
    return true;
}

/* Returns whether this node can tell that the blocking command would find no data, so that it need not be logged
 * first. */
static bool finds_nothing(client *c, shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    uint32_t positions[KEYS_MAX];
    if (reads_streams(command))
        return groups_are_idle(c, sh, args, argc);
    if (!sh->is_leader) /* Its replica may be stale, so only the log can tell that the keys are missing. */
        return false;
    int key_count = fc_command_keys(command, args, argc, positions, KEYS_MAX);
    for (int i = 0; i < key_count; i++)
        if (fc_keyspace_version(sh->keyspace, c->db, args[positions[i]], kvs_shard_read_time(sh))) /* It exists. */
            return false;
    /* If `positions` is full, the command may have further keys that were not checked. */
    return key_count > 0 && key_count < (int)KEYS_MAX;
}

/* Returns the timeout of a validated command; 0 means none. It is given in seconds as the last argument, or as the
 * first for BLMPOP and BZMPOP. */
static uint64_t timeout_ms(const fc_command *command, const fc_slice *args, uint32_t argc)
{
    bool has_numkeys = command->keys[0].search == FC_SEARCH_COUNTED; /* BLMPOP or BZMPOP. */
    fc_slice text = args[has_numkeys ? 1 : argc - 1];
    char digits[64]; /* strtod needs a copy that ends with NUL. */
    size_t length = text.n < sizeof digits - 1 ? text.n : sizeof digits - 1;
    memcpy(digits, text.p, length);
    digits[length] = 0;
    double seconds = strtod(digits, NULL);
    /* Round up, so that a tiny timeout does not become 0, which would mean none. */
    return seconds > 0 ? (uint64_t)fmin(ceil(seconds * 1000), (double)INT64_MAX) : 0;
}

/* Replaces each "$" or "+" of XREAD with the stream's current last ID, so that retries return the entries that are
 * added later. `keys` has the positions of the keys in `args`, and `ids` receives the texts of the IDs. */
static void resolve_last_ids(shard *sh, uint8_t db, const uint32_t *keys, uint32_t count, fc_slice *args,
                             char ids[KEYS_MAX][FC_STREAM_ID_TEXT_MAX])
{
    for (uint32_t i = 0; i < count; i++) {
        /* The IDs follow the keys, in the same order. */
        fc_slice *id = &args[keys[i] + count];
        bool means_last = id->n == 1 && (id->p[0] == '$' || id->p[0] == '+');
        if (!means_last)
            continue;
        size_t length = fc_keyspace_last_id(sh->keyspace, db, args[keys[i]], kvs_shard_read_time(sh), ids[i]);
        *id = (fc_slice){ids[i], length};
    }
}

/* Queues `command` with the arguments of the blocked command, unless a retry is already pending. */
static void queue_retry_as(client *c, const fc_command *command)
{
    blocked_state *blocked = c->blocked;
    if (blocked->retry_pending)
        return;
    batch *b = kvs_shard_open_batch(blocked->shard);
    if (!b || !kvs_batch_add_retry(b, c, command, (fc_slice){blocked->args.p, blocked->args.len}))
        return;
    fc_slice key = registry_entry_name(c->memberships[BLOCKING_KEYS].first->entry);
    fc_kv_write write = kvs_levels_of(c, key).write;
    /* Apply the blocked client's durability level, because its retry may be the only write in the log entry. */
    if (is_logged(command) && write < b->write) /* Lower levels are stricter. */
        b->write = write;
    blocked->retry_pending = true;
    /* A stand-in for the command (confirm_idle_group) only confirms that this node is current, and consumes nothing. */
    blocked->confirming = command != blocked->command;
    c->written_shards |= shard_bit(blocked->shard);
    kvs_shard_on_enqueued(blocked->shard, b, c);
}

/* Returns whether another node has a client that has waited longer for the key, and should therefore be served first.
 * Readers of streams never yield, because they may belong to different consumer groups. */
static bool must_yield(const membership *m)
{
    const client *c = m->client;
    for (const remote_clients *remote = m->entry->remote; remote; remote = remote->next) {
        /* The value is a waiter_rank: the time at which the wait began, with the database in the lowest byte. */
        uint8_t remote_db = (uint8_t)remote->value;
        bool has_waited_longer = remote_db == c->db && remote->value < waiter_rank(m->since_us, c->db);
        if (!has_waited_longer || reads_streams(c->blocked->command))
            continue;
        /* Note when the yielding began, so that stop_yielding can end it if the other node stalls. */
        if (!m->entry->yielded_ms)
            m->entry->yielded_ms = fc_loop_now_ms(c->s->loop);
        state_of(c->s)->yielding = true;
        return true;
    }
    return false;
}

static void queue_retry(client *c) { queue_retry_as(c, c->blocked->command); }

/* Retries clients that were chosen beforehand, because a retry may run at once and change the registry. */
static void queue_retries(client *const *clients, size_t count)
{
    for (size_t i = 0; i < count; i++)
        if (clients[i]->blocked)
            queue_retry(clients[i]);
}

/* Reports, as fc_command.run does for a blocking command, that there is no data. */
static int keep_blocking(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return 1;
}

/* Stands in for an XREADGROUP that has timed out. As a read, it confirms leadership without a log entry. */
static const fc_command confirm_idle_group = {.name = "xreadgroup",
                                              .flags = FC_COMMAND_READS | FC_COMMAND_BLOCKS,
                                              .run = keep_blocking,
                                              .keys = {KEYS_AFTER("STREAMS", 4, -1, 2, READS)},
                                              .find_keys = ks_find_xread_keys};

/* Handles the timeout of a blocked client. A cluster node first retries the command through Raft: if it has been
 * deposed without noticing, the new leader may have data, and a timeout reply would be wrong. */
static void on_timeout(fc_timer *timer, void *ctx)
{
    client *c = FC_CONTAINER_OF(timer, blocked_state, timer)->client;
    if (shard_may_be_stale(c->blocked->shard))
        queue_retry_as(c, c->blocked->group.p ? &confirm_idle_group : c->blocked->command);
    if (c->blocked)
        unblock(c, NULL);
}

static void free_blocked_state(blocked_state *blocked)
{
    free(blocked->args.p);
    free(blocked);
}

/* Returns the state of a client that blocks in a command, with copies of its arguments and of its consumer group, which
 * is NULL if there is none. Returns NULL if the arguments are too large or memory is exhausted. */
static blocked_state *new_blocked_state(client *c, shard *sh, const fc_command *command, const fc_slice *args,
                                        uint32_t argc, const fc_slice *group)
{
    blocked_state *blocked = calloc(1, sizeof *blocked + (group ? group->n : 0));
    if (!blocked)
        return NULL;
    *blocked = (blocked_state){.client = c, .shard = sh, .command = command, .timer.fn = on_timeout};
    if (group) {
        char *copy = (char *)(blocked + 1);
        memcpy(copy, group->p, group->n);
        blocked->group = (fc_slice){copy, group->n};
    }
    fc_grow_init(&blocked->args, ARGS_MAX);
    if (kvs_args_pack(&blocked->args, c->db, args, argc))
        return blocked;
    free_blocked_state(blocked);
    return NULL;
}

/* Adds the client to the waiters of each key. Returns false if that fails for one of them. */
static bool register_keys(client *c, const fc_slice *args, const uint32_t *positions, int count)
{
    for (int i = 0; i < count; i++)
        if (kvs_registry_add(c, BLOCKING_KEYS, args[positions[i]]) < 0)
            return false;
    return true;
}

/* Holds the client's further requests until it is unblocked, or until `timeout` milliseconds have passed, unless that
 * is 0. */
static void start_waiting(client *c, blocked_state *blocked, uint64_t timeout)
{
    server *s = c->s;
    c->blocked = blocked;
    s->stats.blocked++;
    if (s->stats.blocked == 1) /* This feature's hooks run only while some client is blocked. */
        kvs_update_active_features(s);
    kvs_client_hold(c, HELD_BLOCKED);
    /* Keep reading from the socket, so that a disconnect is noticed while the client is blocked. */
    fc_conn_resume(&c->conn);
    if (c->conn.readable)
        fc_conn_schedule_read(&c->conn);
    if (timeout)
        fc_loop_timer(s->loop, &blocked->timer, fc_loop_now_ms(s->loop) + timeout);
}

/* Makes the client wait on the keys of a blocking command that has found no data, or replies with why it cannot
 * wait. */
static void block(client *c, shard *sh, const fc_command *command, fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    uint32_t positions[KEYS_MAX];
    int key_count = fc_command_keys(command, args, argc, positions, KEYS_MAX);
    /* Do not block a client that has disconnected: an element popped for it later would be lost. */
    if (has_hung_up(c)) {
        kvs_client_close_after_reply(c);
        return;
    }
    /* Redirect the client instead of blocking on a follower, because only the leader sees new data promptly. */
    if (!shard_serves_clients(sh)) {
        reply_redirect(s, slot_of_key(s, args[positions[0]]));
        return;
    }

    char ids[KEYS_MAX][FC_STREAM_ID_TEXT_MAX];
    fc_stream_read stream = {0};
    blocked_state *blocked = NULL;
    if (key_count < (int)KEYS_MAX) { /* If `positions` is full, the command may have further keys. */
        if (reads_streams(command)) {
            resolve_last_ids(sh, c->db, positions, (uint32_t)key_count, args, ids);
            fc_stream_read_parse(args, argc, &stream);
        }
        const fc_slice *group = stream.group ? &args[stream.group] : NULL;
        blocked = new_blocked_state(c, sh, command, args, argc, group);
    }
    if (!blocked || !register_keys(c, args, positions, key_count)) {
        PUT_ERROR(&s->out, "ERR the blocking command has too many keys to wait on, or its arguments are too large");
        kvs_registry_remove_all(c, BLOCKING_KEYS);
        if (blocked)
            free_blocked_state(blocked);
        return;
    }
    uint64_t timeout = reads_streams(command) ? stream.timeout_ms : timeout_ms(command, args, argc);
    start_waiting(c, blocked, timeout);
}

/* Returns the client that should be served after `link->client`, or NULL. */
static client *next_client(const membership *link)
{
    const client *c = link->client;
    fc_slice key = registry_entry_name(link->entry);
    /* The state of the client's consumer group decides who is next. If the group is idle, it has nothing left to
     * deliver. If there is no group, or it is gone, any client that the key can serve is next. */
    fc_group_state state = c->blocked->group.p ? group_state(c, key) : FC_GROUP_MISSING;
    if (state == FC_GROUP_IDLE)
        return NULL;
    for (const membership *m = link->next; m; m = m->next) {
        bool is_next;
        if (state == FC_GROUP_READY) /* The remaining entries go to another reader of the same group. */
            is_next = is_listening(m->client, c->db) && reads_group(m->client, c->blocked->group);
        else
            is_next = can_serve(m->client, c->db, key);
        if (is_next)
            return must_yield(m) ? NULL : m->client;
    }
    return NULL;
}

/* Chooses the next blocked client on each key that still has data. Nothing else would wake that client, because a key
 * that stays non-empty triggers no new notification. Returns the number of clients. */
static uint32_t choose_next_clients(const client *c, client *chosen[KEYS_MAX])
{
    const membership *first = c->memberships[BLOCKING_KEYS].first;
    if (!first || only_reads(c)) /* Clients that only read were all woken together. */
        return 0;
    uint32_t count = 0;
    for (const membership *link = first; link; link = link->client_next) {
        client *next = next_client(link);
        if (next)
            chosen[count++] = next;
    }
    return count;
}

/* Ends the client's blocked state without a reply, and frees it. */
static void clear_blocked(client *c)
{
    blocked_state *blocked = c->blocked;
    if (!blocked)
        return;
    /* The end of a retry normally wakes the next clients. If this client leaves during its retry, that will not
     * happen, so wake them here. */
    client *next[KEYS_MAX];
    uint32_t count = blocked->retry_pending ? choose_next_clients(c, next) : 0;
    c->blocked = NULL;
    /* Count the client's further requests as read just now. Their wait behind the blocked command was the client's
     * choice, not a delay of the server. */
    c->pipeline.read_ns = c->s->loop->now_ns;
    kvs_registry_remove_all(c, BLOCKING_KEYS);
    fc_loop_timer_cancel(c->s->loop, &blocked->timer);
    free_blocked_state(blocked);
    c->s->stats.blocked--;
    queue_retries(next, count);
}

static void put_unblock_reply(fc_resp_out *out, const char *error)
{
    if (error)
        fc_resp_put_error(out, error, strlen(error));
    else
        fc_resp_put_null_array(out);
}

/* Ends the client's wait with `error`, or with the null reply of a timeout if that is NULL. */
static void unblock(client *c, const char *error)
{
    server *s = c->s;
    blocked_state *blocked = c->blocked;
    /* The blocked command is being retried and may still find data, so reply only when that retry ends. */
    if (blocked->retry_pending) {
        blocked->last_retry = true;
        blocked->error = error;
        return;
    }
    /* Use a separate buffer, because another client's unfinished reply may have filled the shared one. */
    fc_resp_out shared = s->out;
    s->out = fc_resp_out_growing(shared.max, c->protocol);
    put_unblock_reply(&s->out, error);
    clear_blocked(c);
    kvs_client_finish_reply(c, /*from=*/0);
    kvs_client_deliver(c, /*begin=*/0);
    fc_resp_out_free(&s->out);
    s->out = shared;
    kvs_client_release(c, HELD_BLOCKED);
}

static bool can_serve_any_key(const client *c)
{
    for (const membership *link = c->memberships[BLOCKING_KEYS].first; link; link = link->client_next)
        if (can_serve(c, c->db, registry_entry_name(link->entry)))
            return true;
    return false;
}

bool kvs_is_being_served(const client *c) { return c->blocked && c->blocked->retry_pending && can_serve_any_key(c); }

/* Marks the clients whose blocking pops are in a list of batches, so that they neither block nor are retried. */
static void dismiss_pending_consumers(server *s, const batch *first)
{
    for (const batch *b = first; b; b = b->next) {
        if (b->origin) /* Its clients are connected to another node. */
            continue;
        /* The step skips the commands of a transaction, which never block. */
        for (uint32_t i = b->first; i < b->count; i += 1 + b->items[i].count)
            if (kvs_request_is_blocking_pop(s, b, &b->items[i]))
                kvs_client_close_after_reply(b->items[i].client);
    }
}

/* Closes the clients that block, or are about to block, in a command that consumes data. Each first gets the replies
 * that it is owed. */
static void dismiss_consumers(shard *sh)
{
    dismiss_pending_consumers(sh->s, sh->proposed);
    dismiss_pending_consumers(sh->s, sh->queued);
    dismiss_pending_consumers(sh->s, sh->open_batch);
    for (client *c = sh->s->connections.first; c; c = c->next) {
        if (!c->blocked || only_reads(c))
            continue;
        kvs_client_close_after_reply(c);
        if (c->blocked->retry_pending) /* It may still get an element, which retry_done then delivers. */
            continue;
        clear_blocked(c);
        kvs_client_release(c, HELD_BLOCKED);
    }
}

/* Treats every key on which a client is blocked as ready. The names are copied first, because a retry may run at once
 * and remove its keys from the registry. */
static void on_database_ready(server *s, uint8_t db)
{
    const registry *r = &s->registries[BLOCKING_KEYS];
    fc_grow names;
    fc_grow_init(&names, SIZE_MAX);
    for (uint32_t i = 0; i < r->capacity; i++)
        for (const registry_entry *entry = r->slots[i]; entry; entry = entry->next)
            if (!fc_grow_add(&names, (const char *)&entry->n, sizeof entry->n) ||
                !fc_grow_add(&names, entry->name, entry->n))
                fc_out_of_memory(0);
    for (size_t at = 0; at < names.len;) {
        uint32_t n;
        memcpy(&n, names.p + at, sizeof n);
        on_key_ready(s, db, (fc_slice){names.p + at + sizeof n, n});
        at += sizeof n + n;
    }
    free(names.p);
}

/* Retries the clients that a key with new data can serve: all that only read, one reader of each consumer group, and
 * the first that pops. If key.p is NULL, any key of the database may have data. */
static void on_key_ready(server *s, uint8_t db, fc_slice key)
{
    if (FC_UNLIKELY(!key.p)) {
        on_database_ready(s, db);
        return;
    }
    const registry_entry *entry = kvs_registry_find(s, BLOCKING_KEYS, key);
    handled_groups handled;
    fc_grow chosen;
    handled.count = 0;
    fc_grow_init(&chosen, SIZE_MAX);
    for (const membership *m = entry ? entry->first : NULL; m; m = m->next) {
        const client *c = m->client;
        if (!is_listening(c, db) || is_handled(&handled, c))
            continue;
        /* One reader per consumer group is enough. If the group is gone, all its readers must get the error. */
        if (c->blocked->group.p && group_state(c, key) != FC_GROUP_MISSING)
            mark_handled(&handled, c);
        if (!can_serve(c, db, key))
            continue;
        if (!must_yield(m) && !fc_grow_add(&chosen, (const char *)&m->client, sizeof m->client))
            fc_out_of_memory(0);
        bool pops = !only_reads(c) && !c->blocked->group.p;
        if (pops) /* Its retry wakes the next client if data is left; see choose_next_clients. */
            break;
    }
    queue_retries((client **)(void *)chosen.p, chosen.len / sizeof(client *));
    free(chosen.p);
}

/* Retries the clients of `key` whose turn has come after a client of another node. */
static void on_remote_waiter_changed(server *s, fc_slice key)
{
    registry_entry *entry = kvs_registry_find(s, BLOCKING_KEYS, key);
    /* yielded_ms is 0 unless a local client has let another node's client go first. While a script runs, the keyspace
     * holds uncommitted changes and must not be examined. */
    if (!entry || !entry->yielded_ms || s->scripting)
        return;
    entry->yielded_ms = 0;
    for (uint8_t db = 0; db < FC_DATABASES; db++)
        on_key_ready(s, db, key);
}

/* Stops waiting for other nodes. If a key's local clients have let another node's client go first for longer than
 * settings.stall_ms, forgets the remote clients of that key and retries the local ones. */
static void stop_yielding(server *s)
{
    if (!state_of(s)->yielding || s->scripting)
        return;
    const registry *r = &s->registries[BLOCKING_KEYS];
    bool overdue = false;
    /* The loop sets this again if a key still has to wait. */
    state_of(s)->yielding = false;
    for (uint32_t i = 0; i < r->capacity; i++)
        for (registry_entry *entry = r->slots[i], *next; entry; entry = next) {
            next = entry->next;
            if (entry->yielded_ms && fc_loop_now_ms(s->loop) >= entry->yielded_ms + s->settings.stall_ms) {
                entry->yielded_ms = 0;
                overdue = true;
                kvs_registry_drop_remote(s, BLOCKING_KEYS, entry, /*node=*/0); /* 0 means all other nodes. */
            } else if (entry->yielded_ms) {
                state_of(s)->yielding = true;
            }
        }
    if (overdue)
        retry_all(s);
}

static void retry_all(server *s)
{
    for (uint8_t db = 0; db < FC_DATABASES; db++)
        on_database_ready(s, db);
}

/* Retries at most `limit` clients that wait for `key` in a command on the same type of value as `write`, and at most
 * one per consumer group. REQUIRES: limit <= RETRIES_MAX. */
static void retry_waiters(server *s, uint8_t db, const fc_command *write, fc_slice key, uint32_t limit)
{
    const registry_entry *entry = kvs_registry_find(s, BLOCKING_KEYS, key);
    if (!entry)
        return;
    client *chosen[RETRIES_MAX];
    uint32_t count = 0;
    handled_groups handled;
    handled.count = 0;
    for (const membership *m = entry->first; m && limit; m = m->next) {
        client *c = m->client;
        if (!is_listening(c, db))
            continue;
        bool is_same_type = !strcmp(c->blocked->command->group, write->group);
        if (!is_same_type || is_handled(&handled, c))
            continue;
        mark_handled(&handled, c);
        if (!must_yield(m))
            chosen[count++] = c;
        limit--; /* An element is also used up if another node's client gets it. */
    }
    queue_retries(chosen, count);
}

/* Queues retries for the clients that are blocked on the keys of a write that was just batched. The retries share the
 * write's log entry, which saves a second commit. */
static void retry_after_write(server *s, uint8_t db, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    if (FC_LIKELY(!s->registries[BLOCKING_KEYS].count) || !(command->flags & FC_COMMAND_GROWS))
        return;
    /* Retry at most one blocked client per element that the write can add, which are its arguments after the key. */
    uint32_t elements = argc - 2;
    uint32_t limit = elements < RETRIES_MAX ? elements : RETRIES_MAX;
    uint32_t positions[KEYS_MAX];
    int key_count = fc_command_keys(command, args, argc, positions, KEYS_MAX);
    for (int i = 0; i < key_count; i++)
        retry_waiters(s, db, command, args[positions[i]], limit);
}

/* Handles the end of a blocked client's retry, which found data if `served` is set. It passes the turn to the next
 * clients, and ends the wait unless the client must keep blocking. */
static void retry_done(client *c, bool served)
{
    blocked_state *blocked = c->blocked;
    if (!blocked)
        return; /* The client disconnected during the retry. */
    blocked->retry_pending = false;
    /* A `confirming` retry only checks that this node is current, and does not run the command. If data has arrived
     * meanwhile, run the command before the timeout takes effect. */
    if (!served && blocked->confirming && can_serve_any_key(c)) {
        queue_retry(c);
        if (c->blocked != blocked || blocked->retry_pending) /* The new retry has ended the wait, or will do so. */
            return;
    }
    client *next[KEYS_MAX];
    uint32_t count = choose_next_clients(c, next);
    queue_retries(next, count);
    /* last_retry means that the wait was ended, as by its timeout, while this retry was pending. */
    bool keeps_waiting = !served && !blocked->last_retry && !c->closing;
    if (keeps_waiting)
        return;
    if (!served && blocked->last_retry)
        put_unblock_reply(&c->s->out, blocked->error);
    clear_blocked(c);
    kvs_client_release(c, HELD_BLOCKED);
}

/* Reacts to a change of the other nodes' blocked clients. If name.p is NULL, the change may concern any key. */
static void on_remote_clients_changed(server *s, registry_kind kind, fc_slice name)
{
    if (kind != BLOCKING_KEYS)
        return;
    if (name.p)
        on_remote_waiter_changed(s, name);
    else if (state_of(s)->yielding && !s->scripting)
        retry_all(s);
}

static bool has_blocked_clients(const server *s) { return s->stats.blocked > 0; }

static const blocking_role role = {
    .finds_nothing = finds_nothing,
    .block = block,
    .retry_done = retry_done,
    .unblock = unblock,
    .dismiss_consumers = dismiss_consumers,
    .retry_all = retry_all,
};

static void init(server *s) { s->blocking = &role; }

feature kvs_blocking_feature = {
    .server_bytes = sizeof(blocking_state),
    .init = init,
    .tick = stop_yielding,
    .client_reset = clear_blocked,
    .is_in_use = has_blocked_clients,
    .after_enqueue = retry_after_write,
    .key_ready = on_key_ready,
    .remote_clients_changed = on_remote_clients_changed,
};

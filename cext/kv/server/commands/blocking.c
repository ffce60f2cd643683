/* Blocking commands such as BLPOP. Blocked clients are served in order of arrival.
 *
 * The keyspace never blocks: a command reports that it found nothing, and is retried when one of its keys has data. A
 * retry is logged like any other write. To save a second commit, it is put in the same log entry as the write that may
 * satisfy it. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "blocking.h"
#include "consistency.h"
#include "fc/base/event.h"
#include "kv/cluster/routing.h"
#include "kv/server/reply.h"
#include "wait.h"

/* Maximum bytes of a blocked command's arguments. They are limited because every retry writes them to the log again. */
#define ARGS_MAX 65536u
#define KEYS_MAX 64u /* Maximum number of a command's keys that are considered when blocking or waking clients. */
/* Maximum number of blocked clients whose commands are retried after one write. The rest are retried once these are
 * served. */
#define RETRIES_MAX 16u
#define YIELD_MS 200u /* Time for which data is left to a client of another node that has waited longer. */

/* Returns whether the blocked client is still connected and uses database `db`, in which `key` holds the type of value
 * that its command needs. */
static bool can_serve(const client *c, uint8_t db, fc_slice key)
{
    const blocked_state *w = c->blocked;
    return c->db == db && !c->conn.peer_closed &&
           fc_keyspace_type_matches(w->shard->keyspace, db, w->command, key, kvs_clock_ms(c->s));
}

/* Returns whether the blocked command consumes nothing, so that one write can serve all such clients. */
static bool only_reads(const client *c) { return !(c->blocked->command->flags & FC_COMMAND_WRITES); }

bool kvs_keys_missing(shard *sh, uint8_t db, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    uint32_t at[KEYS_MAX];
    int n = fc_command_keys(command, args, argc, at, KEYS_MAX);
    for (int i = 0; i < n; i++)
        if (fc_keyspace_version(sh->keyspace, db, args[at[i]], kvs_shard_read_time(sh)))
            return false;
    return n >= 0 && n < (int)KEYS_MAX;
}

/* Returns the timeout of a validated command; 0 means none. It is given in seconds as the last argument, or as the
 * first for BLMPOP and BZMPOP. XREAD gives it in milliseconds after BLOCK. */
static uint64_t timeout_ms(const fc_command *command, const fc_slice *args, uint32_t argc)
{
    int64_t ms = 0;
    for (uint32_t i = 1; command->keys_keyword && !arg_is(args[i], command->keys_keyword); i += 2)
        if (arg_is(args[i], "block"))
            arg_number(args[i + 1], &ms);
    if (command->keys_keyword)
        return (uint64_t)ms;
    fc_slice text = args[command->count_at > 0 ? 1 : argc - 1];
    char digits[64];
    size_t n = text.n < sizeof digits - 1 ? text.n : sizeof digits - 1;
    memcpy(digits, text.p, n);
    digits[n] = 0;
    double seconds = strtod(digits, NULL);
    return seconds > 0 ? (uint64_t)fmin(ceil(seconds * 1000), (double)INT64_MAX) : 0;
}

/* Replaces each "$" of XREAD with the stream's current last ID, so that retries return the entries added since. */
static void resolve_last_ids(shard *sh, uint8_t db, const uint32_t *keys, uint32_t count, fc_slice *args,
                             char ids[KEYS_MAX][FC_STREAM_ID_TEXT_MAX])
{
    for (uint32_t i = 0; i < count; i++) {
        fc_slice *id = &args[keys[i] + count];
        if (id->n == 1 && id->p[0] == '$')
            *id = (fc_slice){ids[i],
                             fc_keyspace_last_id(sh->keyspace, db, args[keys[i]], kvs_shard_read_time(sh), ids[i])};
    }
}

static void queue_retry(client *c)
{
    blocked_state *w = c->blocked;
    batch *b = w->retry_pending ? NULL : kvs_shard_open_batch(w->shard);
    if (!b || !kvs_batch_add_retry(b, c, w->command, (fc_slice){w->args.p, w->args.len}))
        return;
    fc_kv_write write = kvs_levels_of(c, registry_entry_name(c->memberships[BLOCKING_KEYS].first->entry)).write;
    /* Apply the blocked client's durability level, because its retry may be the only write in the log entry. */
    if (is_logged(w->command) && write < b->write)
        b->write = write;
    w->retry_pending = true;
    c->written_groups |= group_bit(w->shard);
    kvs_client_add_pending(c, w->shard);
    kvs_shard_propose_soon(w->shard);
}

/* Returns whether another node has a client that has waited longer for the key, and should therefore be served first.
 * Readers of streams never yield, because they may belong to different consumer groups. */
static bool must_yield(const membership *m)
{
    const client *c = m->client;
    for (const remote_clients *r = m->entry->remote; r; r = r->next)
        if ((uint8_t)r->value == c->db && r->value < waiter_rank(m->since_us, c->db) &&
            !c->blocked->command->keys_keyword) {
            if (!m->entry->yielded_ms)
                m->entry->yielded_ms = fc_loop_now_ms(c->s->loop);
            return c->s->yielding = true;
        }
    return false;
}

static void retry_in_turn(const membership *m)
{
    if (!must_yield(m))
        queue_retry(m->client);
}

/* Handles the timeout of a blocked client. A cluster node first retries the command through the Raft log: if it has
 * been deposed without noticing, the new leader may have data, and a timeout reply would be wrong. */
static void on_timeout(fc_timer *timer, void *ctx)
{
    (void)ctx;
    client *c = FC_CONTAINER_OF(timer, blocked_state, timer)->client;
    if (c->s->host)
        queue_retry(c);
    kvs_unblock_client(c, NULL);
}

void kvs_block_client(client *c, shard *sh, const fc_command *command, fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    uint32_t at[KEYS_MAX];
    char ids[KEYS_MAX][FC_STREAM_ID_TEXT_MAX];
    int keys = fc_command_keys(command, args, argc, at, KEYS_MAX);
    /* Redirect the client instead of blocking on a follower, because only the leader sees new data promptly. */
    if (is_sharded(s) && !sh->replica.is_leader) {
        kvs_reply_redirect(s, fc_crc16_slot(args[at[0]].p, args[at[0]].n));
        return;
    }
    /* Do not block a client that has disconnected: an element popped for it later would be lost. */
    if (c->read_eof || c->conn.peer_closed) {
        kvs_client_close_after_reply(c);
        return;
    }
    if (command->keys_keyword && keys < (int)KEYS_MAX)
        resolve_last_ids(sh, c->db, at, (uint32_t)keys, args, ids);
    blocked_state *w = calloc(1, sizeof *w);
    if (w) {
        *w = (blocked_state){.client = c, .shard = sh, .command = command, .timer.fn = on_timeout};
        fc_grow_init(&w->args, ARGS_MAX);
    }
    bool ok = w && keys < (int)KEYS_MAX && kvs_args_pack(&w->args, c->db, args, argc);
    for (int i = 0; ok && i < keys; i++)
        ok = kvs_registry_add(c, BLOCKING_KEYS, args[at[i]]) >= 0;
    if (!ok) {
        PUT_ERROR(&s->out, "ERR the blocking command has too many keys to wait on, or its arguments are too large");
        kvs_registry_remove_all(c, BLOCKING_KEYS);
        if (w)
            free(w->args.p);
        free(w);
        return;
    }
    c->blocked = w;
    s->stats.blocked++;
    kvs_client_hold(c, HELD_BLOCKED);
    /* Keep reading from the socket, so that a disconnect is noticed while the client is blocked. */
    fc_conn_resume(&c->conn);
    if (c->conn.readable)
        fc_conn_schedule_read(&c->conn);
    uint64_t timeout = timeout_ms(command, args, argc);
    if (timeout)
        fc_loop_timer(s->loop, &w->timer, fc_loop_now_ms(s->loop) + timeout);
}

void kvs_clear_blocked(client *c)
{
    blocked_state *w = c->blocked;
    if (!w)
        return;
    c->blocked = NULL;
    kvs_registry_remove_all(c, BLOCKING_KEYS);
    fc_loop_timer_cancel(c->s->loop, &w->timer);
    free(w->args.p);
    free(w);
    c->s->stats.blocked--;
}

static void put_unblock_reply(fc_resp_out *out, const char *error)
{
    if (error)
        fc_resp_put_error(out, error, strlen(error));
    else
        fc_resp_put_null_array(out);
}

void kvs_unblock_client(client *c, const char *error)
{
    server *s = c->s;
    blocked_state *w = c->blocked;
    /* The blocked command is being retried and may still find data, so reply only when that retry ends. */
    if (w->retry_pending) {
        w->last_retry = true;
        w->error = error;
        return;
    }
    /* Use a separate buffer, because another client's unfinished reply may have filled the shared one. */
    fc_resp_out shared = s->out;
    s->out = fc_resp_out_growing(shared.max, c->protocol);
    put_unblock_reply(&s->out, error);
    kvs_clear_blocked(c);
    kvs_client_finish_reply(c, 0);
    kvs_client_deliver(c, 0);
    fc_resp_out_free(&s->out);
    s->out = shared;
    kvs_client_release(c, HELD_BLOCKED);
}

bool kvs_is_being_served(const client *c)
{
    for (const membership *m = c->memberships[BLOCKING_KEYS].first; m && c->blocked->retry_pending; m = m->client_next)
        if (can_serve(c, c->db, registry_entry_name(m->entry)))
            return true;
    return false;
}

void kvs_unblock_all(const shard *sh, const char *error)
{
    for (client *c = sh->s->clients, *next; c; c = next) {
        next = c->next;
        if (c->blocked && c->blocked->shard == sh)
            kvs_unblock_client(c, error);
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
        for (const registry_entry *p = r->slots[i]; p; p = p->next)
            if (!fc_grow_add(&names, (const char *)&p->n, sizeof p->n) || !fc_grow_add(&names, p->name, p->n))
                fc_out_of_memory(0);
    for (size_t at = 0; at < names.len;) {
        uint32_t n;
        memcpy(&n, names.p + at, sizeof n);
        kvs_on_key_ready(s, db, (fc_slice){names.p + at + sizeof n, n});
        at += sizeof n + n;
    }
    free(names.p);
}

void kvs_on_key_ready(void *owner, uint8_t db, fc_slice key)
{
    if (FC_UNLIKELY(!key.p)) {
        on_database_ready(owner, db);
        return;
    }
    const registry_entry *p = kvs_registry_find(owner, BLOCKING_KEYS, key);
    for (const membership *m = p ? p->first : NULL; m; m = m->next)
        if (can_serve(m->client, db, key)) {
            retry_in_turn(m);
            if (!only_reads(m->client))
                return;
        }
}

void kvs_on_remote_waiter_changed(server *s, fc_slice key)
{
    registry_entry *p = kvs_registry_find(s, BLOCKING_KEYS, key);
    if (!p || !p->yielded_ms || s->scripting)
        return;
    p->yielded_ms = 0;
    for (uint8_t db = 0; db < FC_DATABASES; db++)
        kvs_on_key_ready(s, db, key);
}

void kvs_blocked_stop_yielding(server *s)
{
    if (!s->yielding || s->scripting)
        return;
    const registry *r = &s->registries[BLOCKING_KEYS];
    bool overdue = false;
    s->yielding = false;
    for (uint32_t i = 0; i < r->capacity; i++)
        for (registry_entry *p = r->slots[i], *next; p; p = next) {
            next = p->next;
            if (p->yielded_ms && fc_loop_now_ms(s->loop) >= p->yielded_ms + YIELD_MS) {
                p->yielded_ms = 0;
                overdue = true;
                kvs_registry_drop_remote(s, BLOCKING_KEYS, p, 0);
            } else if (p->yielded_ms) {
                s->yielding = true;
            }
        }
    if (overdue)
        kvs_retry_all_blocked(s);
}

void kvs_retry_all_blocked(server *s)
{
    for (uint8_t db = 0; db < FC_DATABASES; db++)
        on_database_ready(s, db);
}

void kvs_retry_blocked(server *s, uint8_t db, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    uint32_t at[KEYS_MAX];
    if (FC_LIKELY(!s->registries[BLOCKING_KEYS].count) || !(command->flags & FC_COMMAND_GROWS))
        return;
    int n = fc_command_keys(command, args, argc, at, KEYS_MAX);
    for (int i = 0; i < n; i++) {
        registry_entry *p = kvs_registry_find(s, BLOCKING_KEYS, args[at[i]]);
        /* Retry at most one blocked client per element that the write can add (its arguments after the key). */
        uint32_t limit = argc - 2 < RETRIES_MAX ? argc - 2 : RETRIES_MAX;
        for (membership *m = p ? p->first : NULL; m && limit; m = m->next)
            if (m->client->db == db && !m->client->conn.peer_closed &&
                !strcmp(m->client->blocked->command->group, command->group)) {
                retry_in_turn(m);
                limit--;
            }
    }
}

/* Retries the next blocked client on each key that still has data. Nothing else would wake that client, because a key
 * that stays non-empty triggers no new notification. */
static void retry_next_clients(client *c)
{
    for (const membership *link = c->memberships[BLOCKING_KEYS].first; link && !only_reads(c); link = link->client_next)
        for (const membership *m = link->next; m; m = m->next)
            if (can_serve(m->client, c->db, registry_entry_name(m->entry))) {
                retry_in_turn(m);
                break;
            }
}

void kvs_blocked_retry_done(client *c, bool served)
{
    blocked_state *w = c->blocked;
    if (!w)
        return; /* The client disconnected during the retry. */
    w->retry_pending = false;
    retry_next_clients(c);
    if (!served && !w->last_retry)
        return;
    if (!served)
        put_unblock_reply(&c->s->out, w->error);
    kvs_clear_blocked(c);
    kvs_client_release(c, HELD_BLOCKED);
}

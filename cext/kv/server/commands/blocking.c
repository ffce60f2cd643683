/* Clients that wait for a key (BLPOP and its kin), in the order they came.
 *
 * The keyspace knows nothing of waiting: a command that finds nothing says so, and is run again when one of its keys
 * has something. With a log that is a command like any other, which must be decided before it counts; so that the
 * client need not wait for a second entry, it is asked in the same one as the write that may have something for it. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "kv/server/internal.h"

#define ARGS_MAX 65536u /* bytes of a command that waits: it is logged each time it is asked */
#define KEYS_MAX 64u    /* of a command, that are looked at to find who waits */
#define ASKED_MAX 16u   /* clients that are asked behind one write; more follow when these were served */

void answer_nothing(fc_resp_out *out) { fc_resp_put_null_array(out); }

/* Return whether the key holds something that the client waits for and can still receive. */
static bool suits(const client *c, fc_slice key)
{
    const waiting *w = c->waiting;
    return !c->conn.peer_closed && fc_keyspace_suits(w->at->keyspace, w->command, key, server_clock(c->s));
}

/* It takes nothing away, so that all who wait for the key can have the same. */
static bool only_reads(const client *c) { return !(c->waiting->command->flags & FC_COMMAND_WRITES); }

bool keys_missing(shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    uint32_t at[KEYS_MAX];
    int n = fc_command_keys(command, args, argc, at, KEYS_MAX);
    for (int i = 0; i < n; i++)
        if (fc_keyspace_version(sh->keyspace, args[at[i]], shard_read_time(sh)))
            return false;
    return n >= 0 && n < (int)KEYS_MAX;
}

/* The command has accepted it: a number of seconds, 0 for ever. BLMPOP and BZMPOP have it in front, XREAD in
 * milliseconds behind a word, the others at the end. */
static uint64_t patience_ms(const fc_command *command, const fc_slice *args, uint32_t argc)
{
    int64_t ms = 0;
    for (uint32_t i = 1; command->keys_behind && !arg_is(args[i], command->keys_behind); i += 2)
        if (arg_is(args[i], "block"))
            arg_number(args[i + 1], &ms);
    if (command->keys_behind)
        return (uint64_t)ms;
    fc_slice text = args[command->count_at > 0 ? 1 : argc - 1];
    char digits[64];
    size_t n = text.n < sizeof digits - 1 ? text.n : sizeof digits - 1;
    memcpy(digits, text.p, n);
    digits[n] = 0;
    double seconds = strtod(digits, NULL);
    return seconds > 0 ? (uint64_t)fmin(ceil(seconds * 1000), (double)INT64_MAX) : 0;
}

/* What is new is what comes after now: "$" of XREAD becomes the ID that it means. */
static void fix_ids(shard *sh, const uint32_t *keys, uint32_t count, fc_slice *args,
                    char ids[KEYS_MAX][FC_STREAM_ID_TEXT_MAX])
{
    for (uint32_t i = 0; i < count; i++) {
        fc_slice *id = &args[keys[i] + count];
        if (id->n == 1 && id->p[0] == '$')
            *id = (fc_slice){ids[i], fc_keyspace_last_id(sh->keyspace, args[keys[i]], shard_read_time(sh), ids[i])};
    }
}

static void ask(client *c);

/* Among several nodes another may lead by now, and have something for him: so the log has the last word. */
static void on_patience(fc_timer *timer, void *ctx)
{
    (void)ctx;
    client *c = FC_CONTAINER_OF(timer, waiting, timer)->who;
    if (c->s->host)
        ask(c);
    unblock_client(c, NULL);
}

void block_client(client *c, shard *sh, const fc_command *command, fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    uint32_t at[KEYS_MAX];
    char ids[KEYS_MAX][FC_STREAM_ID_TEXT_MAX];
    int keys = fc_command_keys(command, args, argc, at, KEYS_MAX);
    if (s->host && !sh->replica.leads) { /* it has read here, but only who leads hears of what is new in time */
        const char *why = route_elsewhere(s, fc_crc16_slot(args[at[0]].p, args[at[0]].n));
        fc_resp_put_error(&s->out, why, strlen(why));
        return;
    }
    if (c->at_end || c->conn.peer_closed) { /* It would take an element that nobody receives. */
        client_close_soon(c);
        return;
    }
    if (command->keys_behind && keys < (int)KEYS_MAX)
        fix_ids(sh, at, (uint32_t)keys, args, ids);
    waiting *w = calloc(1, sizeof *w);
    if (w) {
        w->who = c;
        w->at = sh;
        w->command = command;
        w->timer.fn = on_patience;
        fc_grow_init(&w->args, ARGS_MAX);
    }
    bool ok = w && keys < (int)KEYS_MAX && args_pack(&w->args, args, argc);
    for (int i = 0; ok && i < keys; i++)
        ok = roster_join(c, WAITED_KEYS, args[at[i]]) >= 0;
    if (!ok) {
        PUT_ERROR(&s->out, "ERR too many keys to wait for");
        roster_leave_all(c, WAITED_KEYS);
        if (w)
            free(w->args.p);
        free(w);
        return;
    }
    c->waiting = w;
    s->stats.blocked++;
    client_hold(c, HELD_BLOCKED);
    fc_conn_resume(&c->conn); /* A paused connection would not notice a disconnect. */
    uint64_t patience = patience_ms(command, args, argc);
    if (patience)
        fc_loop_timer(s->loop, &w->timer, fc_loop_now_ms(s->loop) + patience);
}

void waiting_end(client *c)
{
    waiting *w = c->waiting;
    if (!w)
        return;
    c->waiting = NULL;
    roster_leave_all(c, WAITED_KEYS);
    fc_loop_timer_cancel(c->s->loop, &w->timer);
    free(w->args.p);
    free(w);
    c->s->stats.blocked--;
}

void unblock_client(client *c, const char *error)
{
    server *s = c->s;
    waiting *w = c->waiting;
    if (w->asked) { /* it may get something yet */
        w->ended = true;
        w->error = error;
        return;
    }
    size_t begin = s->out.n;
    uint8_t protocol = s->out.protocol;
    s->out.protocol = c->protocol;
    if (error)
        fc_resp_put_error(&s->out, error, strlen(error));
    else
        answer_nothing(&s->out);
    waiting_end(c);
    client_answer_done(c, begin);
    client_deliver(c, begin);
    client_release(c, HELD_BLOCKED);
    s->out.protocol = protocol;
}

void unblock_all(const shard *sh, const char *error)
{
    for (client *c = sh->s->clients, *next; c; c = next) {
        next = c->next;
        if (c->waiting && c->waiting->at == sh)
            unblock_client(c, error);
    }
}

static void ask(client *c)
{
    waiting *w = c->waiting;
    batch *b = w->asked ? NULL : shard_gathering(w->at);
    if (!b || !batch_add_retry(b, c, w->command, (fc_slice){w->args.p, w->args.len}))
        return;
    fc_kv_write write = levels_of(c, place_name(c->joined[WAITED_KEYS].first->at)).write;
    if (is_logged(w->command) && write < b->write) /* After a script, this may be the only write in its entry. */
        b->write = write;
    w->asked = true;
    c->written_groups |= group_bit(w->at);
    client_expects(c, w->at);
    shard_propose_soon(w->at);
}

void on_key_ready(void *owner, fc_slice key)
{
    const place *p = roster_find(owner, WAITED_KEYS, key);
    for (const member *m = p ? p->first : NULL; m; m = m->next)
        if (suits(m->who, key)) {
            ask(m->who);
            if (!only_reads(m->who))
                return;
        }
}

void ask_waiting(server *s, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    uint32_t at[KEYS_MAX];
    if (FC_LIKELY(!s->rosters[WAITED_KEYS].count) || !(command->flags & FC_COMMAND_GROWS))
        return;
    int n = fc_command_keys(command, args, argc, at, KEYS_MAX);
    for (int i = 0; i < n; i++) {
        place *p = roster_find(s, WAITED_KEYS, args[at[i]]);
        uint32_t most = argc - 2 < ASKED_MAX ? argc - 2 : ASKED_MAX; /* what it adds, at most */
        for (member *m = p ? p->first : NULL; m && most; m = m->next)
            if (!m->who->conn.peer_closed && !strcmp(m->who->waiting->command->group, command->group)) {
                ask(m->who);
                most--;
            }
    }
}

/* Whoever stands behind it for keys that still have something is next: a key that has something does not become ready.
 */
static void ask_next(client *c)
{
    for (const member *mine = c->joined[WAITED_KEYS].first; mine && !only_reads(c); mine = mine->sibling)
        for (const member *m = mine->next; m; m = m->next)
            if (suits(m->who, place_name(m->at))) {
                ask(m->who);
                break;
            }
}

void blocked_answered(client *c, bool served)
{
    waiting *w = c->waiting;
    if (!w)
        return; /* closed meanwhile */
    w->asked = false;
    ask_next(c);
    if (served) {
        waiting_end(c);
        client_release(c, HELD_BLOCKED);
    } else if (w->ended) {
        if (w->error)
            fc_resp_put_error(&c->s->out, w->error, strlen(w->error));
        else
            answer_nothing(&c->s->out);
        waiting_end(c);
        client_release(c, HELD_BLOCKED);
    }
}

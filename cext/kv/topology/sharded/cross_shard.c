/* Whole-keyspace commands (SCAN, DBSIZE, FLUSHALL and others) on a cluster node. As in Redis Cluster, they cover only
 * the keys that this node serves, so clients send them to every node. Reads use local state without confirming
 * leadership. */
#include <stdlib.h>
#include <string.h>

#include "cross_shard.h"
#include "kv/core/apply.h"
#include "kv/core/dispatch.h"
#include "kv/core/expiry.h"
#include "kv/core/levels.h"
#include "kv/core/reply.h"
#include "kv/core/routing.h"
#include "kv/topology/cluster/replica.h"
#include "kv/topology/cluster/routing.h"

#define SCAN_ARGS_MAX 16u
#define EMPTY_SCAN_REPLY "*2\r\n$1\r\n0\r\n*0\r\n"
#define CURSOR_SHARDS FC_KV_GROUPS_MAX /* A SCAN cursor modulo this value is the shard number. */

/* The progress of a client's write on several shards. */
typedef struct cross_shard_state {
    uint32_t left; /* Number of shards that have yet to finish their part. */
    bool applied;  /* A part may have taken effect. */
    bool failed;   /* A part has failed. */
} cross_shard_state;

feature kvs_cross_shard_feature = {
    .client_bytes = sizeof(cross_shard_state),
};

static cross_shard_state *parts_of(const client *c) { return client_state(c, &kvs_cross_shard_feature); }

/* Returns the client's consistency levels. Per-prefix rules do not apply, because whole-keyspace commands name no
 * key. */
static levels connection_levels(const client *c) { return kvs_levels_of(c, (fc_slice){NULL, 0}); }

/* Returns whether the client's whole-keyspace commands cover the shard on this node. */
static bool is_served(const client *c, const shard *sh)
{
    if (sh->is_metadata)
        return false;
    if (sh->is_leader)
        return true;
    return connection_levels(c).read == FC_KV_ANY && replica_of(sh)->group;
}

static shard *next_served(const client *c, uint32_t from)
{
    shard *sh = shard_next(c->s, from);
    while (sh && !is_served(c, sh))
        sh = shard_next(c->s, sh->number + 1);
    return sh;
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

static void count_keys(client *c)
{
    uint64_t keys = 0;
    for (shard *sh = next_served(c, FIRST_DATA_GROUP); sh; sh = next_served(c, sh->number + 1))
        keys += fc_keyspace_stats_of(sh->keyspace).keys;
    fc_resp_put_integer(&c->s->out, (int64_t)keys);
}

/* RANDOMKEY: picks a shard with a probability proportional to its number of keys. */
static void random_key(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    uint64_t keys = 0;
    shard *chosen = NULL;
    for (shard *sh = next_served(c, FIRST_DATA_GROUP); sh; sh = next_served(c, sh->number + 1)) {
        uint64_t shard_keys = fc_keyspace_stats_of(sh->keyspace).keys;
        keys += shard_keys;
        /* This is weighted reservoir sampling: a shard replaces the choice with its share of the keys so far. */
        if (shard_keys && fc_hash_next(&s->rng) % keys < shard_keys)
            chosen = sh;
    }
    if (!chosen) {
        fc_resp_put_null(&s->out);
        return;
    }
    fc_call call = kvs_shard_call(chosen);
    kvs_run_command(chosen, command, args, argc, &call);
}

/* Returns the start of the next line of a RESP reply. */
static const char *next_line(const char *p) { return (const char *)rawmemchr(p, '\n') + 1; }

/* KEYS: concatenates the results of all shards. If one shard fails, its error is the reply. */
static void join_keys(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    fc_resp_out joined = fc_resp_out_growing(c->s->settings.output_bytes, out->protocol);
    uint64_t total = 0;
    size_t begin = out->n;
    for (shard *sh = next_served(c, FIRST_DATA_GROUP); sh; sh = next_served(c, sh->number + 1)) {
        fc_call call = kvs_shard_call(sh);
        kvs_run_command(sh, command, args, argc, &call);
        if (out->failed || out->p[begin] == FC_RESP_ERROR)
            break;
        /* The shard's reply is the line "*<count>" and the keys. Move the keys out, and take the reply back. */
        const char *keys = next_line(out->p + begin);
        total += strtoull(out->p + begin + 1, NULL, 10);
        fc_resp_put_raw(&joined, keys, (size_t)(out->p + out->n - keys));
        out->n = begin;
    }
    bool all_succeeded = out->n == begin && !out->failed; /* An error would have been left in `out`. */
    if (all_succeeded) {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, total);
        fc_resp_put_raw(out, joined.p, joined.n);
        out->failed |= joined.failed;
    }
    fc_resp_out_free(&joined);
}

/* Replies with the SCAN reply of shard `sh`, after translating its cursor into one that covers all shards. That reply
 * has the lines "*2", "$<length>" and the cursor, followed by the keys. */
static void put_scan_reply(client *c, const shard *sh, const fc_resp_out *shard_reply)
{
    fc_resp_out *out = &c->s->out;
    const char *cursor_line = next_line(next_line(shard_reply->p));
    const char *keys = next_line(cursor_line);
    uint64_t shard_cursor = strtoull(cursor_line, NULL, 10);
    /* A cursor of 0 ends this shard, so the scan continues with the next one, or ends if there is none. */
    const shard *next_shard = shard_cursor ? sh : next_served(c, sh->number + 1);
    uint64_t cursor = next_shard ? shard_cursor * CURSOR_SHARDS + next_shard->number : 0;
    char digits[FC_RESP_INTEGER_MAX];
    PUT_RAW(out, "*2\r\n");
    fc_resp_put_blob(out, digits, fc_resp_format_integer(digits, (int64_t)cursor));
    fc_resp_put_raw(out, keys, (size_t)(shard_reply->p + shard_reply->n - keys));
}

/* SCAN visits the shards in order. Its cursor is (cursor within the shard) * CURSOR_SHARDS + (shard number). */
static void scan(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    int64_t cursor;
    if (!arg_number(args[1], &cursor) || cursor < 0 || argc > SCAN_ARGS_MAX) {
        PUT_ERROR(out, "ERR invalid cursor");
        return;
    }
    uint32_t shard_number = (uint32_t)((uint64_t)cursor % CURSOR_SHARDS);
    shard *sh = next_served(c, shard_number ? shard_number : FIRST_DATA_GROUP);
    bool past_end = !sh;
    if (past_end) /* Run SCAN on the first shard just to validate its options. */
        sh = next_served(c, FIRST_DATA_GROUP);
    if (!sh) {
        PUT_RAW(out, EMPTY_SCAN_REPLY);
        return;
    }

    /* The cursor within a shard is valid only for the shard that issued it. Any other shard is scanned from its
     * start. */
    uint64_t shard_cursor = sh->number == shard_number ? (uint64_t)cursor / CURSOR_SHARDS : 0;
    char digits[FC_RESP_INTEGER_MAX];
    fc_slice shard_args[SCAN_ARGS_MAX];
    memcpy(shard_args, args, argc * sizeof *shard_args);
    shard_args[1] = (fc_slice){digits, fc_resp_format_integer(digits, (int64_t)shard_cursor)};
    fc_resp_out shard_reply = fc_resp_out_growing(c->s->settings.output_bytes, out->protocol);
    fc_call call = kvs_shard_call(sh);
    fc_keyspace_run(sh->keyspace, command, shard_args, argc, &call, &shard_reply);

    if (shard_reply.failed || shard_reply.p[0] == FC_RESP_ERROR) {
        out->failed |= shard_reply.failed;
        fc_resp_put_raw(out, shard_reply.p, shard_reply.n);
    } else if (past_end) {
        PUT_RAW(out, EMPTY_SCAN_REPLY);
    } else {
        put_scan_reply(c, sh, &shard_reply);
    }
    fc_resp_out_free(&shard_reply);
}

/* --- writing ------------------------------------------------------------------------------------------------------ */

/* Takes one shard's reply, at offset `from` of server.out, to a write on several shards. Discards it and returns false
 * while other parts are outstanding. The last reply stands for the whole command, unless some part failed while another
 * may have taken effect. */
bool kvs_cross_shard_part_done(client *c, size_t from)
{
    fc_resp_out *out = &c->s->out;
    fc_slice reply = {out->p + from, out->n - from};
    parts_of(c)->failed |= fc_arg_starts_with(reply, "-");
    /* Only these two errors show that the part has changed nothing. */
    parts_of(c)->applied |= !fc_arg_starts_with(reply, "-ERR") && !fc_arg_starts_with(reply, "-OOM");
    parts_of(c)->left--;
    if (parts_of(c)->left) {
        out->n = from;
        return false;
    }
    if (parts_of(c)->failed && parts_of(c)->applied) {
        out->n = from;
        PUT_ERROR(out, "UNKNOWN A shard returned an error, so the command might be only partly applied. Retry it");
    }
    parts_of(c)->failed = false; /* The client's next command starts without a failure. */
    return true;
}

/* Returns the error for a write on all shards, or NULL. */
static const char *check_write(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    if (command->flags & FC_COMMAND_SCRIPT)
        return any_shard(s) ? NULL : "READONLY This node leads no group. Send FUNCTION to every primary";
    bool has_valid_option = argc == 2 && (arg_is(args[1], "async") || arg_is(args[1], "sync"));
    return argc < 2 || has_valid_option ? NULL : "ERR syntax error";
}

/* Runs FLUSHALL, FLUSHDB or a change of the function libraries on every shard that this node leads. Each shard gets a
 * part, and the last part to finish gives the client its one reply. Returns false if the request must wait. */
static bool write_to_shards(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    size_t from = c->s->out.n;
    const char *error = check_write(c->s, command, args, argc);
    if (error) {
        kvs_reply_error(&c->s->out, "%s", error);
        kvs_count_error(c->s, command, from, /* refused */ false);
        return true;
    }
    if (c->s->batches.waiting_bytes > c->s->batches.waiting_bytes_max)
        return defer_request(c, HELD_RETRY);
    uint32_t previous_seq = c->replies.last_seq;
    /* This function counts as one part, so that `left` cannot reach 0 before the loop has visited every shard. */
    parts_of(c)->left = 1;
    for (shard *sh = next_served(c, FIRST_DATA_GROUP); sh; sh = next_served(c, sh->number + 1)) {
        if (!sh->is_leader)
            continue;
        parts_of(c)->left++;
        kvs_enqueue_command(c, sh, command, ITEM_PART, args, argc, connection_levels(c).write);
        bool is_queued = c->replies.last_seq != previous_seq; /* A queued request takes the next sequence number. */
        if (!is_queued) {                                     /* The cause is backpressure or a lack of memory. */
            parts_of(c)->failed = true;
            kvs_cross_shard_part_done(c, from);
        }
        /* The per-shard commands share one reply sequence number, because the client gets a single reply. */
        c->replies.last_seq = previous_seq;
    }
    /* Finish this function's own part. If no other part was queued, that completes the command. */
    PUT_OK(&c->s->out);
    bool is_complete = kvs_cross_shard_part_done(c, from);
    if (is_complete)
        return true;

    /* The OK of this function's own part has set `applied`, although it changed nothing. For a FUNCTION command, none
     * of whose parts has run yet, that is undone. If every shard refuses the command, the client then gets their error
     * instead of UNKNOWN. */
    bool is_function_command = command->flags & FC_COMMAND_SCRIPT;
    parts_of(c)->applied = parts_of(c)->failed || !is_function_command;
    c->replies.last_seq = previous_seq + 1; /* This is the number that all parts share. */
    kvs_client_hold(c, HELD_ORDER);
    return true;
}

/* Runs a whole-keyspace command on all shards that this node serves. Returns false if it must wait. */
bool kvs_run_cross_shard(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    if (c->pending)
        return defer_request(c, HELD_ORDER);
    if (command->flags & FC_COMMAND_WRITES)
        return write_to_shards(c, command, args, argc);
    if (!strcmp(command->name, "dbsize"))
        count_keys(c);
    else if (!strcmp(command->name, "randomkey"))
        random_key(c, command, args, argc);
    else if (!strcmp(command->name, "scan"))
        scan(c, command, args, argc);
    else /* KEYS is the only other such read. */
        join_keys(c, command, args, argc);
    return true;
}

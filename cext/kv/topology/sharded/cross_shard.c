/* Whole-keyspace commands (SCAN, DBSIZE, FLUSHALL and others) on a cluster node. As in Redis Cluster, they cover only
 * the keys that this node serves, which are those of the groups that it leads, so clients send them to every node.
 * coverage.h makes sure that the parts add up. */
#include <stdlib.h>
#include <string.h>

#include "coverage.h"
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
#define STAMPS 4096u /* With it, a cursor stays exact as a double for shards of up to 2^31 keys. */
#define LEADER_CHANGED \
    "ERR A group has changed its leader during the scan, which would skip keys. Start again with cursor 0"

/* The parts of a SCAN cursor, from the least significant. */
typedef struct scan_cursor {
    uint32_t group;
    /* The leaders under which the scan began (stamp_of). A cursor with a group but the stamp 0 selects only that group,
     * which the key browser uses to continue after a change of leaders. */
    uint32_t stamp;
    uint64_t position; /* The cursor within the group's keyspace, which is valid only for this replica. */
} scan_cursor;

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

/* Returns the first shard from number `from` on that this node leads, or NULL. */
static shard *next_led(const server *s, uint32_t from)
{
    shard *sh = shard_next(s, from);
    while (sh && !sh->is_leader)
        sh = shard_next(s, sh->number + 1);
    return sh;
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

static void count_keys(client *c)
{
    uint64_t keys = 0;
    for (shard *sh = next_led(c->s, FIRST_DATA_GROUP); sh; sh = next_led(c->s, sh->number + 1))
        keys += fc_keyspace_stats_of(sh->keyspace).keys;
    fc_resp_put_integer(&c->s->out, (int64_t)keys);
}

/* RANDOMKEY: picks a shard with a probability proportional to its number of keys. */
static void random_key(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    uint64_t keys = 0;
    shard *chosen = NULL;
    for (shard *sh = next_led(c->s, FIRST_DATA_GROUP); sh; sh = next_led(c->s, sh->number + 1)) {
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
    for (shard *sh = next_led(c->s, FIRST_DATA_GROUP); sh; sh = next_led(c->s, sh->number + 1)) {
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

static scan_cursor unpack_cursor(uint64_t packed)
{
    return (scan_cursor){.group = (uint32_t)(packed % FC_KV_GROUPS_MAX),
                         .stamp = (uint32_t)(packed / FC_KV_GROUPS_MAX % STAMPS),
                         .position = packed / FC_KV_GROUPS_MAX / STAMPS};
}

static uint64_t pack_cursor(scan_cursor cursor)
{
    return (cursor.position * STAMPS + cursor.stamp) * FC_KV_GROUPS_MAX + cursor.group;
}

/* Returns a number from 1 to STAMPS - 1 that changes with the epoch. */
static uint32_t stamp_of(uint64_t epoch) { return 1 + (uint32_t)epoch % (STAMPS - 1); }

/* Returns the cursor that follows a step of which the group's keyspace has returned `cursor.position`. */
static uint64_t advance_cursor(const server *s, scan_cursor cursor)
{
    if (cursor.position)
        return pack_cursor(cursor);
    const shard *next = cursor.stamp ? next_led(s, cursor.group + 1) : NULL;
    if (!next)
        return 0;
    cursor.group = next->number;
    return pack_cursor(cursor);
}

/* Takes one step of SCAN in the shard of `cursor`, and replies. */
static void scan_shard(client *c, scan_cursor cursor, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    shard *sh = c->s->shards[cursor.group];
    char digits[FC_RESP_INTEGER_MAX];
    fc_slice shard_args[SCAN_ARGS_MAX];
    memcpy(shard_args, args, argc * sizeof *shard_args);
    shard_args[1] = (fc_slice){digits, fc_resp_format_integer(digits, (int64_t)cursor.position)};
    fc_resp_out reply = fc_resp_out_growing(c->s->settings.output_bytes, out->protocol);
    fc_call call = kvs_shard_call(sh);
    fc_keyspace_run(sh->keyspace, command, shard_args, argc, &call, &reply);

    if (reply.failed || reply.p[0] == FC_RESP_ERROR) {
        out->failed |= reply.failed;
        fc_resp_put_raw(out, reply.p, reply.n);
    } else {
        /* The shard's reply has the lines "*2", "$<length>" and its cursor, followed by the keys. */
        const char *cursor_line = next_line(next_line(reply.p));
        const char *keys = next_line(cursor_line);
        cursor.position = strtoull(cursor_line, NULL, 10);
        PUT_RAW(out, "*2\r\n");
        fc_resp_put_blob(out, digits, fc_resp_format_integer(digits, (int64_t)advance_cursor(c->s, cursor)));
        fc_resp_put_raw(out, keys, (size_t)(reply.p + reply.n - keys));
    }
    fc_resp_out_free(&reply);
}

/* Returns whether the client may read the keys of the shard, which may be NULL. */
static bool can_read(const client *c, const shard *sh)
{
    if (!sh || sh->is_metadata || !replica_of(sh)->group)
        return false;
    return sh->is_leader || connection_levels(c).read == FC_KV_ANY;
}

/* SCAN visits the shards that this node leads, in order. Returns false if it must wait. */
static bool scan(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    int64_t packed;
    if (!arg_number(args[1], &packed) || packed < 0 || argc > SCAN_ARGS_MAX)
        return kvs_reject(c, command, "ERR invalid cursor", args, argc);
    scan_cursor cursor = unpack_cursor((uint64_t)packed);
    bool is_start = packed == 0;
    if (is_start || cursor.stamp) {
        coverage covered = kvs_check_coverage(c, command, args, argc, is_start);
        if (covered.must_wait)
            return false;
        if (covered.error)
            return kvs_reject(c, command, covered.error, args, argc);
        if (!is_start && cursor.stamp != stamp_of(covered.epoch))
            return kvs_reject(c, command, LEADER_CHANGED, args, argc);
        kvs_announce_coverage(c, command, covered.epoch, is_start);
        cursor.stamp = stamp_of(covered.epoch);
    }
    if (is_start) {
        const shard *first = next_led(c->s, FIRST_DATA_GROUP);
        if (!first) {
            PUT_RAW(&c->s->out, EMPTY_SCAN_REPLY);
            return true;
        }
        cursor.group = first->number;
    }
    if (!can_read(c, c->s->shards[cursor.group]))
        return kvs_reject(c, command, "ERR invalid cursor: this node does not serve its group", args, argc);
    scan_shard(c, cursor, command, args, argc);
    return true;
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
    if (c->s->batches.waiting_bytes > c->s->batches.waiting_bytes_max)
        return defer_request(c, HELD_RETRY);
    uint32_t previous_seq = c->replies.last_seq;
    /* This function counts as one part, so that `left` cannot reach 0 before the loop has visited every shard. */
    parts_of(c)->left = 1;
    for (shard *sh = next_led(c->s, FIRST_DATA_GROUP); sh; sh = next_led(c->s, sh->number + 1)) {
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
    if (!strcmp(command->name, "scan"))
        return scan(c, command, args, argc);
    if (!strcmp(command->name, "randomkey")) { /* Any key is a right answer. */
        random_key(c, command, args, argc);
        return true;
    }
    coverage covered = kvs_check_coverage(c, command, args, argc, /* is_start */ true);
    if (covered.must_wait)
        return false;
    bool writes = command->flags & FC_COMMAND_WRITES;
    const char *error = covered.error;
    if (!error && writes)
        error = check_write(c->s, command, args, argc);
    if (error)
        return kvs_reject(c, command, error, args, argc);
    kvs_announce_coverage(c, command, covered.epoch, /* is_start */ true);
    if (writes)
        return write_to_shards(c, command, args, argc);
    if (!strcmp(command->name, "dbsize"))
        count_keys(c);
    else /* KEYS is the only other such read. */
        join_keys(c, command, args, argc);
    return true;
}

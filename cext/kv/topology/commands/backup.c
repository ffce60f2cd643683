/* BACKUP: lets a client download the snapshot of a shard in chunks.
 *
 *     BACKUP BEGIN slot              requests a snapshot; returns the number of writes that it must include
 *     BACKUP OPEN slot writes        returns null until the snapshot is ready, then the group, first and last slot,
 *                                    position, keys and bytes; the file stays readable even if it is superseded
 *     BACKUP READ offset count       returns a chunk of the open snapshot
 *
 * Leaderless keys belong to no shard. The client lists them, and reads them with ordinary commands:
 *
 *     BACKUP SPACES                  returns each prefix and its CRDT type
 *     BACKUP KEYS prefix part after  see fc_leaderless_list; returns null if the partition is on other nodes
 *
 * The client requests one chunk at a time, so a backup takes no more event loop time than any other client.
 *
 * Without shards, a client can also keep a copy up to date, by reading the keys again that have changed:
 *
 *     BACKUP CHANGES                 returns the changes since the connection's previous call, each as a database, a
 *                                    key, and 1 if a command caused it or 0 for expiry and eviction; returns null if
 *                                    any key may have changed, as at the first call */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "kv/commands/rows.h"
#include "kv/core/reply.h"
#include "kv/core/routing.h"
#include "kv/core/snapshot.h"
#include "kv/core/subcommands.h"
#include "kv/topology/cluster/routing.h"
#include "kv/topology/sharded/leaderless_keys.h"

#define CHUNK_MAX (256u << 10)
#define CHANGES_BYTES_MAX (64u << 20) /* Per client. */

typedef struct backup_state {
    fc_file *file;          /* The snapshot opened by BACKUP OPEN, or NULL. */
    bool is_recording;      /* The client has sent BACKUP CHANGES, and is in the list `recorders`. */
    client *next_recording; /* The next client in that list. */
    fc_resp_out changes;    /* The items of its next reply. `failed` means that they do not cover all changes. */
    uint64_t change_count;
} backup_state;

/* The clients whose changes are recorded. */
typedef struct recorders {
    client *first;
} recorders;

extern feature kvs_backup_feature;

static backup_state *backup_of(const client *c) { return client_state(c, &kvs_backup_feature); }
static recorders *recorders_of(const server *s) { return server_state(s, &kvs_backup_feature); }

/* Returns the shard of a slot if this node has all its acknowledged writes. Otherwise replies with an error and returns
 * NULL. */
static shard *require_current(client *c, fc_slice slot_argument)
{
    server *s = c->s;
    int64_t slot;
    if (!arg_number(slot_argument, &slot) || slot < 0 || slot >= FC_CRC16_SLOTS) {
        PUT_ERROR(&s->out, "ERR Invalid or out of range slot");
        return NULL;
    }

    /* Require a valid leader lease. A node that has lost leadership without noticing could otherwise serve a backup
     * that lacks acknowledged writes. */
    shard *sh = shard_of_slot(s, (uint32_t)slot);
    if (exec_mode_of(c, sh, /* writes */ false, FC_KV_LEASE) == EXEC_LOCAL)
        return sh;
    /* In replicated mode, a follower that can reach the leader has just caught up (CMD_READS_STATE). */
    if (s->settings.replicated && exec_mode_of(c, sh, /* writes */ false, FC_KV_LINEARIZABLE) == EXEC_VIA_LOG &&
        !sh->is_leader)
        return sh;
    if (s->settings.replicated)
        PUT_ERROR(&s->out, "TRYAGAIN This node cannot confirm that it is up to date. Retry, or use another node");
    else
        reply_redirect(s, (uint32_t)slot);
    return NULL;
}

static bool has_snapshot(const shard *sh, uint64_t writes)
{
    return sh->snapshot.bytes && sh->snapshot.applied >= writes;
}

/* BACKUP BEGIN: requests a snapshot unless the latest one has all applied writes, and replies with their number. */
static void begin(client *c, const fc_slice *args)
{
    shard *sh = require_current(c, args[2]);
    if (!sh)
        return;
    sh->snapshot_requested |= !has_snapshot(sh, sh->applied);
    c->snapshot_failures = c->s->snapshots.failures; /* BACKUP OPEN reports only failures after this point. */
    fc_resp_put_integer(&c->s->out, (int64_t)sh->applied);
}

/* Writes the reply to a successful BACKUP OPEN. */
static void put_snapshot_info(client *c, const shard *sh)
{
    server *s = c->s;
    const slot_group all_slots = {.last = FC_CRC16_SLOTS - 1}; /* A standalone node has no groups. */
    const slot_group *g = cluster_of(s)->groups ? &cluster_of(s)->groups[sh->number] : &all_slots;
    const uint64_t fields[] = {sh->number,        g->first,          g->last, sh->snapshot.position,
                               sh->snapshot.keys, sh->snapshot.bytes};
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, FC_ARRAY_LEN(fields));
    for (size_t i = 0; i < FC_ARRAY_LEN(fields); i++)
        fc_resp_put_integer(&s->out, (int64_t)fields[i]);
}

static void close_snapshot(client *c)
{
    if (backup_of(c)->file)
        fc_file_close(backup_of(c)->file);
    backup_of(c)->file = NULL;
}

/* Returns whether the snapshot that the client waits for has failed, so that it must stop asking. */
static bool has_snapshot_failed(client *c, const shard *sh)
{
    const server *s = c->s;
    bool is_pending = sh->snapshot_requested || s->snapshots.writer;
    return kvs_snapshot_failed_for(c) || (s->stats.snapshot_error && !is_pending);
}

/* BACKUP OPEN slot writes: opens the shard's snapshot if it includes that many writes. A null reply tells the client to
 * ask again later. */
static void open_snapshot(client *c, const fc_slice *args)
{
    server *s = c->s;
    char name[SNAPSHOT_NAME_MAX];
    int64_t writes;
    const shard *sh = require_current(c, args[2]);
    if (!sh)
        return;
    close_snapshot(c);
    if (!arg_number(args[3], &writes) || writes < 0) {
        PUT_ERROR(&s->out,
                  "ERR the last argument of BACKUP OPEN must be the non-negative integer that BACKUP BEGIN returned");
    } else if (has_snapshot(sh, (uint64_t)writes)) {
        kvs_snapshot_name(name, (snapshot_id){sh->number, sh->snapshot.position});
        int error = fc_disk_file(s->disk, name, FC_FILE_READ, &backup_of(c)->file);
        if (error == -ENOENT && s->snapshots.writer) /* The writer thread has just replaced the file. */
            fc_resp_put_null(&s->out);
        else if (error)
            kvs_reply_error(&s->out, "ERR cannot open the snapshot: %s", strerror(-error));
        else
            put_snapshot_info(c, sh);
    } else if (has_snapshot_failed(c, sh)) {
        kvs_reply_error(&s->out, "ERR cannot create a snapshot: %s", strerror(-s->stats.snapshot_error));
    } else {
        fc_resp_put_null(&s->out);
    }
}

/* BACKUP READ offset count: replies with at most CHUNK_MAX bytes of the open snapshot, and with none past its end. */
static void read_chunk(client *c, const fc_slice *args)
{
    fc_resp_out *out = &c->s->out;
    int64_t offset, count;
    if (!backup_of(c)->file) {
        PUT_ERROR(out, "ERR no snapshot is open: send BACKUP OPEN first");
        return;
    }
    if (!arg_number(args[2], &offset) || !arg_number(args[3], &count) || offset < 0 || count < 0) {
        PUT_ERROR(out, "ERR value is not an integer or out of range");
        return;
    }
    int64_t left = fc_file_size(backup_of(c)->file) - offset;
    if (count > CHUNK_MAX)
        count = CHUNK_MAX;
    if (count > left)
        count = left > 0 ? left : 0;
    char *chunk = malloc((size_t)count + 1); /* The extra byte avoids malloc(0), which may return NULL. */
    int error = chunk ? fc_file_read(backup_of(c)->file, chunk, (size_t)count, (uint64_t)offset) : -ENOMEM;
    if (error)
        kvs_reply_error(out, "ERR cannot read the snapshot: %s", strerror(-error));
    else
        fc_resp_put_blob(out, chunk, (size_t)count);
    free(chunk);
}

static void list_spaces(server *s)
{
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, s->settings.spaces_count);
    for (uint32_t i = 0; i < s->settings.spaces_count; i++) {
        const fc_leaderless_space *space = &s->settings.spaces[i];
        fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, 2);
        kvs_reply_text(&s->out, space->prefix);
        kvs_reply_text(&s->out, fc_crdt_kind_name(space->kind));
    }
}

/* BACKUP KEYS prefix part after: lists leaderless keys of one partition, or replies with null if other nodes hold
 * it. */
static void list_keys(server *s, const fc_slice *args)
{
    fc_leaderless *store = kvs_leaderless_store(s);
    const fc_leaderless_space *space = store ? fc_leaderless_space_of(store, args[2]) : NULL;
    int64_t partition;
    if (!space || !arg_number(args[3], &partition) || partition < 0 || partition >= FC_LEADERLESS_PARTITIONS) {
        kvs_reply_error(&s->out,
                        "ERR invalid key prefix or partition number: the prefix must be listed by BACKUP SPACES, and "
                        "the partition must be below %u",
                        FC_LEADERLESS_PARTITIONS);
        return;
    }
    int error = fc_leaderless_list(store, space, (uint32_t)partition, args[4], &s->out);
    if (error == -EREMOTE)
        fc_resp_put_null(&s->out);
    else if (error)
        kvs_reply_error(&s->out, "ERR cannot list the leaderless keys: %s", fc_store_strerror(error));
}

/* --- changes ------------------------------------------------------------------------------------------------------ */

static uint32_t observed_events(const server *s) { return recorders_of(s)->first ? FC_NOTIFY_CHANGES : 0; }

static void on_keyspace_replaced(shard *sh)
{
    for (client *c = recorders_of(sh->s)->first; c; c = backup_of(c)->next_recording)
        backup_of(c)->changes.failed = true;
}

static void on_key_changed(shard *sh, uint8_t db, fc_slice key, bool by_command)
{
    if (!key.p) { /* A flush or SWAPDB. */
        on_keyspace_replaced(sh);
        return;
    }
    for (client *c = recorders_of(sh->s)->first; c; c = backup_of(c)->next_recording) {
        backup_state *state = backup_of(c);
        if (state->changes.failed)
            continue;
        fc_resp_put_aggregate(&state->changes, FC_RESP_ARRAY, 3);
        fc_resp_put_integer(&state->changes, db);
        fc_resp_put_blob(&state->changes, key.p, key.n);
        fc_resp_put_integer(&state->changes, by_command);
        state->change_count++;
    }
}

static void start_recording(client *c)
{
    backup_state *state = backup_of(c);
    state->is_recording = true;
    state->next_recording = recorders_of(c->s)->first;
    state->changes = (fc_resp_out){.failed = true}; /* Earlier changes were not recorded. */
    recorders_of(c->s)->first = c;
    kvs_update_observed_events(c->s);
}

static void stop_recording(client *c)
{
    backup_state *state = backup_of(c);
    if (!state->is_recording)
        return;
    client **link = &recorders_of(c->s)->first;
    while (*link != c)
        link = &backup_of(*link)->next_recording;
    *link = state->next_recording;
    state->is_recording = false;
    fc_resp_out_free(&state->changes);
    kvs_update_observed_events(c->s);
}

/* BACKUP CHANGES: with the earlier replies, the reply covers every write that was acknowledged before the request. */
static void put_changes(client *c)
{
    server *s = c->s;
    backup_state *state = backup_of(c);
    if (s->topology->cluster_enabled) {
        PUT_ERROR(&s->out, "ERR BACKUP CHANGES is not available in sharded mode");
        return;
    }
    if (!require_current(c, (fc_slice){"0", 1})) /* All slots belong to one shard. */
        return;
    if (!state->is_recording)
        start_recording(c);
    if (state->changes.failed) {
        fc_resp_put_null(&s->out);
    } else {
        fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, state->change_count);
        if (state->change_count)
            fc_resp_put_raw(&s->out, state->changes.p, state->changes.n);
    }
    fc_resp_out_free(&state->changes);
    /* The next reply must fit in the client's output buffer, because its changes would otherwise be lost. */
    size_t room = s->settings.output_bytes / 2;
    state->changes = fc_resp_out_growing(room < CHANGES_BYTES_MAX ? room : CHANGES_BYTES_MAX, /*protocol=*/2);
    state->change_count = 0;
}

/* --- the command -------------------------------------------------------------------------------------------------- */

static void reset_client(client *c)
{
    close_snapshot(c);
    stop_recording(c);
}

static void backup(client *c, const fc_slice *args, uint32_t argc)
{
    if (argc == 3 && arg_is(args[1], "begin"))
        begin(c, args);
    else if (argc == 4 && arg_is(args[1], "open"))
        open_snapshot(c, args);
    else if (argc == 4 && arg_is(args[1], "read"))
        read_chunk(c, args);
    else if (argc == 2 && arg_is(args[1], "spaces"))
        list_spaces(c->s);
    else if (argc == 5 && arg_is(args[1], "keys"))
        list_keys(c->s, args);
    else if (argc == 2 && arg_is(args[1], "changes"))
        put_changes(c);
    else
        kvs_reply_subcommand_error(c, args);
}

static const fc_command backup_subcommands[] = {
    {.name = "backup|begin", .syntax = "slot"},
    {.name = "backup|open", .syntax = "slot writes"},
    {.name = "backup|read", .syntax = "offset count"},
    {.name = "backup|spaces", .syntax = ""},
    {.name = "backup|keys", .syntax = "prefix part after"},
    {.name = "backup|changes", .syntax = ""},
    {.name = "backup|help", .syntax = ""},
    {0},
};

static const server_command commands[] = {
    {COMMAND("backup", -2, "server", "fastcore", "Downloads the snapshot of a shard. Used by `fastcore kv backup`.",
             ADMIN | NOSCRIPT | FC_COMMAND_READS_ANY_KEY, 0),
     .flags = CMD_READS_STATE, .run = backup, .c.subcommands = backup_subcommands},
    {.c = {0}},
};

feature kvs_backup_feature = {
    .commands = commands,
    .server_bytes = sizeof(recorders),
    .client_bytes = sizeof(backup_state),
    .client_reset = reset_client,
    .observed_events = observed_events,
    .key_changed = on_key_changed,
    .keyspace_replaced = on_keyspace_replaced,
    .shard_removed = on_keyspace_replaced,
};

/* Generic key commands. */
#include <stdio.h>

#include "commands.h"
#include "kv/keyspace/access.h"
#include "rows.h"

static int del(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t deleted = 0;
    for (uint32_t i = 1; i < argc; i++) {
        entry *e = ks_find_at(k, args[i], call->now_ms);
        if (e != NULL) {
            ks_delete_key(k, e);
            deleted++;
        }
    }
    return ks_reply_integer(out, deleted);
}

static int exists(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t found = 0;
    for (uint32_t i = 1; i < argc; i++)
        found += ks_find_at(k, args[i], call->now_ms) != NULL;
    return ks_reply_integer(out, found);
}

static int touch(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t found = 0;
    for (uint32_t i = 1; i < argc; i++) {
        entry *e = ks_find_at(k, args[i], call->now_ms);
        if (e != NULL) {
            record_access(k, e);
            found++;
        }
    }
    return ks_reply_integer(out, found);
}

static int type(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    entry *e = ks_find_at(k, args[1], call->now_ms);
    const char *name = e != NULL ? ks_type_name(e->type) : "none";
    fc_resp_put_simple(out, name, strlen(name));
    return 0;
}

/* --- RENAME, MOVE, COPY ------------------------------------------------------------------------------------------- */

static const char SAME_OBJECT[] = "ERR source and destination objects are the same";

/* Wakes the clients that are blocked on a new key, if it has a type that they can wait for. */
static void signal_if_awaited(fc_keyspace *k, const entry *e)
{
    if (e->type == KV_LIST || e->type == KV_ZSET || e->type == KV_STREAM)
        ks_signal_ready(k, entry_key(e));
}

/* Implements RENAME, or RENAMENX if `only_new` is set. Renaming a key to itself changes nothing. */
static int rename_by(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                     bool only_new)
{
    entry *e = ks_find(k, args[1], call);
    if (e == NULL)
        return ks_reply_error(out, "ERR no such key");
    entry *target = ks_find(k, args[2], call);
    if (only_new)
        fc_resp_put_integer(out, target == NULL);
    else
        ks_reply_ok(out);
    if (target == e || (only_new && target != NULL))
        return 0;
    if (target != NULL)
        ks_remove_entry(k, target);
    e = ks_rename_entry(k, e, call->db, args[2], call);
    signal_if_awaited(k, e);
    ks_notify(k, FC_NOTIFY_GENERIC, "rename_from", args[1]);
    ks_notify(k, FC_NOTIFY_GENERIC, "rename_to", args[2]);
    return 0;
}

static KS_VARIANT(rename_, rename_by, false);
static KS_VARIANT(renamenx, rename_by, true);

/* Implements `MOVE key db`. Lookups and events apply to the selected database, so it switches between the two. */
static int move(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    uint8_t db;
    if (!ks_read_database(args[2], &db, out))
        return 0;
    if (db == call->db)
        return ks_reply_error(out, SAME_OBJECT);
    entry *e = ks_find(k, args[1], call);
    ks_select(k, db);
    bool can_move = e != NULL && ks_find(k, args[1], call) == NULL;
    if (can_move) {
        ks_select(k, call->db);
        e = ks_rename_entry(k, e, db, args[1], call);
        signal_if_awaited(k, e);
        ks_select(k, call->db);
        ks_notify(k, FC_NOTIFY_GENERIC, "move_from", args[1]);
        ks_select(k, db);
        ks_notify(k, FC_NOTIFY_GENERIC, "move_to", args[1]);
    }
    return ks_reply_integer(out, can_move);
}

static int copy(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    bool replace = false;
    uint8_t db = call->db;
    for (uint32_t i = 3; i < argc; i++) {
        if (fc_arg_is(args[i], "replace")) {
            replace = true;
        } else if (i + 1 < argc && fc_arg_is(args[i], "db")) {
            i++;
            if (!ks_read_database(args[i], &db, out))
                return 0;
        } else {
            return ks_reply_syntax(out);
        }
    }
    if (db == call->db && fc_slice_equal(args[1], args[2]))
        return ks_reply_error(out, SAME_OBJECT);
    entry *e = ks_find_source(k, args[1], call);
    use_database(k, db); /* The target is looked up and created in the destination database. */
    entry *target = e != NULL ? ks_find(k, args[2], call) : NULL;
    bool can_copy = e != NULL && (target == NULL || replace);
    if (!can_copy)
        return ks_reply_integer(out, 0);
    if (!ks_reserve_memory(k, entry_bytes(e), call, out))
        return 0;
    if (target != NULL)
        ks_remove_entry(k, target);
    entry *duplicate = ks_copy_entry(k, e, args[2], call);
    signal_if_awaited(k, duplicate);
    ks_notify(k, FC_NOTIFY_GENERIC, "copy_to", args[2]);
    return ks_reply_integer(out, 1);
}

/* --- OBJECT, MEMORY ----------------------------------------------------------------------------------------------- */

/* Replies that the subcommand has the wrong number of arguments. `known` is its name, or NULL to reply that the
 * subcommand is unknown. */
static void reply_no_subcommand(fc_resp_out *out, const char *command, fc_slice name, const char *known)
{
    char text[256];
    if (known != NULL) {
        snprintf(text, sizeof text, "ERR wrong number of arguments for '%s|%s' command", command, known);
    } else {
        int shown = (int)(name.n < 128 ? name.n : 128);
        const char *upper = strcmp(command, "object") == 0 ? "OBJECT" : "MEMORY";
        snprintf(text, sizeof text, "ERR unknown subcommand '%.*s'. Try %s HELP.", shown, name.p, upper);
    }
    ks_reply_error(out, text);
}

#define EMBSTR_BYTES_MAX 44u /* The longest string that Redis embeds in its object. */

/* Reports the encoding that Redis would use for a string, because client test suites and tools check it. */
static const char *encoding_of(const entry *e)
{
    int64_t number;
    if (e->type != KV_STRING)
        return ks_ops_of(e->type)->encoding(e->value);
    fc_slice s = string_of(e);
    if (e->flags & EDITED) /* Redis stores a string as "raw" after a change in place, such as APPEND. */
        return "raw";
    if (ks_read_integer(s, &number))
        return "int";
    return s.n <= EMBSTR_BYTES_MAX ? "embstr" : "raw";
}

/* The end of Redis's errors for OBJECT IDLETIME and OBJECT FREQ. */
#define POLICY_NOTE                                                                                                   \
    " not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time " \
    "to adjust."

static int object(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    enum { ENCODING, REFCOUNT, IDLETIME, FREQ };
    static const char *const NAMES[] = {"encoding", "refcount", "idletime", "freq"};
    const char *name = NULL;
    k->count_lookups = false; /* Inspecting a key is not a hit or a miss. */
    for (size_t i = 0; i < FC_ARRAY_LEN(NAMES); i++)
        if (fc_arg_is(args[1], NAMES[i]))
            name = NAMES[i];
    if (name == NULL || argc != 3) {
        reply_no_subcommand(out, "object", args[1], name);
        return 0;
    }
    entry *e = ks_find_at(k, args[2], call->now_ms);
    if (e == NULL) {
        fc_resp_put_null(out);
        return 0;
    }
    ks_expand(k, e);
    if (name == NAMES[ENCODING])
        fc_resp_put_blob(out, encoding_of(e), strlen(encoding_of(e)));
    else if (name == NAMES[REFCOUNT])
        fc_resp_put_integer(out, 1); /* Keys never share a value. */
    else if (name == NAMES[IDLETIME] && counts_accesses(k))
        ks_reply_error(out, "ERR An LFU maxmemory policy is selected, idle time" POLICY_NOTE);
    else if (name == NAMES[IDLETIME])
        fc_resp_put_integer(out, ks_idle_ticks(k, e) / ACCESS_TICKS_PER_S);
    else if (!counts_accesses(k))
        ks_reply_error(out, "ERR An LFU maxmemory policy is not selected, access frequency" POLICY_NOTE);
    else
        fc_resp_put_integer(out, ks_frequency(k, e));
    return 0;
}

/* Implements `MEMORY USAGE key [SAMPLES count]`. SAMPLES is only validated, because nothing is sampled. The key is
 * compacted first, as it would be when idle. */
static int memory(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t samples;
    bool usage = fc_arg_is(args[1], "usage");
    k->count_lookups = false; /* Inspecting a key is not a hit or a miss. */
    if (!usage || argc < 3) {
        reply_no_subcommand(out, "memory", args[1], usage ? "usage" : NULL);
        return 0;
    }
    if (argc > 3 && (argc != 5 || !fc_arg_is(args[3], "samples")))
        return ks_reply_syntax(out);
    if (argc == 5 && !ks_read_integer_or_reply(args[4], &samples, out))
        return 0;
    if (argc == 5 && samples < 0)
        return ks_reply_syntax(out);
    entry *e = ks_find_at(k, args[2], call->now_ms);
    if (e == NULL)
        fc_resp_put_null(out);
    else
        fc_resp_put_integer(out, (int64_t)entry_footprint(ks_compact(k, e)));
    return 0;
}

const fc_command ks_key_commands[] = {
    KS_COMMAND("copy", -3, copy, "6.2.0", "source destination [DB destination-db] [REPLACE]",
               "Copy a value to another key", GROWS | AMPLIFIES | FC_COMMAND_CROSS_DB, GROUP_GENERIC,
               .keys = {KEY(1, READS), KEY(2, OVERWRITES)}),
    KS_COMMAND("del", -2, del, "1.0.0", "key...", "Delete keys", WRITE, GROUP_GENERIC,
               .keys = {KEYS(1, -1, 1, KEY_RM | KEY_DELETE)}, .tips = REQUEST("multi_shard") RESPONSE("agg_sum")),
    KS_COMMAND("exists", -2, exists, "1.0.0", "key...", "Count the given keys that exist", READONLY | FAST,
               GROUP_GENERIC, .keys = {KEYS(1, -1, 1, INSPECTS)}, .tips = REQUEST("multi_shard") RESPONSE("agg_sum")),
    KS_COMMAND("memory", -3, memory, "4.0.0", "USAGE key [SAMPLES count]", "Estimate a key's memory usage in bytes",
               READONLY, .group = "server", .keys = {KEY(2, INSPECTS)}),
    KS_COMMAND("move", 3, move, "1.0.0", "key db", "Move a key to another database", WRITE | FAST | FC_COMMAND_CROSS_DB,
               GROUP_GENERIC, .keys = {KEY(1, UPDATES | KEY_ACCESS)}),
    KS_COMMAND("object", -3, object, "2.2.3", NULL, "Inspect the internal encoding of a value", READONLY,
               .group = "generic", .keys = {KEY(2, INSPECTS)}),
    KS_COMMAND("rename", 3, rename_, "1.0.0", "key newkey", "Rename a key, overwriting the destination", WRITE,
               GROUP_GENERIC, .keys = {KEY(1, POPS), KEY(2, OVERWRITES)}),
    KS_COMMAND("renamenx", 3, renamenx, "1.0.0", "key newkey", "Rename a key if the destination does not exist",
               WRITE | FAST, GROUP_GENERIC, .keys = {KEY(1, POPS), KEY(2, KEY_OW | KEY_INSERT)}),
    KS_COMMAND("touch", -2, touch, "3.2.1", "key...", "Mark keys as used, and count those that exist", READONLY | FAST,
               GROUP_GENERIC, .keys = {KEYS(1, -1, 1, INSPECTS)}, .tips = REQUEST("multi_shard") RESPONSE("agg_sum")),
    KS_COMMAND("type", 2, type, "1.0.0", "key", "Get the type of a key's value", READONLY | FAST, GROUP_GENERIC,
               .keys = {KEY(1, INSPECTS)}),
    KS_COMMAND("unlink", -2, del, "4.0.0", "key...", "Delete keys (same as DEL; both free memory lazily)", WRITE | FAST,
               GROUP_GENERIC, .keys = {KEYS(1, -1, 1, KEY_RM | KEY_DELETE)},
               .tips = REQUEST("multi_shard") RESPONSE("agg_sum")),
    {0},
};

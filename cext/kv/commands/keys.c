/* Commands on keys of any type, and on all of them. */
#include <stdio.h>

#include "kv/keyspace/entry.h"

static int del(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t n = 0;
    for (uint32_t i = 1; i < argc; i++) {
        entry *e = find(k, args[i], call);
        if (e != NULL) {
            drop(k, e, call);
            n++;
        }
    }
    fc_resp_put_integer(out, n);
    return 0;
}

static int exists(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t n = 0;
    for (uint32_t i = 1; i < argc; i++)
        n += find(k, args[i], call) != NULL;
    fc_resp_put_integer(out, n);
    return 0;
}

static int type(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    entry *e = find(k, args[1], call);
    const char *name = e != NULL ? type_name(e->type) : "none";
    fc_resp_put_simple(out, name, strlen(name));
    return 0;
}

/* --- RENAME, COPY ------------------------------------------------------------------------------------------------- */

static int rename_by(fc_keyspace *k, const fc_slice *args, const fc_call *call, fc_resp_out *out, bool only_new)
{
    entry *e = find(k, args[1], call);
    if (e == NULL) {
        say_error(out, "ERR no such key");
        return 0;
    }
    entry *there = find(k, args[2], call);
    if (only_new)
        fc_resp_put_integer(out, there == NULL);
    else
        say_ok(out);
    if (there == e || (only_new && there != NULL))
        return 0;
    if (there != NULL)
        drop(k, there, call);
    e = rename_entry(k, e, args[2], call);
    if (e->type == KV_LIST || e->type == KV_ZSET || e->type == KV_STREAM)
        note_ready(k, entry_key(e));
    return 0;
}

static int rename_(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    return rename_by(k, args, call, out, false);
}

static int renamenx(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    return rename_by(k, args, call, out, true);
}

static int copy(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    bool replace = false;
    for (uint32_t i = 3; i < argc; i++) {
        int64_t db;
        if (is_word(args[i], "replace")) {
            replace = true;
        } else if (i + 1 < argc && is_word(args[i], "db")) {
            if (!read_integer(args[++i], &db)) {
                say_not_integer(out);
                return 0;
            }
            if (db != 0) {
                say_error(out, db == (int32_t)db
                                   ? "ERR DB index is out of range"
                                   : "ERR value is out of range, value must between -2147483648 and 2147483647");
                return 0;
            }
        } else {
            say_syntax(out);
            return 0;
        }
    }
    if (args[1].n == args[2].n && memcmp(args[1].p, args[2].p, args[1].n) == 0) {
        say_error(out, "ERR source and destination objects are the same");
        return 0;
    }
    entry *e = find(k, args[1], call), *there = e != NULL ? find(k, args[2], call) : NULL;
    bool copies = e != NULL && (there == NULL || replace);
    if (copies && !reserve_memory(k, entry_bytes(e), call, out))
        return 0;
    if (copies) {
        if (there != NULL)
            drop(k, there, call);
        e = copy_entry(k, e, args[2], call);
        if (e->type == KV_LIST || e->type == KV_ZSET || e->type == KV_STREAM)
            note_ready(k, entry_key(e));
    }
    fc_resp_put_integer(out, copies);
    return 0;
}

/* --- OBJECT, MEMORY ----------------------------------------------------------------------------------------------- */

/* A subcommand that there is not, or with too few or too many arguments. */
static void say_no_subcommand(fc_resp_out *out, const char *command, fc_slice name, const char *known)
{
    char text[256];
    if (known != NULL)
        snprintf(text, sizeof text, "ERR wrong number of arguments for '%s|%s' command", command, known);
    else
        snprintf(text, sizeof text, "ERR unknown subcommand '%.*s'. Try %s HELP.", (int)(name.n < 128 ? name.n : 128),
                 name.p, strcmp(command, "object") == 0 ? "OBJECT" : "MEMORY");
    say_error(out, text);
}

/* As Redis would have it, since tests and operators look: our own strings are all of one kind. */
static const char *encoding_of(const entry *e)
{
    int64_t number;
    if (e->type != KV_STRING)
        return ops_of(e->type)->encoding(e->value);
    fc_slice s = string_of(e);
    if (e->flags & EDITED)
        return "raw";
    return read_integer(s, &number) ? "int" : s.n <= 44 ? "embstr" : "raw";
}

static int object(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    static const char *const NAMES[] = {"encoding", "refcount", "idletime", "freq"};
    const char *name = NULL;
    for (size_t i = 0; i < FC_ARRAY_LEN(NAMES); i++)
        if (is_word(args[1], NAMES[i]))
            name = NAMES[i];
    if (name == NULL || argc != 3) {
        say_no_subcommand(out, "object", args[1], name);
        return 0;
    }
    entry *e = find(k, args[2], call);
    if (e == NULL)
        say_null(out);
    else if (name == NAMES[0])
        fc_resp_put_blob(out, encoding_of(e), strlen(encoding_of(e)));
    else if (name == NAMES[1])
        fc_resp_put_integer(out, 1);
    else
        say_error(out, "ERR nothing is evicted here, so how often and how lately a key is used is not tracked");
    return 0;
}

static int memory(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t samples;
    bool usage = is_word(args[1], "usage");
    if (!usage || argc < 3) {
        say_no_subcommand(out, "memory", args[1], usage ? "usage" : NULL);
        return 0;
    }
    if (argc > 3 && (argc != 5 || !is_word(args[3], "samples"))) {
        say_syntax(out);
        return 0;
    }
    if (argc == 5 && !read_integer(args[4], &samples)) {
        say_not_integer(out);
        return 0;
    }
    if (argc == 5 && samples < 0) {
        say_syntax(out);
        return 0;
    }
    entry *e = find(k, args[2], call);
    if (e == NULL)
        say_null(out);
    else
        fc_resp_put_integer(out, (int64_t)entry_bytes(e));
    return 0;
}

/* --- the whole keyspace ------------------------------------------------------------------------------------------- */

static int dbsize(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)args, (void)argc, (void)call;
    fc_resp_put_integer(out, (int64_t)k->t.keys);
    return 0;
}

/* ASYNC and SYNC are the same: the keys are gone at once, their memory bit by bit. */
static int flush(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)call;
    if (argc > 2 || (argc == 2 && !is_word(args[1], "async") && !is_word(args[1], "sync"))) {
        say_syntax(out);
        return 0;
    }
    flush_all(k);
    say_ok(out);
    return 0;
}

#define READS .flags = FC_COMMAND_READS, .group = "generic"
#define WRITES .flags = FC_COMMAND_WRITES, .group = "generic"
#define TWO_KEYS .first_key = 1, .last_key = 2, .key_step = 1

const fc_command key_commands[] = {
    {.name = "copy",
     .arity = -3,
     .flags = FC_COMMAND_WRITES | FC_COMMAND_GROWS | FC_COMMAND_COSTLY,
     .group = "generic",
     TWO_KEYS,
     .run = copy,
     .since = "6.2.0",
     .syntax = "source destination [DB destination-db] [REPLACE]",
     .summary = "Another key with the same value"},
    {.name = "dbsize",
     .arity = 1,
     .flags = FC_COMMAND_READS | FC_COMMAND_ALL,
     .group = "server",
     .run = dbsize,
     .since = "1.0.0",
     .summary = "How many keys there are"},
    {.name = "del",
     .arity = -2,
     WRITES,
     ALL_KEYS,
     .run = del,
     .since = "1.0.0",
     .syntax = "key...",
     .summary = "Delete keys"},
    {.name = "exists",
     .arity = -2,
     READS,
     ALL_KEYS,
     .run = exists,
     .since = "1.0.0",
     .syntax = "key...",
     .summary = "How many of the keys exist"},
    {.name = "flushall",
     .arity = -1,
     .flags = FC_COMMAND_WRITES | FC_COMMAND_ALL,
     .group = "server",
     .run = flush,
     .since = "1.0.0",
     .syntax = "[ASYNC|SYNC]",
     .summary = "Delete all keys"},
    {.name = "flushdb",
     .arity = -1,
     .flags = FC_COMMAND_WRITES | FC_COMMAND_ALL,
     .group = "server",
     .run = flush,
     .since = "1.0.0",
     .syntax = "[ASYNC|SYNC]",
     .summary = "Delete all keys"},
    {.name = "memory",
     .arity = -3,
     .flags = FC_COMMAND_READS,
     .group = "server",
     .first_key = 2,
     .last_key = 2,
     .key_step = 1,
     .run = memory,
     .since = "4.0.0",
     .syntax = "USAGE key [SAMPLES count]",
     .summary = "How much memory a key takes"},
    {.name = "object",
     .arity = -3,
     READS,
     .first_key = 2,
     .last_key = 2,
     .key_step = 1,
     .run = object,
     .since = "2.2.3",
     .summary = "How a value is kept"},
    {.name = "rename",
     .arity = 3,
     WRITES,
     TWO_KEYS,
     .run = rename_,
     .since = "1.0.0",
     .syntax = "key newkey",
     .summary = "Give a key another name, in place of what had it"},
    {.name = "renamenx",
     .arity = 3,
     WRITES,
     TWO_KEYS,
     .run = renamenx,
     .since = "1.0.0",
     .syntax = "key newkey",
     .summary = "Give a key another name that is free"},
    {.name = "touch",
     .arity = -2,
     READS,
     ALL_KEYS,
     .run = exists,
     .since = "3.2.1",
     .syntax = "key...",
     .summary = "How many of the keys exist"},
    {.name = "type",
     .arity = 2,
     READS,
     ONE_KEY,
     .run = type,
     .since = "1.0.0",
     .syntax = "key",
     .summary = "The type of a key's value"},
    {.name = "unlink",
     .arity = -2,
     WRITES,
     ALL_KEYS,
     .run = del,
     .since = "4.0.0",
     .syntax = "key...",
     .summary = "Delete keys (as DEL does, which waits for no memory either)"},
    {0},
};

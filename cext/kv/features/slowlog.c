#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/commands/rows.h"
#include "kv/core/clock.h"
#include "kv/core/reply.h"
#include "kv/core/subcommands.h"
#include "slowlog.h"

#define ARGS_MAX 32u /* As in Redis, an entry is truncated to 32 arguments of 128 bytes each. */
#define ARG_BYTES_MAX 128u
#define SUFFIX_BYTES 40u /* Room for the note that says how much of an argument was left out. */

typedef struct slowlog_entry {
    uint64_t id, at_s, took_us;
    fc_grow args; /* The slow command's arguments, encoded by kvs_args_pack. */
    uint32_t count;
    fc_addr peer;
    char name[64];
} slowlog_entry;
typedef struct slowlog_state {
    slowlog_entry *entries; /* A ring of settings.slowlog_max_len entries, or NULL before the first one. */
    uint32_t next;          /* The position that the next entry overwrites. */
    uint32_t count;
    uint64_t id; /* The number of entries that were ever added. */
} slowlog_state;

extern feature kvs_slowlog_feature;

static slowlog_state *slowlog_of(const server *s) { return server_state(s, &kvs_slowlog_feature); }

static fc_slice truncate_arg(fc_slice arg, char buffer[ARG_BYTES_MAX + SUFFIX_BYTES])
{
    if (arg.n <= ARG_BYTES_MAX)
        return arg;
    memcpy(buffer, arg.p, ARG_BYTES_MAX);
    int suffix = snprintf(buffer + ARG_BYTES_MAX, SUFFIX_BYTES, "... (%zu more bytes)", arg.n - ARG_BYTES_MAX);
    return (fc_slice){buffer, ARG_BYTES_MAX + (size_t)suffix};
}

/* Adds a command to the ring of slow commands if it reaches the threshold. Long arguments are truncated, and secrets
 * are redacted. */
static void add_entry(client *c, const fc_command *command, const fc_slice *args, uint32_t argc, uint64_t took_us)
{
    server *s = c->s;
    uint32_t max_len = s->settings.slowlog_max_len;
    if (!max_len || took_us < s->settings.slowlog_threshold_us)
        return;
    slowlog_state *log = slowlog_of(s);
    if (!log->entries)
        log->entries = calloc(max_len, sizeof *log->entries);
    if (!log->entries)
        return;
    char buffers[ARGS_MAX][ARG_BYTES_MAX + SUFFIX_BYTES];
    fc_slice stored[ARGS_MAX];
    uint32_t count = argc < ARGS_MAX ? argc : ARGS_MAX;
    for (uint32_t i = 0; i < count; i++)
        stored[i] = kvs_is_secret(args, i) ? REDACTED : truncate_arg(args[i], buffers[i]);
    /* The last stored argument is replaced with a note on how many are left out. */
    if (argc > ARGS_MAX) {
        int n = snprintf(buffers[count - 1], sizeof buffers[0], "... (%u more arguments)", argc - ARGS_MAX + 1);
        stored[count - 1] = (fc_slice){buffers[count - 1], (size_t)n};
    }
    slowlog_entry *e = &log->entries[log->next];
    free(e->args.p);
    *e = (slowlog_entry){
        .id = log->id, .at_s = kvs_clock_ms(s) / 1000, .took_us = took_us, .peer = c->peer, .count = count};
    log->id++;
    fc_grow_init(&e->args, UINT32_MAX);
    kvs_args_pack(&e->args, /*db=*/0, stored, count);
    if (c->info.name)
        strncpy(e->name, c->info.name, sizeof e->name - 1);
    log->next = (log->next + 1) % max_len;
    if (log->count < max_len)
        log->count++;
}

static void clear(server *s)
{
    slowlog_state *log = slowlog_of(s);
    for (uint32_t i = 0; log->entries && i < s->settings.slowlog_max_len; i++)
        free(log->entries[i].args.p);
    free(log->entries);
    log->entries = NULL;
    log->count = 0;
    log->next = 0;
}

/* Returns the entry that has `age` newer ones. */
static slowlog_entry *entry_at(const server *s, uint32_t age)
{
    const slowlog_state *log = slowlog_of(s);
    uint32_t max_len = s->settings.slowlog_max_len;
    return &log->entries[(log->next + max_len - 1 - age) % max_len];
}

/* Moves the newest entries to a ring of `max_len` entries, oldest first. If that cannot be allocated, the log becomes
 * empty. */
void kvs_slowlog_resize(server *s, uint32_t max_len)
{
    slowlog_state *log = slowlog_of(s);
    slowlog_entry *resized = max_len ? calloc(max_len, sizeof *resized) : NULL;
    uint32_t kept = 0;
    if (resized)
        kept = log->count < max_len ? log->count : max_len;
    for (uint32_t age = 0; age < kept; age++) {
        resized[kept - 1 - age] = *entry_at(s, age);
        entry_at(s, age)->args.p = NULL; /* The copy now owns the arguments. */
    }
    clear(s);
    s->settings.slowlog_max_len = max_len;
    log->entries = resized;
    log->count = kept;
    log->next = kept < max_len ? kept : 0;
}

static void put_entry(fc_resp_out *out, const slowlog_entry *e)
{
    char address[FC_ADDR_TEXT_MAX + 8], ip[FC_ADDR_TEXT_MAX];
    fc_addr_text(&e->peer, ip);
    snprintf(address, sizeof address, "%s:%u", ip, e->peer.port);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 6);
    fc_resp_put_integer(out, (int64_t)e->id);
    fc_resp_put_integer(out, (int64_t)e->at_s);
    fc_resp_put_integer(out, (int64_t)e->took_us);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, e->count);
    /* The packed arguments are a count, and then each argument after its length. */
    const char *p = e->args.p;
    const char *end = p + e->args.len;
    uint32_t count = 0;
    p = fc_get_varint32(p, end, &count);
    for (uint32_t i = 0; i < count; i++) {
        uint32_t length = 0;
        p = fc_get_varint32(p, end, &length);
        fc_resp_put_blob(out, p, length);
        p += length;
    }
    kvs_reply_text(out, address);
    kvs_reply_text(out, e->name);
}

static void slowlog(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    int64_t limit = 10; /* The default of SLOWLOG GET. -1 asks for all entries. */
    if (arg_is(args[1], "len")) {
        fc_resp_put_integer(&s->out, slowlog_of(s)->count);
    } else if (arg_is(args[1], "reset")) {
        clear(s);
        PUT_OK(&s->out);
    } else if (arg_is(args[1], "get") && argc <= 3) {
        if (argc == 3 && (!arg_number(args[2], &limit) || limit < -1)) {
            PUT_ERROR(&s->out, "ERR count should be greater than or equal to -1");
            return;
        }
        uint32_t wanted = slowlog_of(s)->count;
        if (limit >= 0 && limit < wanted)
            wanted = (uint32_t)limit;
        fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, wanted);
        for (uint32_t age = 0; age < wanted; age++)
            put_entry(&s->out, entry_at(s, age));
    } else {
        kvs_reply_subcommand_error(c, args);
    }
}

static const fc_command slowlog_subcommands[] = {
    {SUBCOMMAND("slowlog|get", -2, "[count]", ADMIN | ANY_STATE, 0), .tips = REQUEST("all_nodes") VARIES},
    {SUBCOMMAND("slowlog|help", 2, "", ANY_STATE, 0)},
    {SUBCOMMAND("slowlog|len", 2, "", ADMIN | ANY_STATE, 0), .tips = REQUEST("all_nodes") RESPONSE("agg_sum") VARIES},
    {SUBCOMMAND("slowlog|reset", 2, "", ADMIN | ANY_STATE, 0), .tips = REQUEST("all_nodes") RESPONSE("all_succeeded")},
    {0},
};

static const server_command commands[] = {
    {COMMAND("slowlog", -2, "server", "2.2.12", "Reads or resets the log of slow commands.", 0, 0),
     .flags = CMD_BATCHABLE, .run = slowlog, .c.subcommands = slowlog_subcommands},
    {.c = {0}},
};

static uint64_t threshold_us(const server *s) { return s->settings.slowlog_threshold_us; }

static void add_stats(server *s, fc_kv_stats *stats) { stats->slow = slowlog_of(s)->id; }

feature kvs_slowlog_feature = {
    .commands = commands,
    .server_bytes = sizeof(slowlog_state),
    .slow_threshold_us = threshold_us,
    .slow_command = add_entry,
    .add_stats = add_stats,
    .free = clear,
};

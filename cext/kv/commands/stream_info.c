/* Commands that inspect streams and their consumer groups: XPENDING and XINFO. */
#include <inttypes.h>
#include <stdio.h>

#include "kv/keyspace/entry.h"
#include "stream.h"

static int64_t elapsed_ms(uint64_t now_ms, uint64_t since_ms)
{
    return now_ms > since_ms ? (int64_t)(now_ms - since_ms) : 0;
}

/* --- XPENDING ----------------------------------------------------------------------------------------------------- */

/* Writes the short reply of XPENDING: the count, the lowest and the highest pending ID, and each consumer's count. */
static void reply_pending_summary(const stream *s, const stream_group *g, fc_resp_out *out)
{
    fc_slice name;
    stream_consumer c;
    stream_pending first;
    stream_iter it = stream_pending_from(s, g, /*consumer=*/0, STREAM_ID_MIN);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 4);
    fc_resp_put_integer(out, (int64_t)g->pending);
    if (!stream_next_pending(&it, &first)) {
        fc_resp_put_null(out);
        fc_resp_put_null(out);
        fc_resp_put_null_array(out);
        return;
    }
    stream_reply_id(first.id, out);
    stream_reply_id(stream_pending_last(s, g), out);
    fc_resp_out owners = reply_buffer_for(out);
    uint64_t count = 0;
    for (it = stream_consumers(s, g); stream_next_consumer(&it, &name, &c);) {
        char text[24];
        if (c.pending == 0)
            continue;
        fc_resp_put_aggregate(&owners, FC_RESP_ARRAY, 2);
        ks_reply_text(&owners, name);
        /* As in Redis, the count is sent as a string. */
        int length = snprintf(text, sizeof text, "%" PRIu64, c.pending);
        fc_resp_put_blob(&owners, text, (size_t)length);
        count++;
    }
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, count);
    ks_reply_buffered(out, &owners);
}

typedef struct pending_query {
    int64_t min_idle_ms, limit;
    stream_id from, to;
    const fc_slice *consumer; /* NULL for all consumers. */
} pending_query;

/* Parses `[IDLE min-idle-time] start end count [consumer]`, starting at args[3]. */
static bool read_pending_query(const fc_slice *args, uint32_t argc, pending_query *query, fc_resp_out *out)
{
    if (argc < 6 || argc > 9)
        return ks_reply_syntax(out);
    bool has_idle = fc_arg_is(args[3], "idle");
    uint32_t at = has_idle ? 5 : 3;
    if (has_idle && !ks_read_integer_or_reply(args[4], &query->min_idle_ms, out))
        return false;
    if (argc < at + 3)
        return ks_reply_syntax(out);
    query->consumer = at + 3 < argc ? &args[at + 3] : NULL;
    if (!ks_read_integer_or_reply(args[at + 2], &query->limit, out))
        return false;
    if (!ks_read_stream_bound(args[at], /*upper=*/false, &query->from, out))
        return false;
    return ks_read_stream_bound(args[at + 1], /*upper=*/true, &query->to, out);
}

/* Writes the extended reply of XPENDING: a row of ID, consumer, idle time and delivery count for each matching
 * entry. */
static void reply_pending_range(const stream *s, const stream_group *g, const pending_query *query, uint64_t now_ms,
                                fc_resp_out *out)
{
    stream_consumer c = {0}; /* The number 0 selects the entries of all consumers. */
    stream_pending p;
    int64_t count = 0;
    if (query->consumer && !stream_consumer_find(s, g, *query->consumer, &c)) {
        ks_reply_empty_array(out);
        return;
    }
    fc_resp_out rows = reply_buffer_for(out);
    stream_iter it = stream_pending_from(s, g, c.number, query->from);
    while (count < query->limit && stream_next_pending(&it, &p)) {
        if (stream_compare(p.id, query->to) > 0)
            break;
        if (elapsed_ms(now_ms, p.delivered_ms) < query->min_idle_ms)
            continue;
        fc_resp_put_aggregate(&rows, FC_RESP_ARRAY, 4);
        stream_reply_id(p.id, &rows);
        ks_reply_text(&rows, stream_consumer_name(s, g, p.consumer));
        fc_resp_put_integer(&rows, elapsed_ms(now_ms, p.delivered_ms));
        fc_resp_put_integer(&rows, (int64_t)p.deliveries);
        count++;
    }
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, (uint64_t)count);
    ks_reply_buffered(out, &rows);
}

int ks_cmd_xpending(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    pending_query query = {0};
    stream_group g;
    if (argc > 3 && !read_pending_query(args, argc, &query, out))
        return 0;
    const entry *e = ks_find_stream_group(k, args, call, &g, out);
    if (e == NULL)
        return 0;
    if (argc > 3)
        reply_pending_range(entry_value(e), &g, &query, clock_of(k, call), out);
    else
        reply_pending_summary(entry_value(e), &g, out);
    return 0;
}

/* --- XINFO -------------------------------------------------------------------------------------------------------- */

/* Writes the name of a map's field, and returns `out` for its value. */
static fc_resp_out *field(fc_resp_out *out, const char *name)
{
    fc_resp_put_blob(out, name, strlen(name));
    return out;
}

static void put_count(fc_resp_out *out, const char *name, uint64_t count)
{
    fc_resp_put_integer(field(out, name), (int64_t)count);
}

static void put_if_known(fc_resp_out *out, bool is_known, int64_t value)
{
    if (is_known)
        fc_resp_put_integer(out, value);
    else
        fc_resp_put_null(out);
}

/* Writes the three fields that describe how far a group has read. */
static void put_progress(const stream *s, const stream_group *g, fc_resp_out *out)
{
    int64_t lag;
    bool has_lag = stream_group_lag(s, g, &lag);
    stream_reply_id(g->last_id, field(out, "last-delivered-id"));
    put_if_known(field(out, "entries-read"), g->entries_read != STREAM_READ_UNKNOWN, g->entries_read);
    put_if_known(field(out, "lag"), has_lag, lag);
}

static int info_groups(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    fc_slice name;
    stream_group g;
    const entry *e = ks_find_typed(k, args[2], KV_STREAM, call, out, ks_reply_no_such_key);
    if (e == NULL)
        return 0;
    const stream *s = entry_value(e);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, stream_count_names(stream_groups(s)));
    for (stream_iter it = stream_groups(s); stream_next_group(&it, &name, &g);) {
        fc_resp_put_aggregate(out, FC_RESP_MAP, 6);
        ks_reply_text(field(out, "name"), name);
        put_count(out, "consumers", stream_count_names(stream_consumers(s, &g)));
        put_count(out, "pending", g.pending);
        put_progress(s, &g, out);
    }
    return 0;
}

static int info_consumers(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    fc_slice name;
    stream_group g;
    stream_consumer c;
    const entry *e = ks_find_typed(k, args[2], KV_STREAM, call, out, ks_reply_no_such_key);
    if (e == NULL)
        return 0;
    if (!stream_group_find(entry_value(e), args[3], &g))
        return ks_reply_no_group(out, args[2], args[3]);
    stream_iter it = stream_consumers(entry_value(e), &g);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, stream_count_names(it));
    while (stream_next_consumer(&it, &name, &c)) {
        fc_resp_put_aggregate(out, FC_RESP_MAP, 4);
        ks_reply_text(field(out, "name"), name);
        put_count(out, "pending", c.pending);
        fc_resp_put_integer(field(out, "idle"), elapsed_ms(clock_of(k, call), c.seen_ms));
        /* A read that finds nothing is not logged, so a consumer is seen only when it is active. */
        fc_resp_put_integer(field(out, "inactive"), elapsed_ms(clock_of(k, call), c.seen_ms));
    }
    return 0;
}

/* Writes the size and up to `limit` entries of the pending list of consumer `c`, or of the group if `c` is NULL. */
static void put_pending(const stream *s, const stream_group *g, const stream_consumer *c, uint64_t limit,
                        fc_resp_out *out)
{
    stream_pending p;
    uint64_t size = c ? c->pending : g->pending;
    uint64_t left = size < limit ? size : limit;
    put_count(out, "pel-count", size);
    fc_resp_put_aggregate(field(out, "pending"), FC_RESP_ARRAY, left);
    stream_iter it = stream_pending_from(s, g, c ? c->number : 0, STREAM_ID_MIN);
    for (; left > 0 && stream_next_pending(&it, &p); left--) {
        /* Only the group's list names the owner of each entry. */
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, c ? 3 : 4);
        stream_reply_id(p.id, out);
        if (c == NULL)
            ks_reply_text(out, stream_consumer_name(s, g, p.consumer));
        fc_resp_put_integer(out, (int64_t)p.delivered_ms);
        fc_resp_put_integer(out, (int64_t)p.deliveries);
    }
}

/* Writes a group with its consumers for XINFO STREAM FULL. `limit` bounds each list of pending entries. */
static void put_full_group(const stream *s, const stream_group *g, fc_slice name, uint64_t limit, fc_resp_out *out)
{
    stream_consumer c;
    stream_iter it = stream_consumers(s, g);
    fc_resp_put_aggregate(out, FC_RESP_MAP, 7);
    ks_reply_text(field(out, "name"), name);
    put_progress(s, g, out);
    put_pending(s, g, NULL, limit, out);
    fc_resp_put_aggregate(field(out, "consumers"), FC_RESP_ARRAY, stream_count_names(it));
    while (stream_next_consumer(&it, &name, &c)) {
        fc_resp_put_aggregate(out, FC_RESP_MAP, 5);
        ks_reply_text(field(out, "name"), name);
        put_count(out, "seen-time", c.seen_ms);
        /* A consumer stores only one time, so it is reported for both fields. */
        put_count(out, "active-time", c.seen_ms);
        put_pending(s, g, &c, limit, out);
    }
}

static void put_entry(const stream *s, stream_id id, fc_resp_out *out)
{
    list_pos at;
    if (stream_find(s, id, &at))
        stream_reply(s, at, out);
    else
        fc_resp_put_null(out);
}

#define FULL_DEFAULT_COUNT 10u

/* Implements `XINFO STREAM key [FULL [COUNT count]]`. COUNT 0 means no limit. */
static int info_stream(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    fc_slice name;
    stream_group g;
    int64_t count = -1; /* A negative count selects the default. */
    bool full = argc > 3;
    const entry *e = ks_find_typed(k, args[2], KV_STREAM, call, out, ks_reply_no_such_key);
    if (e == NULL)
        return 0;
    bool has_count = argc == 6 && fc_arg_is(args[4], "count");
    bool is_valid_full = (argc == 4 || has_count) && fc_arg_is(args[3], "full");
    if (full && !is_valid_full)
        return ks_reply_subcommand_syntax(out, "xinfo", args[1]);
    if (has_count && !ks_read_integer_or_reply(args[5], &count, out))
        return 0;
    const stream *s = entry_value(e);
    uint64_t limit = count < 0 ? FULL_DEFAULT_COUNT : (uint64_t)count;
    if (limit == 0)
        limit = UINT64_MAX;
    uint64_t groups = stream_count_names(stream_groups(s));
    fc_resp_put_aggregate(out, FC_RESP_MAP, full ? 9 : 10);
    put_count(out, "length", stream_count(s));
    /* There is no radix tree. The nodes of the list are the closest equivalent. */
    put_count(out, "radix-tree-keys", stream_count(s) ? s->entries->used : 0);
    put_count(out, "radix-tree-nodes", s->entries->used);
    stream_reply_id(stream_last(s), field(out, "last-generated-id"));
    stream_reply_id(s->counters.max_deleted, field(out, "max-deleted-entry-id"));
    put_count(out, "entries-added", s->counters.added);
    stream_reply_id(stream_first(s), field(out, "recorded-first-entry-id"));
    if (!full) {
        put_count(out, "groups", groups);
        put_entry(s, stream_first(s), field(out, "first-entry"));
        put_entry(s, stream_top(s), field(out, "last-entry"));
        return 0;
    }
    ks_reply_stream_range(s, STREAM_ID_MIN, STREAM_ID_MAX, /*back=*/false, limit, field(out, "entries"));
    fc_resp_put_aggregate(field(out, "groups"), FC_RESP_ARRAY, groups);
    for (stream_iter it = stream_groups(s); stream_next_group(&it, &name, &g);)
        put_full_group(s, &g, name, limit, out);
    return 0;
}

static const stream_subcommand XINFO[] = {
    {"consumers", 4, info_consumers}, {"groups", 3, info_groups}, {"stream", -3, info_stream}, {0}};
KS_VARIANT(ks_cmd_xinfo, ks_run_stream_subcommand, "xinfo", XINFO);

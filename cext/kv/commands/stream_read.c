/* XREAD and XREADGROUP. The server enforces their BLOCK timeout. */
#include "kv/keyspace/edit.h"
#include "kv/keyspace/entry.h"
#include "stream.h"

/* --- arguments ---------------------------------------------------------------------------------------------------- */

#define ONLY_XREADGROUP(option) "ERR The " option " option is only supported by XREADGROUP. You called XREAD instead."

/* Parses the options of XREAD or XREADGROUP up to STREAMS. Returns an error message, or NULL. r->first and r->group are
 * the positions of the first key and the group name, or 0 until they are found. */
const char *fc_stream_read_parse(const fc_slice *args, uint32_t argc, fc_stream_read *r)
{
    bool for_group = fc_arg_is(args[0], "xreadgroup");
    *r = (fc_stream_read){.count = UINT64_MAX};
    for (uint32_t i = 1; i < argc && r->first == 0; i++) {
        int64_t number;
        if (fc_arg_is(args[i], "noack")) {
            if (!for_group)
                return ONLY_XREADGROUP("NOACK");
            r->no_ack = true;
        } else if (i + 1 == argc) { /* All other options need a value. */
            break;
        } else if (fc_arg_is(args[i], "streams")) {
            r->first = i + 1;
        } else if (fc_arg_is(args[i], "block")) {
            i++;
            if (!ks_read_integer(args[i], &number))
                return "ERR timeout is not an integer or out of range";
            if (number < 0)
                return "ERR timeout is negative";
            r->blocks = true;
            r->timeout_ms = (uint64_t)number;
        } else if (fc_arg_is(args[i], "count")) {
            i++;
            if (!ks_read_integer(args[i], &number))
                return "ERR value is not an integer or out of range";
            r->count = number > 0 ? (uint64_t)number : UINT64_MAX; /* A count below 1 means no limit. */
        } else if (fc_arg_is(args[i], "group") && i + 2 < argc) {
            if (!for_group)
                return ONLY_XREADGROUP("GROUP");
            r->group = i + 1;
            i += 2;
        } else {
            break;
        }
    }
    if (r->first == 0)
        return "ERR syntax error";
    if ((argc - r->first) % 2 != 0)
        return "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.";
    r->keys = (argc - r->first) / 2;
    if (for_group && r->group == 0)
        return "ERR Missing GROUP option for XREADGROUP";
    return NULL;
}

/* Parses the ID after which a read starts. "$" and ">" (only new entries) and "+" become the maximum ID. */
static bool read_last_seen(const fc_stream_read *r, fc_slice text, stream_id *id, fc_resp_out *out)
{
    *id = STREAM_ID_MAX;
    bool is_special = r->group ? is_symbol(text, '>') : is_symbol(text, '$') || is_symbol(text, '+');
    if (is_special)
        return true;
    if (is_symbol(text, '>'))
        return ks_reply_error(out, "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> "
                                   "<consumer> option.");
    if (is_symbol(text, '$'))
        return ks_reply_error(out, "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the "
                                   "history of this consumer by specifying a proper ID, or use the > ID to get new "
                                   "messages. The $ ID would just return an empty result set.");
    return ks_read_stream_id(text, id, out);
}

/* --- replies ------------------------------------------------------------------------------------------------------ */

static void begin_stream(fc_slice key, fc_resp_out *out)
{
    if (out->protocol < 3)
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
    ks_reply_text(out, key);
}

/* Replies with the `found` streams in `streams`. Returns 1 without a reply if there are none and the client must
 * block. */
static int finish(const fc_stream_read *r, uint32_t found, fc_resp_out *streams, fc_resp_out *out)
{
    if (found)
        fc_resp_put_aggregate(out, out->protocol < 3 ? FC_RESP_ARRAY : FC_RESP_MAP, found);
    else if (!r->blocks)
        fc_resp_put_null_array(out);
    ks_reply_buffered(out, streams);
    return !found && r->blocks;
}

/* --- XREAD -------------------------------------------------------------------------------------------------------- */

/* Turns the last seen ID into the first ID to read. Returns false if the stream has nothing to read. */
static bool find_start(const stream *s, fc_slice last_seen, stream_id *id)
{
    /* "+" asks for the stream's newest entry itself, not for what follows it. */
    if (is_symbol(last_seen, '+') && stream_count(s) > 0) {
        *id = stream_top(s);
        return true;
    }
    if (stream_compare(stream_top(s), *id) <= 0)
        return false;
    return stream_id_increment(id);
}

int ks_cmd_xread(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    fc_stream_read r;
    uint32_t found = 0;
    const char *error = fc_stream_read_parse(args, argc, &r);
    if (error)
        return ks_reply_error(out, error);
    fc_resp_out streams = reply_buffer_for(out);
    for (uint32_t i = r.first; i < r.first + r.keys; i++) {
        stream_id from;
        const entry *e = ks_find(k, args[i], call);
        fc_slice last_seen = args[i + r.keys];
        /* A client that is already blocked keeps waiting if a key now has another type. */
        bool type_is_allowed = call->waited || ks_check_type(e, KV_STREAM, out);
        if (!type_is_allowed || !read_last_seen(&r, last_seen, &from, out)) {
            fc_resp_out_free(&streams);
            return 0;
        }
        if (!e || entry_type(e) != KV_STREAM)
            continue;
        if (!find_start(entry_value(e), last_seen, &from))
            continue;
        begin_stream(args[i], &streams);
        ks_reply_stream_range(entry_value(e), from, STREAM_ID_MAX, /*back=*/false, r.count, &streams);
        found++;
    }
    return finish(&r, found, &streams, out);
}

/* --- XREADGROUP --------------------------------------------------------------------------------------------------- */

fc_group_state fc_keyspace_group_state(fc_keyspace *k, uint8_t db, fc_slice key, fc_slice group, uint64_t now_ms)
{
    stream_group g;
    use_database(k, db);
    const entry *e = ks_peek(k, key, now_ms);
    if (e == NULL || entry_type(e) != KV_STREAM || !stream_group_find(entry_value(e), group, &g))
        return FC_GROUP_MISSING;
    return stream_group_has_new(entry_value(e), &g) ? FC_GROUP_READY : FC_GROUP_IDLE;
}

/* Returns how many entries, up to `limit`, have not been delivered to the group yet. */
static uint64_t count_new(const stream *s, const stream_group *g, uint64_t limit)
{
    uint64_t count = 0;
    stream_id from = g->last_id;
    if (!stream_id_increment(&from))
        return 0;
    for (list_pos at = stream_seek(s, from); count < limit && !stream_at_end(s, at); at = stream_after(s, at))
        count++;
    return count;
}

/* Validates all keys, groups and IDs and reserves memory, so that the command cannot fail after it has delivered
 * entries. */
static bool check_streams(fc_keyspace *k, const fc_slice *args, const fc_stream_read *r, const fc_call *call,
                          fc_resp_out *out)
{
    uint64_t growth = 0;
    for (uint32_t i = r->first; i < r->first + r->keys; i++) {
        stream_id id;
        stream_group g;
        const entry *e = ks_find_source(k, args[i], call);
        /* call->waited marks the retry of a blocked client, which gets errors of its own. */
        if (call->waited && (e == NULL || entry_type(e) != KV_STREAM))
            return ks_reply_error(out, "UNBLOCKED the stream key no longer exists");
        if (!ks_check_type(e, KV_STREAM, out))
            return false;
        bool has_group = e != NULL && stream_group_find(entry_value(e), args[r->group], &g);
        if (!has_group && call->waited)
            return ks_reply_error(out, "NOGROUP the consumer group this client was blocked on no longer exists");
        if (!has_group)
            return ks_reply_no_key_or_group(out, args[i], args[r->group], " in XREADGROUP with GROUP option");
        if (!read_last_seen(r, args[i + r->keys], &id, out))
            return false;
        /* The ID ">", which asks for new entries, was parsed as the maximum ID. */
        bool adds_pending = !r->no_ack && stream_compare(id, STREAM_ID_MAX) == 0;
        uint64_t new_pending = adds_pending ? count_new(entry_value(e), &g, r->count) : 0;
        growth += stream_pending_growth(entry_value(e), &g, args[r->group + 1], new_pending);
    }
    /* A retry is not checked against the memory limits: the log does not record them for it, so replicas could not
     * repeat the check. */
    return call->waited || ks_reserve_memory(k, growth, call, out);
}

/* The state of XREADGROUP for one stream. */
typedef struct delivery {
    const fc_stream_read *request;
    stream *s;
    stream_group group;
    uint64_t consumer, now_ms;
    fc_resp_out entries;
} delivery;

/* Delivers the entries that the group has not seen yet, and returns their number. */
static uint64_t deliver_new(delivery *d)
{
    uint64_t count = 0;
    stream_id from = d->group.last_id;
    stream_id_increment(&from);
    for (list_pos at = stream_seek(d->s, from); count < d->request->count && !stream_at_end(d->s, at); count++) {
        stream_id id = stream_id_at(d->s, at);
        stream_group_advance(d->s, &d->group, id);
        if (!d->request->no_ack) {
            stream_pending p = {.id = id, .consumer = d->consumer, .delivered_ms = d->now_ms, .deliveries = 1};
            stream_pending_put(d->s, &d->group, &p);
        }
        stream_reply(d->s, at, &d->entries);
        at = stream_after(d->s, at);
    }
    return count;
}

/* Delivers the consumer's pending entries after the ID `after` again, and returns their number. */
static uint64_t deliver_history(delivery *d, stream_id after)
{
    uint64_t count = 0;
    for (; count < d->request->count && stream_id_increment(&after); count++) {
        list_pos at;
        stream_pending p;
        stream_iter it = stream_pending_from(d->s, &d->group, d->consumer, after);
        if (!stream_next_pending(&it, &p))
            break;
        after = p.id;
        if (stream_find(d->s, p.id, &at)) {
            p.delivered_ms = d->now_ms;
            p.deliveries++;
            stream_pending_put(d->s, &d->group, &p);
            stream_reply(d->s, at, &d->entries);
        } else {
            /* The entry has been deleted from the stream, so only its ID is left to report. */
            fc_resp_put_aggregate(&d->entries, FC_RESP_ARRAY, 2);
            stream_reply_id(p.id, &d->entries);
            fc_resp_put_null_array(&d->entries);
        }
    }
    return count;
}

/* Serves the stream args[i]. Returns false, without any change or reply, if there is nothing new. As in Redis 7.0, the
 * consumer is then neither created nor marked as seen, which is why the server need not log such a request. */
static bool serve_stream(fc_keyspace *k, const fc_slice *args, const fc_stream_read *r, uint32_t i, const fc_call *call,
                         fc_resp_out *out)
{
    stream_id after;
    bool created;
    entry *e = ks_find(k, args[i], call);
    delivery d = {.request = r, .s = entry_value(e), .now_ms = call->now_ms, .entries = reply_buffer_for(out)};
    /* check_streams has verified the key, the group and the ID, so these calls cannot fail. */
    stream_group_find(d.s, args[r->group], &d.group);
    read_last_seen(r, args[i + r->keys], &after, out);
    bool wants_new = stream_compare(after, STREAM_ID_MAX) == 0; /* ">" was parsed as the maximum ID. */
    if (wants_new && !stream_group_has_new(d.s, &d.group))
        return false;
    edit change = edit_entry(k, e, KV_STREAM, call, out);
    d.consumer = stream_consumer_touch(d.s, &d.group, args[r->group + 1], call->now_ms, &created);
    begin_stream(args[i], out);
    uint64_t delivered = wants_new ? deliver_new(&d) : deliver_history(&d, after);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, delivered);
    ks_reply_buffered(out, &d.entries);
    stream_group_save(d.s, &d.group);
    edit_end(&change, /*is_changed=*/true);
    if (created)
        ks_notify(k, FC_NOTIFY_STREAM, "xgroup-createconsumer", args[i]);
    else
        ks_notify_changed(k, args[i]);
    return true;
}

int ks_cmd_xreadgroup(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    fc_stream_read r;
    uint32_t found = 0;
    const char *error = fc_stream_read_parse(args, argc, &r);
    if (error)
        return ks_reply_error(out, error);
    if (!check_streams(k, args, &r, call, out))
        return 0;
    fc_resp_out streams = reply_buffer_for(out);
    for (uint32_t i = r.first; i < r.first + r.keys; i++)
        if (serve_stream(k, args, &r, i, call, &streams))
            found++;
    return finish(&r, found, &streams, out);
}

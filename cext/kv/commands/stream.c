/* Stream commands. Consumer groups are not supported. */
#include "kv/keyspace/stream.h"
#include "commands.h"
#include "kv/keyspace/edit.h"

/* --- IDs in arguments --------------------------------------------------------------------------------------------- */

static bool read_number(const char *p, const char *end, uint64_t *v)
{
    *v = 0;
    for (const char *at = p; at < end; at++)
        if (*at < '0' || *at > '9' || __builtin_mul_overflow(*v, 10, v) ||
            __builtin_add_overflow(*v, (uint64_t)(*at - '0'), v))
            return false;
    return p < end;
}

/* Parses a stream ID such as "5-1". For "5", id->seq is left unchanged. If `any_seq` is not NULL, "5-*" is also
 * accepted, and sets *any_seq. */
static bool read_id(fc_slice text, stream_id *id, bool *any_seq)
{
    const char *end = text.p + text.n, *dash = memchr(text.p, '-', text.n);
    if (any_seq)
        *any_seq = dash && end - dash == 2 && dash[1] == '*';
    return read_number(text.p, dash ? dash : end, &id->ms) &&
           (!dash || (any_seq && *any_seq) || read_number(dash + 1, end, &id->seq));
}

static bool read_exact_id(fc_slice text, stream_id *id, bool *any_seq, fc_resp_out *out)
{
    *id = STREAM_ID_MIN;
    if (read_id(text, id, any_seq))
        return true;
    return ks_reply_error(out, "ERR Invalid stream ID specified as stream command argument");
}

/* Parses a range bound: "-", "+", "5", "5-1", or the exclusive form "(5-1". */
static bool read_bound(fc_slice text, bool upper, stream_id *id, fc_resp_out *out)
{
    bool open = text.n > 0 && text.p[0] == '(';
    if (text.n == 1 && (text.p[0] == '-' || text.p[0] == '+')) {
        *id = text.p[0] == '-' ? STREAM_ID_MIN : STREAM_ID_MAX;
        return true;
    }
    *id = upper ? STREAM_ID_MAX : STREAM_ID_MIN;
    if (!read_id((fc_slice){text.p + open, text.n - open}, id, NULL)) {
        return ks_reply_error(out, "ERR Invalid stream ID specified as stream command argument");
    }
    if (!open || (upper ? stream_id_decrement(id) : stream_id_increment(id)))
        return true;
    return ks_reply_error(out, upper ? "ERR invalid end ID for the interval" : "ERR invalid start ID for the interval");
}

/* Parses a non-negative integer, or replies with an error and returns false. `negative` is the error for values below
 * 0. */
static bool read_count(fc_slice text, const char *negative, int64_t *v, fc_resp_out *out)
{
    if (!ks_read_integer(text, v))
        return ks_reply_not_integer(out);
    if (*v < 0)
        return ks_reply_error(out, negative);
    return true;
}

/* --- trimming ----------------------------------------------------------------------------------------------------- */

typedef struct trim {
    enum { ALL, BY_COUNT, BY_ID } by;
    /* Whether the "~" and LIMIT options were given. Streams are trimmed exactly even with "~", because approximate
     * trimming would be no faster. */
    bool approximate, limited;
    int64_t count;
    stream_id id;
} trim;

/* Parses `MAXLEN|MINID [=|~] threshold` or `LIMIT count` at args[*i], leaving *i on its last argument. Returns false
 * after an error reply. */
static bool read_trim(const fc_slice *args, uint32_t argc, uint32_t *i, trim *t, fc_resp_out *out)
{
    bool by_count = fc_arg_is(args[*i], "maxlen");
    int64_t limit;
    if (fc_arg_is(args[*i], "limit")) {
        t->limited = true;
        return read_count(args[++*i], "ERR The LIMIT argument must be >= 0.", &limit, out);
    }
    if (t->by != ALL)
        return ks_reply_error(out, "ERR syntax error, MAXLEN and MINID options at the same time are not compatible");
    t->by = by_count ? BY_COUNT : BY_ID;
    bool sign = *i + 2 < argc && args[*i + 1].n == 1 && (args[*i + 1].p[0] == '~' || args[*i + 1].p[0] == '=');
    t->approximate = sign && args[*i + 1].p[0] == '~';
    *i += 1 + sign;
    return by_count ? read_count(args[*i], "ERR The MAXLEN argument must be >= 0.", &t->count, out)
                    : read_exact_id(args[*i], &t->id, NULL, out);
}

static bool is_trim(const fc_slice *args, uint32_t argc, uint32_t i)
{
    return i + 1 < argc && (fc_arg_is(args[i], "maxlen") || fc_arg_is(args[i], "minid") || fc_arg_is(args[i], "limit"));
}

static bool check_trim(const trim *t, fc_resp_out *out)
{
    if (!t->limited || t->approximate)
        return true;
    return ks_reply_error(out, t->by == ALL
                                   ? "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
                                   : "ERR syntax error, LIMIT cannot be used without the special ~ option");
}

/* Trims the stream and returns the number of entries removed. */
static uint64_t apply_trim(list *l, const trim *t)
{
    uint64_t before = stream_count(l);
    list_pos first = list_seek(l, 1);
    while (
        t->by != ALL && stream_count(l) > 0 &&
        (t->by == BY_COUNT ? stream_count(l) > (uint64_t)t->count : stream_compare(stream_id_at(l, first), t->id) < 0))
        first = list_remove(l, first);
    return before - stream_count(l);
}

static int xtrim(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    trim t = {0};
    for (uint32_t i = 2; i < argc; i++) {
        if (!is_trim(args, argc, i))
            return ks_reply_syntax(out);
        if (!read_trim(args, argc, &i, &t, out))
            return 0;
    }
    if (!check_trim(&t, out))
        return 0;
    edit x = edit_existing(k, args[1], KV_STREAM, call, out, ks_reply_zero);
    if (x.value == NULL)
        return 0;
    uint64_t removed = apply_trim(x.value, &t);
    fc_resp_put_integer(out, (int64_t)removed);
    edit_end(&x, removed > 0);
    return 0;
}

/* --- adding and removing ------------------------------------------------------------------------------------------ */

/* Resolves XADD's ID argument ("*", "5-*" or "5-1"). Returns an error message, or NULL on success. */
static const char *choose_id(const list *l, bool any, bool any_seq, uint64_t now_ms, stream_id *id)
{
    stream_id last = stream_last(l);
    if (stream_compare(last, STREAM_ID_MAX) == 0)
        return "ERR The stream has exhausted the last possible ID, unable to add more items";
    if (any && now_ms > last.ms) {
        *id = (stream_id){now_ms, 0};
    } else if (any || (any_seq && id->ms == last.ms && last.seq < UINT64_MAX)) {
        *id = last;
        stream_id_increment(id);
    }
    return stream_compare(*id, last) > 0
               ? NULL
               : "ERR The ID specified in XADD is equal or smaller than the target stream top item";
}

static int xadd(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    trim t = {0};
    bool must_exist = false, any, any_seq = false;
    stream_id id = STREAM_ID_MIN;
    uint32_t i = 2;
    for (; i < argc; i++) {
        if (fc_arg_is(args[i], "nomkstream"))
            must_exist = true;
        else if (!is_trim(args, argc, i))
            break;
        else if (!read_trim(args, argc, &i, &t, out))
            return 0;
    }
    any = i < argc && args[i].n == 1 && args[i].p[0] == '*';
    if ((i < argc && !any && !read_exact_id(args[i], &id, &any_seq, out)) || !check_trim(&t, out))
        return 0;
    if (argc < i + 3 || (argc - i) % 2 == 0)
        return ks_reply_error(out, "ERR wrong number of arguments for 'xadd' command");
    if (!any && !any_seq && stream_compare(id, STREAM_ID_MIN) == 0)
        return ks_reply_error(out, "ERR The ID specified in XADD must be greater than 0-0");
    edit x = must_exist ? edit_existing(k, args[1], KV_STREAM, call, out, fc_resp_put_null)
                        : edit_begin(k, args[1], KV_STREAM, call, out);
    if (x.value == NULL)
        return 0;
    /* choose_id cannot fail for a new stream, so an error never leaves an empty stream behind. */
    const char *error = choose_id(x.value, any, any_seq, call->now_ms, &id);
    if (error) {
        ks_reply_error(out, error);
    } else {
        char text[FC_STREAM_ID_TEXT_MAX];
        stream_add(x.value, id, args + i + 1, argc - i - 1);
        apply_trim(x.value, &t);
        fc_resp_put_blob(out, text, stream_id_write(text, id));
    }
    edit_end(&x, !error);
    if (!error)
        ks_signal_ready(k, args[1]);
    return 0;
}

static int xdel(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    stream_id id;
    int64_t removed = 0;
    const entry *e = ks_find_typed(k, args[1], KV_STREAM, call, out, ks_reply_zero);
    if (e == NULL)
        return 0;
    for (uint32_t i = 2; i < argc; i++)
        if (!read_exact_id(args[i], &id, NULL, out))
            return 0;
    edit x = edit_existing(k, args[1], KV_STREAM, call, out, ks_reply_zero);
    for (uint32_t i = 2; i < argc; i++) {
        read_exact_id(args[i], &id, NULL, out);
        list_pos at = stream_seek(x.value, id);
        if (!stream_at_end(x.value, at) && stream_compare(stream_id_at(x.value, at), id) == 0) {
            list_remove(x.value, at);
            removed++;
        }
    }
    fc_resp_put_integer(out, removed);
    edit_end(&x, removed > 0);
    return 0;
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

/* Replies with up to `limit` entries with IDs in [from, to], in descending order if `back` is set. */
static void reply_range(const list *l, stream_id from, stream_id to, bool back, uint64_t limit, fc_resp_out *out)
{
    fc_resp_out entries = fc_resp_out_growing(SIZE_MAX / 2, out->protocol);
    list_pos first = stream_seek(l, from), at = first;
    uint64_t found = 0;
    if (back) {
        bool empty = stream_compare(from, to) > 0;
        at = stream_id_increment(&to) ? stream_seek(l, to) : list_seek(l, l->count);
        while (!empty && found < limit && (at.pack != first.pack || at.at != first.at)) {
            at = list_before(l, at);
            stream_reply(l, at, &entries);
            found++;
        }
    } else {
        for (; found < limit && !stream_at_end(l, at) && stream_compare(stream_id_at(l, at), to) <= 0; found++) {
            stream_reply(l, at, &entries);
            at = list_after(l, at);
        }
    }
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, found);
    ks_reply_buffered(out, &entries);
}

static int range(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out, bool back)
{
    stream_id from, to;
    int64_t count = INT64_MAX;
    if (!read_bound(args[2 + back], false, &from, out) || !read_bound(args[3 - back], true, &to, out))
        return 0;
    for (uint32_t i = 4; i < argc; i += 2) {
        if (i + 1 == argc || !fc_arg_is(args[i], "count"))
            return ks_reply_syntax(out);
        if (!ks_read_integer_or_reply(args[i + 1], &count, out))
            return 0;
    }
    const entry *e = ks_find_typed(k, args[1], KV_STREAM, call, out, ks_reply_empty_array);
    if (e && count <= 0)
        fc_resp_put_null_array(out);
    else if (e)
        reply_range(entry_value(e), from, to, back, (uint64_t)count, out);
    return 0;
}

static KS_VARIANT(xrange, range, false);
static KS_VARIANT(xrevrange, range, true);

static int xlen(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    const entry *e = ks_find_typed(k, args[1], KV_STREAM, call, out, ks_reply_zero);
    if (e)
        fc_resp_put_integer(out, (int64_t)stream_count(entry_value(e)));
    return 0;
}

typedef struct read_request {
    /* Index of the first key in XREAD's arguments, and the number of keys. The keys are followed by one stream ID
     * each. */
    uint32_t first, keys;
    uint64_t count;
    bool blocks;
} read_request;

/* Parses XREAD's arguments; the server enforces the BLOCK timeout. Returns false after an error reply. */
static bool read_request_of(const fc_slice *args, uint32_t argc, read_request *r, fc_resp_out *out)
{
    *r = (read_request){.count = UINT64_MAX};
    for (uint32_t i = 1; i + 1 < argc; i += 2) {
        int64_t n;
        if (fc_arg_is(args[i], "streams")) {
            r->first = i + 1;
            r->keys = (argc - r->first) / 2;
            if ((argc - r->first) % 2 == 0)
                return true;
            return ks_reply_error(out, "ERR Unbalanced XREAD list of streams: "
                                       "for each stream key an ID or '$' must be specified.");
        }
        if (fc_arg_is(args[i], "block")) {
            r->blocks = true;
            if (!ks_read_integer(args[i + 1], &n))
                return ks_reply_error(out, "ERR timeout is not an integer or out of range");
            if (n < 0)
                return ks_reply_error(out, "ERR timeout is negative");
        } else if (fc_arg_is(args[i], "count")) {
            if (!ks_read_integer_or_reply(args[i + 1], &n, out))
                return false;
            r->count = n > 0 ? (uint64_t)n : UINT64_MAX;
        } else {
            break;
        }
    }
    return ks_reply_syntax(out);
}

/* Parses the ID after which XREAD starts. "$" (only new entries) becomes the maximum ID, so that no existing entry is
 * returned. */
static bool read_last_seen(fc_slice text, stream_id *id, fc_resp_out *out)
{
    *id = STREAM_ID_MAX;
    return (text.n == 1 && text.p[0] == '$') || read_exact_id(text, id, NULL, out);
}

static int xread(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    read_request r;
    uint32_t found = 0;
    if (!read_request_of(args, argc, &r, out))
        return 0;
    fc_resp_out streams = fc_resp_out_growing(SIZE_MAX / 2, out->protocol);
    for (uint32_t i = r.first; i < r.first + r.keys; i++) {
        stream_id from;
        const entry *e = ks_find(k, args[i], call);
        bool other = e && entry_type(e) != KV_STREAM;
        if (other && !call->waited)
            ks_reply_wrong_type(out);
        if ((other && !call->waited) || !read_last_seen(args[i + r.keys], &from, out)) {
            fc_resp_out_free(&streams);
            return 0;
        }
        if (!e || other || !stream_id_increment(&from) || stream_compare(from, stream_last(entry_value(e))) > 0 ||
            stream_at_end(entry_value(e), stream_seek(entry_value(e), from)))
            continue;
        if (out->protocol < 3)
            fc_resp_put_aggregate(&streams, FC_RESP_ARRAY, 2);
        ks_reply_text(&streams, args[i]);
        reply_range(entry_value(e), from, STREAM_ID_MAX, false, r.count, &streams);
        found++;
    }
    if (found)
        fc_resp_put_aggregate(out, out->protocol < 3 ? FC_RESP_ARRAY : FC_RESP_MAP, found);
    else if (!r.blocks)
        fc_resp_put_null_array(out);
    ks_reply_buffered(out, &streams);
    return !found && r.blocks;
}

#define STREAM .group = "stream"
#define READS .flags = FC_COMMAND_READS
#define GROWS .flags = FC_COMMAND_WRITES | FC_COMMAND_GROWS
#define WRITES .flags = FC_COMMAND_WRITES

const fc_command ks_stream_commands[] = {
    KS_COMMAND("xadd", -5, xadd, "5.0.0",
               "key [NOMKSTREAM] [(MAXLEN|MINID) [=|~] threshold [LIMIT count]] (*|id) (field value)...",
               "Append an entry to a stream", GROWS, ONE_KEY, STREAM),
    KS_COMMAND("xdel", -3, xdel, "5.0.0", "key id...", "Remove entries by ID", WRITES, ONE_KEY, STREAM),
    KS_COMMAND("xlen", 2, xlen, "5.0.0", "key", "Get the number of entries in a stream", READS, ONE_KEY, STREAM),
    KS_COMMAND("xrange", -4, xrange, "5.0.0", "key start end [COUNT count]", "Get the stream entries in a range of IDs",
               READS, ONE_KEY, STREAM),
    KS_COMMAND("xread", -4, xread, "5.0.0", "[COUNT count] [BLOCK milliseconds] STREAMS key... id...",
               "Read entries after the given IDs from one or more streams", READS | FC_COMMAND_BLOCKS,
               .keys_keyword = "streams", STREAM),
    KS_COMMAND("xrevrange", -4, xrevrange, "5.0.0", "key end start [COUNT count]",
               "Get the stream entries in a range of IDs, in reverse order", READS, ONE_KEY, STREAM),
    KS_COMMAND("xtrim", -4, xtrim, "5.0.0", "key (MAXLEN|MINID) [=|~] threshold [LIMIT count]",
               "Remove the oldest entries", WRITES, ONE_KEY, STREAM),
    {0},
};

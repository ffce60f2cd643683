/* The commands on the entries of a stream, and the table of all stream commands. */

#include "stream.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/entry.h"
#include "rows.h"

/* --- IDs in arguments --------------------------------------------------------------------------------------------- */

/* Parses an unsigned decimal number that fills the range from `p` to `end`. */
static bool read_number(const char *p, const char *end, uint64_t *v)
{
    *v = 0;
    for (const char *at = p; at < end; at++) {
        if (*at < '0' || *at > '9')
            return false;
        if (__builtin_mul_overflow(*v, 10, v) || __builtin_add_overflow(*v, (uint64_t)(*at - '0'), v))
            return false;
    }
    return p < end;
}

/* Parses a stream ID such as "5-1". For "5", id->seq is left unchanged. If `any_seq` is not NULL, "5-*" is also
 * accepted, and sets *any_seq. */
static bool read_id(fc_slice text, stream_id *id, bool *any_seq)
{
    const char *end = text.p + text.n;
    const char *dash = memchr(text.p, '-', text.n);
    if (any_seq)
        *any_seq = dash && end - dash == 2 && dash[1] == '*';
    if (!read_number(text.p, dash ? dash : end, &id->ms))
        return false;
    if (!dash || (any_seq && *any_seq))
        return true;
    return read_number(dash + 1, end, &id->seq);
}

static bool read_exact_id(fc_slice text, stream_id *id, bool *any_seq, fc_resp_out *out)
{
    *id = STREAM_ID_MIN;
    if (read_id(text, id, any_seq))
        return true;
    return ks_reply_error(out, "ERR Invalid stream ID specified as stream command argument");
}

bool ks_parse_stream_id(fc_slice text, stream_id *id)
{
    *id = STREAM_ID_MIN;
    return read_id(text, id, NULL);
}

bool ks_read_stream_id(fc_slice text, stream_id *id, fc_resp_out *out) { return read_exact_id(text, id, NULL, out); }

bool ks_read_stream_bound(fc_slice text, bool upper, stream_id *id, fc_resp_out *out)
{
    bool is_exclusive = text.n > 0 && text.p[0] == '(';
    if (text.n == 1 && (text.p[0] == '-' || text.p[0] == '+')) {
        *id = text.p[0] == '-' ? STREAM_ID_MIN : STREAM_ID_MAX;
        return true;
    }
    /* This supplies the sequence number if the text has none. */
    *id = upper ? STREAM_ID_MAX : STREAM_ID_MIN;
    if (is_exclusive)
        text = (fc_slice){text.p + 1, text.n - 1};
    if (!read_id(text, id, NULL))
        return ks_reply_error(out, "ERR Invalid stream ID specified as stream command argument");
    if (!is_exclusive)
        return true;
    /* An exclusive bound becomes the adjacent ID, if there is one. */
    bool has_neighbour = upper ? stream_id_decrement(id) : stream_id_increment(id);
    if (has_neighbour)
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
    /* Whether the "~" and LIMIT options were given. "~" only permits LIMIT, because trimming less would be no faster.
     */
    bool approximate, limited;
    int64_t count;
    stream_id id;
    int64_t limit; /* The most entries to remove, or 0. */
} trim;

/* Parses `MAXLEN|MINID [=|~] threshold` or `LIMIT count` at args[*i], leaving *i on its last argument. Returns false
 * after an error reply. */
static bool read_trim(const fc_slice *args, uint32_t argc, uint32_t *i, trim *t, fc_resp_out *out)
{
    bool by_count = fc_arg_is(args[*i], "maxlen");
    if (fc_arg_is(args[*i], "limit")) {
        t->limited = true;
        *i += 1;
        return read_count(args[*i], "ERR The LIMIT argument must be >= 0.", &t->limit, out);
    }
    if (t->by != ALL) /* MAXLEN or MINID has already been given. */
        return ks_reply_error(out, "ERR syntax error, MAXLEN and MINID options at the same time are not compatible");
    t->by = by_count ? BY_COUNT : BY_ID;
    *i += 1;
    bool has_sign = *i + 1 < argc && (is_symbol(args[*i], '~') || is_symbol(args[*i], '='));
    t->approximate = has_sign && is_symbol(args[*i], '~');
    if (has_sign)
        *i += 1;
    if (by_count)
        return read_count(args[*i], "ERR The MAXLEN argument must be >= 0.", &t->count, out);
    return read_exact_id(args[*i], &t->id, NULL, out);
}

static bool is_trim(const fc_slice *args, uint32_t argc, uint32_t i)
{
    return i + 1 < argc && (fc_arg_is(args[i], "maxlen") || fc_arg_is(args[i], "minid") || fc_arg_is(args[i], "limit"));
}

/* Checks that LIMIT, if given, accompanies an approximate (~) trim. Returns false after an error reply. */
static bool check_trim(const trim *t, fc_resp_out *out)
{
    if (!t->limited || t->approximate)
        return true;
    if (t->by == ALL) /* Neither MAXLEN nor MINID was given. */
        return ks_reply_error(out, "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy");
    return ks_reply_error(out, "ERR syntax error, LIMIT cannot be used without the special ~ option");
}

/* Returns whether MAXLEN or MINID requires the removal of the oldest entry, which is at `first`. */
static bool exceeds_threshold(const stream *s, const trim *t, list_pos first)
{
    if (t->by == BY_COUNT)
        return stream_count(s) > (uint64_t)t->count;
    return t->by == BY_ID && stream_compare(stream_id_at(s, first), t->id) < 0;
}

/* Trims the stream and returns the number of entries removed. */
static uint64_t apply_trim(stream *s, const trim *t)
{
    uint64_t old_count = stream_count(s);
    uint64_t kept = 0; /* LIMIT protects this many entries. */
    if (t->limit > 0 && (uint64_t)t->limit < old_count)
        kept = old_count - (uint64_t)t->limit;
    list_pos first = list_seek(s->entries, 1); /* Item 0 is the stream's header. */
    while (stream_count(s) > kept && exceeds_threshold(s, t, first))
        first = list_remove(s->entries, first);
    return old_count - stream_count(s);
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
    edit change = edit_existing(k, args[1], KV_STREAM, call, out, ks_reply_zero);
    if (change.value == NULL)
        return 0;
    uint64_t removed = apply_trim(change.value, &t);
    fc_resp_put_integer(out, (int64_t)removed);
    edit_end_with_event(&change, removed > 0, "xtrim");
    return 0;
}

/* --- adding and removing ------------------------------------------------------------------------------------------ */

/* Resolves XADD's ID argument ("*", "5-*" or "5-1"). Returns an error message, or NULL on success. */
static const char *choose_id(const stream *s, bool auto_id, bool auto_seq, uint64_t now_ms, stream_id *id)
{
    stream_id last = stream_last(s);
    if (stream_compare(last, STREAM_ID_MAX) == 0)
        return "ERR The stream has exhausted the last possible ID, unable to add more items";
    if (auto_id && now_ms > last.ms) {
        *id = (stream_id){now_ms, 0};
    } else if (auto_id || (auto_seq && id->ms == last.ms && last.seq < UINT64_MAX)) {
        /* The time is not after that of the last entry, so continue its sequence. Otherwise "5-*" stays 5-0. */
        *id = last;
        stream_id_increment(id);
    }
    if (stream_compare(*id, last) <= 0)
        return "ERR The ID specified in XADD is equal or smaller than the target stream top item";
    return NULL;
}

static int xadd(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    trim t = {0};
    bool must_exist = false;
    bool auto_seq = false;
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
    bool auto_id = i < argc && is_symbol(args[i], '*');
    if (i < argc && !auto_id && !read_exact_id(args[i], &id, &auto_seq, out))
        return 0;
    if (!check_trim(&t, out))
        return 0;
    /* The ID must be followed by one or more pairs of a field and a value. */
    if (argc < i + 3 || (argc - i) % 2 == 0)
        return ks_reply_error(out, "ERR wrong number of arguments for 'xadd' command");
    if (!auto_id && !auto_seq && stream_compare(id, STREAM_ID_MIN) == 0)
        return ks_reply_error(out, "ERR The ID specified in XADD must be greater than 0-0");
    edit change = must_exist ? edit_existing(k, args[1], KV_STREAM, call, out, fc_resp_put_null)
                             : edit_begin(k, args[1], KV_STREAM, call, out);
    if (change.value == NULL)
        return 0;
    /* choose_id cannot fail for a new stream, so an error never leaves an empty stream behind. */
    const char *error = choose_id(change.value, auto_id, auto_seq, call->now_ms, &id);
    if (error) {
        ks_reply_error(out, error);
        edit_end_with_event(&change, /*is_changed=*/false, "xadd");
        return 0;
    }
    stream_add(change.value, id, args + i + 1, argc - i - 1);
    bool trimmed = apply_trim(change.value, &t) > 0;
    stream_reply_id(id, out);
    edit_end_with_event(&change, /*is_changed=*/true, "xadd");
    if (trimmed)
        ks_notify(k, FC_NOTIFY_STREAM, "xtrim", args[1]);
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
        /* All IDs are validated first, so that an error deletes nothing. */
        if (!read_exact_id(args[i], &id, NULL, out))
            return 0;
    edit change = edit_existing(k, args[1], KV_STREAM, call, out, ks_reply_zero);
    stream *s = change.value;
    for (uint32_t i = 2; i < argc; i++) {
        list_pos at;
        if (!ks_parse_stream_id(args[i], &id) || !stream_find(s, id, &at))
            continue;
        list_remove(s->entries, at);
        if (stream_compare(id, s->counters.max_deleted) > 0)
            s->counters.max_deleted = id;
        removed++;
    }
    fc_resp_put_integer(out, removed);
    edit_end_with_event(&change, removed > 0, "xdel");
    return 0;
}

static int xsetid(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    stream_id id;
    stream_id max_deleted = STREAM_ID_MIN;
    int64_t entries_added = -1; /* Stays negative without the ENTRIESADDED option. */
    if (!ks_read_stream_id(args[2], &id, out))
        return 0;
    for (uint32_t i = 3; i < argc; i += 2) {
        if (i + 1 < argc && fc_arg_is(args[i], "entriesadded")) {
            if (!read_count(args[i + 1], "ERR entries_added must be positive", &entries_added, out))
                return 0;
        } else if (i + 1 < argc && fc_arg_is(args[i], "maxdeletedid")) {
            if (!ks_read_stream_id(args[i + 1], &max_deleted, out))
                return 0;
            if (stream_compare(id, max_deleted) < 0)
                return ks_reply_error(
                    out, "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id");
        } else {
            return ks_reply_syntax(out);
        }
    }
    entry *e = ks_find_typed(k, args[1], KV_STREAM, call, out, ks_reply_no_such_key);
    if (e == NULL)
        return 0;
    stream *s = entry_value(e);
    if (stream_compare(id, stream_top(s)) < 0)
        return ks_reply_error(out, "ERR The ID specified in XSETID is smaller than the target stream top item");
    if (entries_added >= 0 && (uint64_t)entries_added < stream_count(s))
        return ks_reply_error(out,
                              "ERR The entries_added specified in XSETID is smaller than the target stream length");
    edit change = edit_entry(k, e, KV_STREAM, call, out);
    stream_set_last(s, id);
    if (entries_added >= 0)
        s->counters.added = (uint64_t)entries_added;
    if (!stream_id_is_zero(max_deleted))
        s->counters.max_deleted = max_deleted;
    edit_end(&change, /*is_changed=*/true);
    ks_notify(k, FC_NOTIFY_STREAM, "xsetid", args[1]);
    return ks_reply_ok(out);
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

/* Writes up to `limit` entries of the inclusive range, oldest first, and returns their number. */
static uint64_t write_forwards(const stream *s, stream_id from, stream_id to, uint64_t limit, fc_resp_out *out)
{
    uint64_t found = 0;
    list_pos at = stream_seek(s, from);
    while (found < limit && !stream_at_end(s, at) && stream_compare(stream_id_at(s, at), to) <= 0) {
        stream_reply(s, at, out);
        at = list_after(s->entries, at);
        found++;
    }
    return found;
}

/* Like write_forwards, but starts with the newest entry. */
static uint64_t write_backwards(const stream *s, stream_id from, stream_id to, uint64_t limit, fc_resp_out *out)
{
    if (stream_compare(from, to) > 0)
        return 0;
    list_pos first = stream_seek(s, from);
    /* Start just past the range, which is the end of the list if `to` is the highest possible ID. */
    stream_id after = to;
    list_pos at = stream_id_increment(&after) ? stream_seek(s, after) : list_seek(s->entries, s->entries->count);
    uint64_t found = 0;
    while (found < limit && (at.pack != first.pack || at.at != first.at)) {
        at = list_before(s->entries, at);
        stream_reply(s, at, out);
        found++;
    }
    return found;
}

void ks_reply_stream_range(const stream *s, stream_id from, stream_id to, bool back, uint64_t limit, fc_resp_out *out)
{
    fc_resp_out entries = reply_buffer_for(out);
    uint64_t found =
        back ? write_backwards(s, from, to, limit, &entries) : write_forwards(s, from, to, limit, &entries);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, found);
    ks_reply_buffered(out, &entries);
}

/* Implements XRANGE, or XREVRANGE if `back` is set, which takes its bounds in the opposite order. */
static int range(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out, bool back)
{
    stream_id from, to;
    int64_t count = INT64_MAX;
    fc_slice lower = back ? args[3] : args[2];
    fc_slice upper = back ? args[2] : args[3];
    if (!ks_read_stream_bound(lower, /*upper=*/false, &from, out) ||
        !ks_read_stream_bound(upper, /*upper=*/true, &to, out))
        return 0;
    for (uint32_t i = 4; i < argc; i += 2) {
        if (i + 1 == argc || !fc_arg_is(args[i], "count"))
            return ks_reply_syntax(out);
        if (!ks_read_integer_or_reply(args[i + 1], &count, out))
            return 0;
    }
    const entry *e = ks_find_typed(k, args[1], KV_STREAM, call, out, ks_reply_empty_array);
    if (e == NULL)
        return 0;
    if (count <= 0) /* Redis replies with null here, not with an empty array. */
        fc_resp_put_null_array(out);
    else
        ks_reply_stream_range(entry_value(e), from, to, back, (uint64_t)count, out);
    return 0;
}

static KS_VARIANT(xrange, range, false);
static KS_VARIANT(xrevrange, range, true);

static int xlen(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const entry *e = ks_find_typed(k, args[1], KV_STREAM, call, out, ks_reply_zero);
    if (e)
        fc_resp_put_integer(out, (int64_t)stream_count(entry_value(e)));
    return 0;
}

const fc_command ks_stream_commands[] = {
    KS_COMMAND("xack", -4, ks_cmd_xack, "5.0.0", "key group id...", "Remove entries from a group's pending list",
               WRITE | FAST, GROUP_STREAM, .keys = {KEY(1, UPDATES)}),
    KS_COMMAND("xadd", -5, xadd, "5.0.0",
               "key [NOMKSTREAM] [(MAXLEN|MINID) [=|~] threshold [LIMIT count]] (*|id) (field value)...",
               "Append an entry to a stream", GROWS | FAST, GROUP_STREAM, .keys = {KEY(1, UPDATES)}, .tips = VARIES),
    KS_COMMAND("xautoclaim", -6, ks_cmd_xautoclaim, "6.2.0",
               "key group consumer min-idle-time start [COUNT count] [JUSTID]",
               "Scan a group's pending list and transfer idle entries to a consumer", WRITE | AMPLIFIES | FAST,
               GROUP_STREAM, .keys = {KEY(1, DELETES)}, .tips = VARIES),
    KS_COMMAND("xclaim", -6, ks_cmd_xclaim, "5.0.0",
               "key group consumer min-idle-time id... [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] "
               "[FORCE] [JUSTID] [LASTID id]",
               "Transfer pending entries to a consumer", WRITE | AMPLIFIES | FAST, GROUP_STREAM,
               .keys = {KEY(1, UPDATES)}, .tips = VARIES),
    KS_COMMAND("xdel", -3, xdel, "5.0.0", "key id...", "Remove entries by ID", WRITE | FAST, GROUP_STREAM,
               .keys = {KEY(1, DELETES)}),
    KS_COMMAND("xgroup", -2, ks_cmd_xgroup, "5.0.0", NULL, "Manage consumer groups and their consumers", GROWS,
               .group = "stream", .keys = {KEY(2, UPDATES)}),
    KS_COMMAND("xinfo", -2, ks_cmd_xinfo, "5.0.0", NULL, "Inspect a stream, its groups or their consumers", READONLY,
               .group = "stream", .keys = {KEY(2, INSPECTS)}),
    KS_COMMAND("xlen", 2, xlen, "5.0.0", "key", "Get the number of entries in a stream", READONLY | FAST, GROUP_STREAM,
               .keys = {KEY(1, INSPECTS)}),
    KS_COMMAND("xpending", -3, ks_cmd_xpending, "5.0.0", "key group [[IDLE min-idle-time] start end count [consumer]]",
               "Inspect a group's pending list", READONLY, GROUP_STREAM, .keys = {KEY(1, READS)}, .tips = VARIES),
    KS_COMMAND("xrange", -4, xrange, "5.0.0", "key start end [COUNT count]", "Get the stream entries in a range of IDs",
               READONLY, GROUP_STREAM, .keys = {KEY(1, READS)}),
    KS_COMMAND("xread", -4, ks_cmd_xread, "5.0.0", "[COUNT count] [BLOCK milliseconds] STREAMS key... id...",
               "Read entries after the given IDs from one or more streams", READONLY | BLOCKING, GROUP_STREAM,
               .keys = {KEYS_AFTER("STREAMS", 1, -1, 2, READS)}, .find_keys = ks_find_xread_keys),
    KS_COMMAND("xreadgroup", -7, ks_cmd_xreadgroup, "5.0.0",
               "GROUP (group consumer) [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key... id...",
               "Read new or pending entries as a consumer of a group", WRITE | AMPLIFIES | BLOCKING, GROUP_STREAM,
               .keys = {KEYS_AFTER("STREAMS", 4, -1, 2, READS)}, .find_keys = ks_find_xread_keys),
    KS_COMMAND("xrevrange", -4, xrevrange, "5.0.0", "key end start [COUNT count]",
               "Get the stream entries in a range of IDs, in reverse order", READONLY, GROUP_STREAM,
               .keys = {KEY(1, READS)}),
    KS_COMMAND("xsetid", -3, xsetid, "5.0.0", "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
               "Set a stream's last ID and counters", GROWS | FAST, GROUP_STREAM, .keys = {KEY(1, UPDATES)}),
    KS_COMMAND("xtrim", -4, xtrim, "5.0.0", "key (MAXLEN|MINID) [=|~] threshold [LIMIT count]",
               "Remove the oldest entries", WRITE, GROUP_STREAM, .keys = {KEY(1, DELETES)}, .tips = VARIES),
    {0},
};

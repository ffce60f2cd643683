/* Commands that change consumer groups: XGROUP, XACK, XCLAIM and XAUTOCLAIM. */
#include <stdarg.h>
#include <stdio.h>

#include "kv/keyspace/edit.h"
#include "kv/keyspace/entry.h"
#include "stream.h"

/* --- errors and subcommands --------------------------------------------------------------------------------------- */

#define QUOTED_MAX 5000 /* An error quotes at most this many bytes of an argument. */
#define QUOTED(text, max) (int)((text).n < (max) ? (text).n : (max)), (text).p

static __attribute__((format(printf, 2, 3))) bool reply_errorf(fc_resp_out *out, const char *format, ...)
{
    char text[2 * QUOTED_MAX + 128];
    va_list values;
    va_start(values, format);
    vsnprintf(text, sizeof text, format, values);
    va_end(values);
    return ks_reply_error(out, text);
}

void ks_reply_no_such_key(fc_resp_out *out) { ks_reply_error(out, "ERR no such key"); }

bool ks_reply_no_group(fc_resp_out *out, fc_slice key, fc_slice group)
{
    return reply_errorf(out, "NOGROUP No such consumer group '%.*s' for key name '%.*s'", QUOTED(group, QUOTED_MAX),
                        QUOTED(key, QUOTED_MAX));
}

bool ks_reply_no_key_or_group(fc_resp_out *out, fc_slice key, fc_slice group, const char *context)
{
    return reply_errorf(out, "NOGROUP No such key '%.*s' or consumer group '%.*s'%s", QUOTED(key, QUOTED_MAX),
                        QUOTED(group, QUOTED_MAX), context);
}

static const char *upper_case(const char *command) { return strcmp(command, "xgroup") == 0 ? "XGROUP" : "XINFO"; }

bool ks_reply_subcommand_syntax(fc_resp_out *out, const char *command, fc_slice name)
{
    return reply_errorf(out, "ERR unknown subcommand or wrong number of arguments for '%.*s'. Try %s HELP.",
                        QUOTED(name, 128), upper_case(command));
}

/* Runs the subcommand args[1] from `table`, which ends with a row without a name, or replies with an error. */
int ks_run_stream_subcommand(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                             const char *command, const stream_subcommand *table)
{
    const stream_subcommand *row = table;
    while (row->name && !fc_arg_is(args[1], row->name))
        row++;
    /* A negative arity is a minimum. */
    bool arity_matches = row->arity >= 0 ? argc == (uint32_t)row->arity : argc >= (uint32_t)-row->arity;
    if (row->name && arity_matches)
        return row->run(k, args, argc, call, out);
    if (row->name || fc_arg_is(args[1], "help")) /* The server handles HELP, unless it has arguments. */
        return reply_errorf(out, "ERR wrong number of arguments for '%s|%s' command", command,
                            row->name ? row->name : "help");
    return reply_errorf(out, "ERR unknown subcommand '%.*s'. Try %s HELP.", QUOTED(args[1], 128), upper_case(command));
}

entry *ks_find_stream_group(fc_keyspace *k, const fc_slice *args, const fc_call *call, stream_group *g,
                            fc_resp_out *out)
{
    entry *e = ks_find_source(k, args[1], call);
    if (!ks_check_type(e, KV_STREAM, out))
        return NULL;
    if (e && stream_group_find(entry_value(e), args[2], g))
        return e;
    ks_reply_no_key_or_group(out, args[1], args[2], "");
    return NULL;
}

/* --- XGROUP ------------------------------------------------------------------------------------------------------- */

static void reply_key_required(fc_resp_out *out)
{
    ks_reply_error(out, "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use "
                        "the MKSTREAM option to create an empty stream automatically.");
}

/* Returns the entry of the stream args[2] and stores its group args[3] in *g, or returns NULL after an error reply. */
static entry *find_group(fc_keyspace *k, const fc_slice *args, const fc_call *call, stream_group *g, fc_resp_out *out)
{
    entry *e = ks_find_typed(k, args[2], KV_STREAM, call, out, reply_key_required);
    if (e == NULL || stream_group_find(entry_value(e), args[3], g))
        return e;
    ks_reply_no_group(out, args[2], args[3]);
    return NULL;
}

/* Parses the options of CREATE, or of SETID if `make_stream` is NULL. */
static bool read_group_options(const fc_slice *args, uint32_t argc, bool *make_stream, int64_t *entries_read,
                               fc_resp_out *out)
{
    *entries_read = STREAM_READ_UNKNOWN;
    for (uint32_t i = 5; i < argc; i++) {
        if (make_stream && fc_arg_is(args[i], "mkstream")) {
            *make_stream = true;
        } else if (i + 1 < argc && fc_arg_is(args[i], "entriesread")) {
            i++;
            if (!ks_read_integer_or_reply(args[i], entries_read, out))
                return false;
            if (*entries_read < STREAM_READ_UNKNOWN)
                return ks_reply_error(out, "ERR value for ENTRIESREAD must be positive or -1");
        } else {
            return ks_reply_subcommand_syntax(out, "xgroup", args[1]);
        }
    }
    return true;
}

/* Implements `XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD n]`. "$" is the stream's last ID. */
static int create(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    bool make_stream = false;
    int64_t entries_read;
    stream_group existing;
    if (!read_group_options(args, argc, &make_stream, &entries_read, out))
        return 0;
    const entry *e = ks_find(k, args[2], call);
    if (!ks_check_type(e, KV_STREAM, out))
        return 0;
    if (e == NULL && !make_stream) {
        reply_key_required(out);
        return 0;
    }
    /* The longest valid form has eight arguments. Redis reports the errors above first. */
    if (argc > 8)
        return ks_reply_subcommand_syntax(out, "xgroup", args[1]);
    stream_id id = e ? stream_last(entry_value(e)) : STREAM_ID_MIN;
    if (!is_symbol(args[4], '$') && !ks_read_stream_id(args[4], &id, out))
        return 0;
    if (e && stream_group_find(entry_value(e), args[3], &existing))
        return ks_reply_error(out, "BUSYGROUP Consumer Group name already exists");
    edit change = edit_begin(k, args[2], KV_STREAM, call, out);
    stream_group_create(change.value, args[3], id, entries_read);
    edit_end(&change, /*is_changed=*/true);
    ks_notify(k, FC_NOTIFY_STREAM, "xgroup-create", args[2]);
    return ks_reply_ok(out);
}

/* Implements `XGROUP SETID key group id|$ [ENTRIESREAD n]`. Blocked readers are woken, because the group may now have
 * entries to deliver. */
static int set_id(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t entries_read;
    stream_group g;
    if (!read_group_options(args, argc, NULL, &entries_read, out))
        return 0;
    entry *e = find_group(k, args, call, &g, out);
    if (e == NULL)
        return 0;
    /* The longest valid form has seven arguments. Redis reports the errors above first. */
    if (argc > 7)
        return ks_reply_subcommand_syntax(out, "xgroup", args[1]);
    /* "$" is the stream's last ID. "-" and "+" are the lowest and highest possible IDs, and always parse. */
    if (is_symbol(args[4], '$'))
        g.last_id = stream_last(entry_value(e));
    else if (is_symbol(args[4], '-') || is_symbol(args[4], '+'))
        ks_read_stream_bound(args[4], /*upper=*/false, &g.last_id, out);
    else if (!ks_read_stream_id(args[4], &g.last_id, out))
        return 0;
    g.entries_read = entries_read;
    edit change = edit_entry(k, e, KV_STREAM, call, out);
    stream_group_save(change.value, &g);
    edit_end(&change, /*is_changed=*/true);
    ks_notify(k, FC_NOTIFY_STREAM, "xgroup-setid", args[2]);
    ks_signal_ready(k, args[2]);
    return ks_reply_ok(out);
}

/* Implements `XGROUP DESTROY key group`. The group's blocked readers are woken, so that they get an error. */
static int destroy(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    stream_group g;
    entry *e = ks_find_typed(k, args[2], KV_STREAM, call, out, reply_key_required);
    if (e == NULL)
        return 0;
    bool exists = stream_group_find(entry_value(e), args[3], &g);
    if (exists) {
        edit change = edit_entry(k, e, KV_STREAM, call, out);
        stream_group_destroy(change.value, &g, args[3]);
        edit_end(&change, /*is_changed=*/true);
        ks_notify(k, FC_NOTIFY_STREAM, "xgroup-destroy", args[2]);
        ks_signal_ready(k, args[2]);
    }
    return ks_reply_integer(out, exists);
}

static int create_consumer(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    stream_group g;
    stream_consumer c;
    entry *e = find_group(k, args, call, &g, out);
    if (e == NULL)
        return 0;
    bool is_new = !stream_consumer_find(entry_value(e), &g, args[4], &c);
    if (is_new) {
        edit change = edit_entry(k, e, KV_STREAM, call, out);
        stream_consumer_create(change.value, &g, args[4], call->now_ms);
        edit_end(&change, /*is_changed=*/true);
        ks_notify(k, FC_NOTIFY_STREAM, "xgroup-createconsumer", args[2]);
    }
    return ks_reply_integer(out, is_new);
}

/* Implements `XGROUP DELCONSUMER key group consumer`, which replies with the number of entries that were pending for
 * it. */
static int delete_consumer(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    stream_group g;
    stream_consumer c = {0};
    entry *e = find_group(k, args, call, &g, out);
    if (e == NULL)
        return 0;
    if (stream_consumer_find(entry_value(e), &g, args[4], &c)) {
        edit change = edit_entry(k, e, KV_STREAM, call, out);
        stream_consumer_delete(change.value, &g, &c, args[4]);
        stream_group_save(change.value, &g);
        edit_end(&change, /*is_changed=*/true);
        ks_notify(k, FC_NOTIFY_STREAM, "xgroup-delconsumer", args[2]);
    }
    return ks_reply_integer(out, (int64_t)c.pending);
}

static const stream_subcommand XGROUP[] = {
    {"create", -5, create},
    {"createconsumer", 5, create_consumer},
    {"delconsumer", 5, delete_consumer},
    {"destroy", 4, destroy},
    {"setid", -5, set_id},
    {0},
};
KS_VARIANT(ks_cmd_xgroup, ks_run_stream_subcommand, "xgroup", XGROUP);

/* --- XACK --------------------------------------------------------------------------------------------------------- */

int ks_cmd_xack(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    stream_id id;
    stream_group g;
    int64_t removed = 0;
    entry *e = ks_find_source(k, args[1], call);
    if (e == NULL) {
        ks_reply_zero(out);
        return 0;
    }
    if (!ks_check_type(e, KV_STREAM, out))
        return 0;
    if (!stream_group_find(entry_value(e), args[2], &g)) {
        ks_reply_zero(out);
        return 0;
    }
    for (uint32_t i = 3; i < argc; i++)
        /* All IDs are validated first, so that an error acknowledges nothing. */
        if (!ks_read_stream_id(args[i], &id, out))
            return 0;
    edit change = edit_entry(k, e, KV_STREAM, call, out);
    for (uint32_t i = 3; i < argc; i++)
        if (ks_parse_stream_id(args[i], &id) && stream_pending_remove(change.value, &g, id))
            removed++;
    if (removed > 0)
        stream_group_save(change.value, &g);
    edit_end(&change, removed > 0);
    if (removed > 0)
        ks_notify_changed(k, args[1]);
    return ks_reply_integer(out, removed);
}

/* --- XCLAIM and XAUTOCLAIM ---------------------------------------------------------------------------------------- */

/* The options and the progress of a command that transfers pending entries to a consumer. */
typedef struct claim {
    edit x;
    stream_group group;
    fc_slice name;
    uint64_t consumer; /* 0 until the first entry is claimed, because only then is the consumer created. */
    int64_t min_idle_ms;
    int64_t delivered_ms, deliveries; /* New values for the claimed entries; negative for the default. */
    bool force, just_ids;
    bool changed;
    uint64_t count;
    fc_resp_out claimed;
} claim;

static claim claim_new(const fc_slice *args, const fc_resp_out *out)
{
    return (claim){.name = args[3], .delivered_ms = -1, .deliveries = -1, .claimed = reply_buffer_for(out)};
}

static bool is_idle_enough(const claim *c, const stream_pending *p)
{
    return c->min_idle_ms <= 0 || (int64_t)(c->x.call->now_ms - p->delivered_ms) >= c->min_idle_ms;
}

/* Gives the pending entry `p`, whose stream entry is at `at`, to the claiming consumer, and adds it to the reply. The
 * consumer is created at its first claim. Negative options in `c` were not given. */
static void transfer(claim *c, stream_pending p, list_pos at)
{
    bool created = false;
    uint64_t now_ms = c->x.call->now_ms;
    if (c->consumer == 0) /* Consumers are numbered from 1, so it has not been looked up yet. */
        c->consumer = stream_consumer_touch(c->x.value, &c->group, c->name, now_ms, &created);
    if (created)
        ks_notify(c->x.k, FC_NOTIFY_STREAM, "xgroup-createconsumer", entry_key(c->x.e));
    p.consumer = c->consumer;
    /* IDLE or TIME may set the delivery time, but not to the future. */
    bool has_past_time = c->delivered_ms >= 0 && (uint64_t)c->delivered_ms < now_ms;
    p.delivered_ms = has_past_time ? (uint64_t)c->delivered_ms : now_ms;
    if (c->deliveries >= 0)
        p.deliveries = (uint64_t)c->deliveries;
    else if (!c->just_ids) /* JUSTID does not count as a delivery. */
        p.deliveries++;
    stream_pending_put(c->x.value, &c->group, &p);
    if (c->just_ids)
        stream_reply_id(p.id, &c->claimed);
    else
        stream_reply(c->x.value, at, &c->claimed);
    c->count++;
    c->changed = true;
}

/* Saves the group, ends the edit, and replies with the array of claimed entries. */
static void finish_claim(claim *c, fc_resp_out *out)
{
    if (c->changed) {
        stream_group_save(c->x.value, &c->group);
        ks_notify_changed(c->x.k, entry_key(c->x.e));
    }
    edit_end(&c->x, c->changed);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, c->count);
    ks_reply_buffered(out, &c->claimed);
}

static bool read_claim_number(fc_slice text, const char *option, int64_t *v, fc_resp_out *out)
{
    if (!ks_read_integer(text, v))
        return reply_errorf(out, "ERR Invalid %s argument for XCLAIM", option);
    return true;
}

/* Parses the option of XCLAIM at args[*i], leaving *i on its last argument. */
static bool read_claim_option(const fc_slice *args, uint32_t argc, uint32_t *i, const fc_call *call, claim *c,
                              stream_id *last_id, fc_resp_out *out)
{
    fc_slice option = args[*i];
    if (fc_arg_is(option, "force")) {
        c->force = true;
        return true;
    }
    if (fc_arg_is(option, "justid")) {
        c->just_ids = true;
        return true;
    }
    if (*i + 1 < argc) {
        *i += 1;
        fc_slice value = args[*i];
        if (fc_arg_is(option, "time"))
            return read_claim_number(value, "TIME option", &c->delivered_ms, out);
        if (fc_arg_is(option, "retrycount"))
            return read_claim_number(value, "RETRYCOUNT option", &c->deliveries, out);
        if (fc_arg_is(option, "lastid"))
            return ks_read_stream_id(value, last_id, out);
        if (fc_arg_is(option, "idle")) {
            int64_t idle_ms;
            if (!read_claim_number(value, "IDLE option", &idle_ms, out))
                return false;
            /* Unsigned arithmetic avoids undefined overflow. `transfer` replaces a negative or future time with the
             * present. */
            c->delivered_ms = (int64_t)(call->now_ms - (uint64_t)idle_ms);
            return true;
        }
    }
    return reply_errorf(out, "ERR Unrecognized XCLAIM option '%.*s'", QUOTED(option, QUOTED_MAX));
}

/* Claims one entry for XCLAIM. If it has been deleted from the stream, it only stops being pending. */
static void claim_id(claim *c, stream_id id)
{
    list_pos at;
    if (!stream_find(c->x.value, id, &at)) {
        c->changed |= stream_pending_remove(c->x.value, &c->group, id);
        return;
    }
    stream_pending p = {.id = id, .deliveries = 1}; /* What FORCE creates if the entry is not pending. */
    bool is_pending = stream_pending_find(c->x.value, &c->group, id, &p);
    bool may_claim = is_pending ? is_idle_enough(c, &p) : c->force;
    if (may_claim)
        transfer(c, p, at);
}

/* Implements `XCLAIM key group consumer min-idle-time id... [options]`. The options start at the first argument that is
 * not an ID. */
int ks_cmd_xclaim(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    claim c = claim_new(args, out);
    stream_id id;
    stream_id last_id = STREAM_ID_MIN;
    const uint32_t ids_at = 5;
    uint32_t options_at = ids_at;
    entry *e = ks_find_stream_group(k, args, call, &c.group, out);
    if (e == NULL || !read_claim_number(args[4], "min-idle-time", &c.min_idle_ms, out))
        return 0;
    while (options_at < argc && ks_parse_stream_id(args[options_at], &id))
        options_at++;
    for (uint32_t i = options_at; i < argc; i++)
        if (!read_claim_option(args, argc, &i, call, &c, &last_id, out))
            return 0;
    /* Only FORCE can make entries pending that were not. */
    uint32_t new_entries_max = c.force ? options_at - ids_at : 0;
    uint64_t growth = stream_pending_growth(entry_value(e), &c.group, c.name, new_entries_max);
    if (!ks_reserve_memory(k, growth, call, out))
        return 0;
    c.x = edit_entry(k, e, KV_STREAM, call, out);
    /* LASTID can only move the group's last delivered ID forward. */
    c.changed = stream_compare(last_id, c.group.last_id) > 0;
    if (c.changed)
        c.group.last_id = last_id;
    for (uint32_t i = ids_at; i < options_at; i++)
        if (ks_parse_stream_id(args[i], &id))
            claim_id(&c, id);
    finish_claim(&c, out);
    return 0;
}

#define AUTOCLAIM_DEFAULT_COUNT 100
#define AUTOCLAIM_SCAN_FACTOR 10 /* XAUTOCLAIM examines at most this many times COUNT pending entries. */

/* Parses JUSTID and COUNT. The bound on COUNT keeps its product with AUTOCLAIM_SCAN_FACTOR from overflowing. */
static bool read_autoclaim_options(const fc_slice *args, uint32_t argc, claim *c, int64_t *limit, fc_resp_out *out)
{
    for (uint32_t i = 6; i < argc; i++) {
        if (fc_arg_is(args[i], "justid")) {
            c->just_ids = true;
            continue;
        }
        if (i + 1 == argc || !fc_arg_is(args[i], "count"))
            return ks_reply_syntax(out);
        i++;
        /* The upper bound is that of Redis. */
        if (!ks_read_integer(args[i], limit) || *limit < 1 || *limit > INT64_MAX / 16)
            return ks_reply_error(out, "ERR COUNT must be > 0");
    }
    return true;
}

static bool first_pending_from(const claim *c, stream_id from, stream_pending *p)
{
    stream_iter it = stream_pending_from(c->x.value, &c->group, /*consumer=*/0, from);
    return stream_next_pending(&it, p);
}

/* Implements XAUTOCLAIM. It replies with the ID at which to continue (0-0 at the end), the claimed entries, and the IDs
 * that were pending but have been deleted from the stream. */
int ks_cmd_xautoclaim(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    claim c = claim_new(args, out);
    stream_id from;
    stream_pending p;
    int64_t limit = AUTOCLAIM_DEFAULT_COUNT;
    if (!ks_read_integer(args[4], &c.min_idle_ms))
        return ks_reply_error(out, "ERR Invalid min-idle-time argument for XAUTOCLAIM");
    if (!ks_read_stream_bound(args[5], /*upper=*/false, &from, out))
        return 0;
    if (!read_autoclaim_options(args, argc, &c, &limit, out))
        return 0;
    entry *e = ks_find_stream_group(k, args, call, &c.group, out);
    if (e == NULL)
        return 0;
    /* Only the consumer may be new. The claimed entries are already pending. */
    uint64_t growth = stream_pending_growth(entry_value(e), &c.group, c.name, /*entries=*/0);
    if (!ks_reserve_memory(k, growth, call, out))
        return 0;
    c.x = edit_entry(k, e, KV_STREAM, call, out);
    fc_resp_out deleted = reply_buffer_for(out);
    uint64_t deleted_count = 0;
    bool more = first_pending_from(&c, from, &p);
    int64_t scan_limit = limit * AUTOCLAIM_SCAN_FACTOR;
    for (int64_t scanned = 0; more && scanned < scan_limit; scanned++) {
        if (c.count + deleted_count >= (uint64_t)limit)
            break;
        list_pos at;
        if (!stream_find(c.x.value, p.id, &at)) {
            c.changed |= stream_pending_remove(c.x.value, &c.group, p.id);
            stream_reply_id(p.id, &deleted);
            deleted_count++;
        } else if (is_idle_enough(&c, &p)) {
            transfer(&c, p, at);
        }
        /* A change invalidates iterators, so search again from the next ID. */
        more = stream_id_increment(&p.id) && first_pending_from(&c, p.id, &p);
    }
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 3);
    stream_reply_id(more ? p.id : STREAM_ID_MIN, out);
    finish_claim(&c, out);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, deleted_count);
    ks_reply_buffered(out, &deleted);
    return 0;
}

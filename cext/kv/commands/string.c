/* String commands. SET supports the options of Redis 7.0, and IFEQ (compare-and-set) of Valkey 8.1. */
#include "commands.h"
#include "expire.h"
#include "fc/base/slice.h"
#include "rows.h"

static int get(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    entry *e = ks_find_typed(k, args[1], KV_STRING, call, out, fc_resp_put_null);
    if (e != NULL)
        ks_reply_text(out, string_of(e));
    return 0;
}

/* --- options of SET and GETEX ------------------------------------------------------------------------------------- */

enum { IFEQ = 4, GET = 8, KEEPTTL = 16, PERSIST = 32, TIMES = 64 }; /* With NX and XX. */

typedef struct options {
    unsigned given;
    fc_slice expected; /* The value that IFEQ compares with. */
    fc_slice time;     /* The argument of EX, PX, EXAT or PXAT. */
    time_unit unit;
    bool from_now;
} options;

/* Parses EX, PX, EXAT or PXAT, leaving *at on its value. Returns false for any other word, or for a conflict. */
static bool read_time_option(const fc_slice *args, uint32_t argc, uint32_t *at, options *o)
{
    static const struct {
        const char *word;
        time_unit unit;
        bool from_now;
    } TIME_OPTIONS[] = {
        {"ex", SECONDS, true}, {"px", MILLISECONDS, true}, {"exat", SECONDS, false}, {"pxat", MILLISECONDS, false}};
    for (size_t i = 0; i < FC_ARRAY_LEN(TIME_OPTIONS); i++) {
        if (!fc_arg_is(args[*at], TIME_OPTIONS[i].word))
            continue;
        if (*at + 1 == argc || (o->given & (KEEPTTL | PERSIST)))
            return false;
        bool is_repeated = o->given & TIMES;
        bool is_same_option = o->unit == TIME_OPTIONS[i].unit && o->from_now == TIME_OPTIONS[i].from_now;
        if (is_repeated && !is_same_option)
            return false;
        o->given |= TIMES;
        *at += 1;
        o->time = args[*at];
        o->unit = TIME_OPTIONS[i].unit;
        o->from_now = TIME_OPTIONS[i].from_now;
        return true;
    }
    return false;
}

/* Returns the flag of an option other than a time. Returns 0 unless it is `allowed` and compatible with those `given`.
 */
static unsigned option_named(fc_slice word, unsigned allowed, unsigned given)
{
    static const struct {
        const char *word;
        unsigned option, excludes;
    } OPTIONS[] = {{"nx", NX, XX | IFEQ}, {"xx", XX, NX | IFEQ},       {"ifeq", IFEQ, NX | XX},
                   {"get", GET, 0},       {"keepttl", KEEPTTL, TIMES}, {"persist", PERSIST, TIMES}};
    for (size_t i = 0; i < FC_ARRAY_LEN(OPTIONS); i++) {
        bool is_possible = (OPTIONS[i].option & allowed) && !(OPTIONS[i].excludes & given);
        if (is_possible && fc_arg_is(word, OPTIONS[i].word))
            return OPTIONS[i].option;
    }
    return 0;
}

/* Parses SET-style options, starting at args[at]. EX, PX, EXAT and PXAT are always recognized; `allowed` is a bit mask
 * of the other options to accept. Returns false after an error reply. */
static bool read_options(const fc_slice *args, uint32_t argc, uint32_t at, unsigned allowed, options *o,
                         fc_resp_out *out)
{
    *o = (options){0};
    for (; at < argc; at++) {
        unsigned option = option_named(args[at], allowed, o->given);
        if (option == 0 && !read_time_option(args, argc, &at, o))
            return ks_reply_syntax(out);
        if (option == IFEQ) {
            at++;
            if (at == argc)
                return ks_reply_syntax(out);
            o->expected = args[at];
        }
        o->given |= option;
    }
    return true;
}

/* Stores the requested expiry time in *at_ms, or 0 if there is none. Returns false after an error reply. */
static bool read_time(const options *o, const char *command, const fc_call *call, int64_t *at_ms, fc_resp_out *out)
{
    *at_ms = 0;
    if (!(o->given & TIMES))
        return true;
    if (!ks_read_expiry(o->time, o->unit, o->from_now, command, call, at_ms, out))
        return false;
    /* The argument itself must be positive, whether it is a TTL or a Unix time. */
    int64_t base_ms = o->from_now ? (int64_t)call->now_ms : 0;
    if (*at_ms <= base_ms)
        return ks_reply_bad_expiry(out, command);
    return true;
}

static entry *put(fc_keyspace *k, fc_slice key, entry *e, fc_slice value, bool keep_ttl, const fc_call *call)
{
    e = ks_put_string(k, key, e, value, keep_ttl, call);
    if (FC_UNLIKELY(k->observed))
        ks_notify(k, FC_NOTIFY_STRING, "set", key);
    return e;
}

/* Sets the expiry time. If that time has passed, the key expires at once. */
static void expire_at(fc_keyspace *k, entry *e, int64_t at_ms, const fc_call *call)
{
    ks_notify(k, FC_NOTIFY_GENERIC, "expire", entry_key(e));
    if (at_ms <= (int64_t)time_of(k, call->now_ms))
        ks_expire_entry(k, e);
    else
        ks_set_expiry(k, e, (uint64_t)at_ms);
}

/* Returns the entry of a string that the command reads and may then change. Replies with null if the key is missing,
 * or with WRONGTYPE, and returns NULL. */
static entry *read_string(fc_keyspace *k, fc_slice key, const fc_call *call, fc_resp_out *out)
{
    entry *e = ks_find_source(k, key, call);
    if (e == NULL)
        fc_resp_put_null(out);
    return ks_check_type(e, KV_STRING, out) ? e : NULL;
}

/* --- SET and related commands ------------------------------------------------------------------------------------- */

/* Returns whether NX, XX or IFEQ forbids SET to write the key, whose entry is `e` or NULL. */
static inline bool is_refused(const options *o, const entry *e)
{
    if (e == NULL)
        return o->given & (XX | IFEQ);
    if (o->given & NX)
        return true;
    return (o->given & IFEQ) && !fc_slice_equal(string_of(e), o->expected);
}

static int set(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    options o = {0};
    int64_t at_ms = 0;
    if (argc > 3) {
        if (!read_options(args, argc, /*at=*/3, NX | XX | IFEQ | GET | KEEPTTL, &o, out))
            return 0;
        if (!read_time(&o, "set", call, &at_ms, out))
            return 0;
    }
    bool returns_old = o.given & GET;
    entry *e = returns_old ? ks_find_source(k, args[1], call) : ks_find(k, args[1], call);
    if (e != NULL && e->type != KV_STRING && (o.given & (GET | IFEQ)))
        return ks_reply_wrong_type(out);
    bool refused = is_refused(&o, e);
    if (returns_old && e != NULL)
        ks_reply_text(out, string_of(e));
    else if (returns_old || refused)
        fc_resp_put_null(out);
    else
        ks_reply_ok(out);
    if (!refused) {
        e = put(k, args[1], e, args[2], o.given & KEEPTTL, call);
        if (at_ms != 0) /* A time option was given. */
            expire_at(k, e, at_ms, call);
    }
    return 0;
}

static int setnx(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    bool absent = ks_find(k, args[1], call) == NULL;
    if (absent)
        put(k, args[1], NULL, args[2], /*keep_ttl=*/false, call);
    return ks_reply_integer(out, absent);
}

static int set_with_ttl(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                        const char *name, time_unit unit)
{
    const options o = {.given = TIMES, .time = args[2], .unit = unit, .from_now = true};
    int64_t at_ms;
    if (!read_time(&o, name, call, &at_ms, out))
        return 0;
    entry *e = ks_find(k, args[1], call);
    e = put(k, args[1], e, args[3], /*keep_ttl=*/false, call);
    expire_at(k, e, at_ms, call);
    return ks_reply_ok(out);
}

static KS_VARIANT(setex, set_with_ttl, "setex", SECONDS);
static KS_VARIANT(psetex, set_with_ttl, "psetex", MILLISECONDS);

static int getset(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    entry *e = ks_find_source(k, args[1], call);
    if (!ks_check_type(e, KV_STRING, out))
        return 0;
    if (e != NULL)
        ks_reply_text(out, string_of(e));
    else
        fc_resp_put_null(out);
    put(k, args[1], e, args[2], /*keep_ttl=*/false, call);
    return 0;
}

static int getdel(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    entry *e = read_string(k, args[1], call, out);
    if (e != NULL) {
        ks_reply_text(out, string_of(e));
        ks_delete_key(k, e);
    }
    return 0;
}

/* Implements GETEX. A time in the past deletes the key. `at_ms` is 0 without a time option, which for PERSIST removes
 * the TTL. */
static int getex(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    options o;
    int64_t at_ms;
    if (!read_options(args, argc, /*at=*/2, PERSIST, &o, out))
        return 0;
    entry *e = read_string(k, args[1], call, out);
    if (e == NULL || !read_time(&o, "getex", call, &at_ms, out))
        return 0;
    ks_reply_text(out, string_of(e));
    if (at_ms != 0 && at_ms <= (int64_t)time_of(k, call->now_ms)) {
        ks_delete_key(k, e);
    } else if (at_ms != 0 || ((o.given & PERSIST) && entry_expires(e) != 0)) {
        /* Nothing lies between these calls: the first saves the old state, and the second sets the key's version. */
        ks_before_change(k, e);
        ks_after_change(e, call);
        ks_set_expiry(k, e, (uint64_t)at_ms);
        ks_notify(k, FC_NOTIFY_GENERIC, at_ms != 0 ? "expire" : "persist", args[1]);
    }
    return 0;
}

static int delifeq(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    entry *e = ks_find_typed(k, args[1], KV_STRING, call, out, ks_reply_zero);
    if (e == NULL)
        return 0;
    bool same = fc_slice_equal(string_of(e), args[2]);
    if (same)
        ks_delete_key(k, e);
    return ks_reply_integer(out, same);
}

/* --- multi-key commands ------------------------------------------------------------------------------------------- */

static int mget(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    fc_keyspace_prefetch(k, call->db, args + 1, argc - 1);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, argc - 1);
    for (uint32_t i = 1; i < argc; i++) {
        entry *e = ks_find(k, args[i], call);
        if (e != NULL && e->type == KV_STRING)
            ks_reply_text(out, string_of(e));
        else
            fc_resp_put_null(out);
    }
    return 0;
}

static void set_pairs(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call)
{
    for (uint32_t i = 1; i < argc; i += 2)
        put(k, args[i], ks_find(k, args[i], call), args[i + 1], /*keep_ttl=*/false, call);
}

static int mset(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    if (argc % 2 == 0)
        return ks_reply_error(out, "ERR wrong number of arguments for 'mset' command");
    set_pairs(k, args, argc, call);
    return ks_reply_ok(out);
}

static int msetnx(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    if (argc % 2 == 0) /* The command's name and complete pairs make an odd number. */
        return ks_reply_error(out, "ERR wrong number of arguments for 'msetnx' command");
    bool all_absent = true;
    for (uint32_t i = 1; i < argc && all_absent; i += 2)
        all_absent = ks_find(k, args[i], call) == NULL;
    if (all_absent)
        set_pairs(k, args, argc, call);
    return ks_reply_integer(out, all_absent);
}

const fc_command ks_string_commands[] = {
    KS_COMMAND("delifeq", 3, delifeq, "fastcore", "key value",
               "Delete a key if it holds the given string (as in Valkey 9)", WRITE | FAST, GROUP_STRING,
               .keys = {KEY(1, POPS)}),
    KS_COMMAND("get", 2, get, "1.0.0", "key", "Get the string value of a key", READONLY | FAST, GROUP_STRING,
               .keys = {KEY(1, READS)}),
    KS_COMMAND("getdel", 2, getdel, "6.2.0", "key", "Get a string value and delete its key", WRITE | FAST, GROUP_STRING,
               .keys = {KEY(1, POPS)}),
    KS_COMMAND("getex", -2, getex, "6.2.0",
               "key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST]",
               "Get a string value and optionally set its expiry", WRITE | FAST, GROUP_STRING,
               .keys = {KEY(1, UPDATES | KEY_ACCESS)}),
    KS_COMMAND("getset", 3, getset, "1.0.0", "key value", "Set a string value and return the previous one",
               GROWS | FAST, GROUP_STRING, .keys = {KEY(1, UPDATES | KEY_ACCESS)}),
    KS_COMMAND("mget", -2, mget, "1.0.0", "key...", "Get the string values of several keys", READONLY | FAST,
               GROUP_STRING, .keys = {KEYS(1, -1, 1, READS)}, .tips = REQUEST("multi_shard")),
    KS_COMMAND("mset", -3, mset, "1.0.1", "(key value)...", "Set several strings", GROWS, GROUP_STRING,
               .keys = {KEYS(1, -1, 2, OVERWRITES)}, .tips = REQUEST("multi_shard") RESPONSE("all_succeeded")),
    KS_COMMAND("msetnx", -3, msetnx, "1.0.1", "(key value)...", "Set several strings if none of the keys exists", GROWS,
               GROUP_STRING, .keys = {KEYS(1, -1, 2, KEY_OW | KEY_INSERT)},
               .tips = REQUEST("multi_shard") RESPONSE("agg_min")),
    KS_COMMAND("psetex", 4, psetex, "2.6.0", "key milliseconds value",
               "Set a string value with a time to live in milliseconds", GROWS, GROUP_STRING,
               .keys = {KEY(1, OVERWRITES)}),
    KS_COMMAND("set", -3, set, "1.0.0",
               "key value [NX|XX|IFEQ comparison-value] [GET] [EX seconds|PX milliseconds|EXAT unix-time-seconds|"
               "PXAT unix-time-milliseconds|KEEPTTL]",
               "Set the string value of a key", GROWS, GROUP_STRING,
               .keys = {KEY(1, KEY_RW | KEY_ACCESS | KEY_UPDATE | KEY_VARIABLE)}, .find_keys = ks_find_set_keys),
    KS_COMMAND("setex", 4, setex, "2.0.0", "key seconds value", "Set a string value with a time to live in seconds",
               GROWS, GROUP_STRING, .keys = {KEY(1, OVERWRITES)}),
    KS_COMMAND("setnx", 3, setnx, "1.0.0", "key value", "Set a string if the key does not exist", GROWS | FAST,
               GROUP_STRING, .keys = {KEY(1, KEY_OW | KEY_INSERT)}),
    {0},
};

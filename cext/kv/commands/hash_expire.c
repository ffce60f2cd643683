/* The commands that take a FIELDS list: hash field expiry (Redis 7.4), and HGETDEL, HGETEX and HSETEX (Redis 8.0). */
#include "commands.h"
#include "expire.h"
#include "kv/keyspace/edit.h"
#include "rows.h"

/* The bits of these options follow those of the conditions in expire.h. */
enum { FNX = 16, FXX = 32, EX = 64, PX = 128, EXAT = 256, PXAT = 512, PERSIST = 1024, KEEPTTL = 2048 };
enum { CONDITIONS = NX | XX | GT | LT, TIMES = EX | PX | EXAT | PXAT };
static const char *const OPTIONS[] = {"nx", "xx", "gt",   "lt",   "fnx",     "fxx",
                                      "ex", "px", "exat", "pxat", "persist", "keepttl"};

/* The replies for one field. */
enum { NO_FIELD = -2, NO_TTL = -1, REFUSED = 0, CHANGED = 1, DELETED = 2 };

typedef struct request {
    const char *command;
    unsigned allowed, options;
    const fc_slice *fields; /* For HSETEX, fields and values alternate. */
    uint32_t count;
    int64_t at_ms;
} request;

/* --- arguments. These functions return false after an error reply. ------------------------------------------------ */

/* Parses the argument of `option` (EX, PX, EXAT or PXAT) into r->at_ms. Returns false after an error reply. */
static bool read_time(request *r, fc_slice text, unsigned option, const fc_call *call, fc_resp_out *out)
{
    if (ks_read_integer(text, &r->at_ms) && r->at_ms < 0)
        return ks_reply_error(out, "ERR invalid expire time, must be >= 0");
    time_unit unit = option & (EX | EXAT) ? SECONDS : MILLISECONDS;
    bool from_now = option & (EX | PX);
    if (!ks_read_expiry(text, unit, from_now, r->command, call, &r->at_ms, out))
        return false;
    if (r->at_ms > DICT_DEADLINE_MAX)
        return ks_reply_bad_expiry(out, r->command);
    return true;
}

/* Returns the flag of an option, or 0 if the word is unknown. */
static unsigned option_named(fc_slice word)
{
    for (unsigned i = 0; i < FC_ARRAY_LEN(OPTIONS); i++)
        if (fc_arg_is(word, OPTIONS[i]))
            return 1u << i;
    return 0;
}

/* Adds an option to the request and stores its flag in *option, unless it conflicts with an earlier one. */
static bool add_option(request *r, fc_slice word, unsigned *option, fc_resp_out *out)
{
    char text[160];
    *option = option_named(word) & r->allowed;
    if (*option == 0) {
        int shown_bytes = (int)(word.n < 128 ? word.n : 128);
        snprintf(text, sizeof text, "ERR unknown argument: %.*s", shown_bytes, word.p);
        return ks_reply_error(out, text);
    }
    /* A command that allows conditions allows nothing else, so any other option so far is another condition. */
    if ((*option & CONDITIONS) && (r->options & ~*option))
        return ks_reply_error(out, "ERR Multiple condition flags specified");
    if ((*option & (FNX | FXX)) && (r->options & (FNX | FXX)))
        return ks_reply_error(out, "ERR Only one of FXX or FNX arguments can be specified");
    const unsigned ttl_options = TIMES | PERSIST | KEEPTTL;
    if ((*option & ttl_options) && (r->options & ttl_options)) {
        snprintf(text, sizeof text, "ERR Only one of EX, PX, EXAT, PXAT or %s arguments can be specified",
                 r->allowed & PERSIST ? "PERSIST" : "KEEPTTL");
        return ks_reply_error(out, text);
    }
    r->options |= *option;
    return true;
}

/* Parses `numfields field...` from the `argc` arguments that follow FIELDS. Each field takes `step` arguments. */
static bool read_field_list(request *r, const fc_slice *args, uint32_t argc, uint32_t step, fc_resp_out *out)
{
    if (r->fields != NULL)
        return ks_reply_error(out, "ERR FIELDS keyword specified multiple times");
    if (argc == 0)
        return ks_reply_error(out, "ERR wrong number of arguments");
    /* Redis words this error differently for the HEXPIRE family, which alone allows NX. */
    const char *bad_count =
        r->allowed & NX ? "ERR Parameter `numFields` should be greater than 0" : "ERR invalid number of fields";
    int64_t count;
    if (!ks_read_integer(args[0], &count) || count < 1 || count > INT32_MAX)
        return ks_reply_error(out, bad_count);
    if (count > (argc - 1) / step)
        return ks_reply_error(out, "ERR wrong number of arguments");
    r->fields = args + 1;
    r->count = (uint32_t)count;
    return true;
}

/* Parses options and the FIELDS list, in any order. Each field takes `step` arguments. */
static bool read_request(request *r, const fc_slice *args, uint32_t argc, uint32_t step, const fc_call *call,
                         fc_resp_out *out)
{
    for (uint32_t i = 0; i < argc; i++) {
        if (fc_arg_is(args[i], "fields")) {
            if (!read_field_list(r, args + i + 1, argc - i - 1, step, out))
                return false;
            i += 1 + r->count * step; /* Skip the count and the fields. */
            continue;
        }
        unsigned option;
        if (!add_option(r, args[i], &option, out))
            return false;
        if (option & TIMES) {
            i++;
            if (i == argc)
                return ks_reply_error(out, "ERR missing expire time");
            if (!read_time(r, args[i], option, call, out))
                return false;
        }
    }
    if (r->fields == NULL)
        return ks_reply_error(out, "ERR missing FIELDS argument");
    return true;
}

/* Parses the arguments of a command that has no options. */
static bool read_fields(request *r, const fc_slice *args, uint32_t argc, fc_resp_out *out)
{
    int64_t count;
    r->fields = args + 4;
    r->count = argc - 4;
    if (!fc_arg_is(args[2], "fields"))
        return ks_reply_error(out, "ERR Mandatory argument FIELDS is missing or not at the right position");
    if (!ks_read_at_least(args[3], /*min=*/1, "ERR Number of fields must be a positive integer", &count, out))
        return false;
    if (count != r->count)
        return ks_reply_error(out, "ERR The `numfields` parameter must match the number of arguments");
    return true;
}

/* --- commands ----------------------------------------------------------------------------------------------------- */

/* Removes a field's TTL if the request has PERSIST, and otherwise sets it. A time in the past deletes the field.
 * Returns the reply code for the field. */
static int change_field(dict *d, fc_slice field, const request *r, uint64_t now_ms)
{
    int64_t current = (int64_t)dict_deadline(d, field);
    if ((r->options & PERSIST) && current == 0)
        return NO_TTL;
    if (!ks_meets_conditions(r->options, current, r->at_ms))
        return REFUSED;
    if (!(r->options & PERSIST) && r->at_ms <= (int64_t)now_ms) {
        dict_remove(d, field);
        return DELETED;
    }
    dict_set_deadline(d, field, (uint64_t)r->at_ms); /* With PERSIST, at_ms is 0, which removes the TTL. */
    return CHANGED;
}

/* Changes the fields of the hash `e`, which may be NULL. Replies with their old values, or with what has happened. */
static int change_fields(fc_keyspace *k, entry *e, const request *r, bool replies_values, const fc_call *call,
                         fc_resp_out *out)
{
    edit change = e != NULL ? edit_entry(k, e, KV_HASH, call, out) : (edit){0};
    const char *event = NULL;
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, r->count);
    for (uint32_t i = 0; i < r->count; i++) {
        fc_slice value;
        bool exists = e != NULL && dict_find(change.value, r->fields[i], &value);
        if (replies_values && exists)
            ks_reply_text(out, value);
        else if (replies_values)
            fc_resp_put_null(out);
        int outcome = exists ? REFUSED : NO_FIELD;
        if (exists && r->options) /* HGETEX without options only reads. */
            outcome = change_field(change.value, r->fields[i], r, time_of(k, call->now_ms));
        if (!replies_values)
            fc_resp_put_integer(out, outcome);
        if (outcome == DELETED)
            event = "hdel";
        else if (outcome == CHANGED)
            event = r->options & PERSIST ? "hpersist" : "hexpire";
    }
    if (e != NULL)
        edit_end_with_event(&change, event != NULL, event);
    return 0;
}

/* Implements the HEXPIRE family. `time_option` (EX, PX, EXAT or PXAT) tells how to read the time in args[2]. */
static int expire_by(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                     const char *name, unsigned time_option)
{
    request r = {.command = name, .allowed = CONDITIONS};
    entry *e = ks_find(k, args[1], call);
    if (!ks_check_type(e, KV_HASH, out) || !read_time(&r, args[2], time_option, call, out) ||
        !read_request(&r, args + 3, argc - 3, /*step=*/1, call, out))
        return 0;
    r.options |= time_option;
    return change_fields(k, e, &r, /*replies_values=*/false, call, out);
}

static KS_VARIANT(hexpire, expire_by, "hexpire", EX);
static KS_VARIANT(hpexpire, expire_by, "hpexpire", PX);
static KS_VARIANT(hexpireat, expire_by, "hexpireat", EXAT);
static KS_VARIANT(hpexpireat, expire_by, "hpexpireat", PXAT);

/* Implements the commands that apply a fixed `option` to their fields, and HGETEX, for which it is 0. */
static int change_by(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                     unsigned option, bool replies_values)
{
    request r = {.command = "hgetex", .allowed = TIMES | PERSIST, .options = option};
    entry *e = ks_find(k, args[1], call);
    if (!ks_check_type(e, KV_HASH, out))
        return 0;
    bool is_valid =
        option ? read_fields(&r, args, argc, out) : read_request(&r, args + 2, argc - 2, /*step=*/1, call, out);
    if (is_valid)
        change_fields(k, e, &r, replies_values, call, out);
    return 0;
}

static KS_VARIANT(hpersist, change_by, PERSIST, false);
static KS_VARIANT(hgetdel, change_by, PXAT, true); /* The time 0 is in the past. */
static KS_VARIANT(hgetex, change_by, 0, true);

/* Returns whether HSETEX may set its fields: FNX requires that none of them exists, and FXX that all do. */
static bool may_set_fields(const dict *d, const request *r)
{
    if (!(r->options & (FNX | FXX)))
        return true;
    bool must_exist = !(r->options & FNX);
    for (uint32_t i = 0; i < r->count; i++)
        if (dict_find(d, r->fields[2 * i], NULL) != must_exist) /* Names and values alternate. */
            return false;
    return true;
}

/* Implements HSETEX, which sets all of its fields or none, and then their expiry. r.fields alternates names and
 * values. */
static int hsetex(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    request r = {.command = "hsetex", .allowed = FNX | FXX | TIMES | KEEPTTL};
    if (!read_request(&r, args + 2, argc - 2, /*step=*/2, call, out))
        return 0;
    edit change = edit_begin(k, args[1], KV_HASH, call, out);
    if (change.value == NULL)
        return 0;
    bool may_set = may_set_fields(change.value, &r);
    for (uint32_t i = 0; may_set && i < r.count; i++) {
        dict_put(change.value, r.fields[2 * i], r.fields[2 * i + 1]);
        if (!(r.options & (TIMES | KEEPTTL))) /* As with HSET, a new value removes the field's TTL. */
            dict_set_deadline(change.value, r.fields[2 * i], /*at_ms=*/0);
    }
    edit_end_with_event(&change, may_set, "hset");
    if (may_set && (r.options & TIMES)) { /* This is a second change, with a keyspace event of its own. */
        change = edit_begin(k, args[1], KV_HASH, call, out);
        for (uint32_t i = 0; i < r.count; i++)
            change_field(change.value, r.fields[2 * i], &r, time_of(k, call->now_ms));
        bool is_past = r.at_ms <= (int64_t)time_of(k, call->now_ms);
        edit_end_with_event(&change, /*is_changed=*/true, is_past ? "hdel" : "hexpire");
    }
    return ks_reply_integer(out, may_set);
}

/* Implements HTTL and HPTTL if `from_now` is set, and otherwise HEXPIRETIME and HPEXPIRETIME. */
static int reply_times(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                       time_unit unit, bool from_now)
{
    request r;
    const entry *e = ks_find(k, args[1], call);
    if (!ks_check_type(e, KV_HASH, out) || !read_fields(&r, args, argc, out))
        return 0;
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, r.count);
    for (uint32_t i = 0; i < r.count; i++) {
        bool exists = e != NULL && dict_find(e->value, r.fields[i], NULL);
        if (!exists) {
            fc_resp_put_integer(out, NO_FIELD);
            continue;
        }
        uint64_t deadline_ms = dict_deadline(e->value, r.fields[i]);
        uint64_t origin_ms = from_now ? ttl_clock_of(k, call) : 0;
        uint64_t rounded_up = deadline_ms > origin_ms ? (deadline_ms - origin_ms + unit - 1) / unit : 0;
        fc_resp_put_integer(out, deadline_ms == 0 ? NO_TTL : (int64_t)rounded_up);
    }
    return 0;
}

static KS_VARIANT(httl, reply_times, SECONDS, true);
static KS_VARIANT(hpttl, reply_times, MILLISECONDS, true);
static KS_VARIANT(hexpiretime, reply_times, SECONDS, false);
static KS_VARIANT(hpexpiretime, reply_times, MILLISECONDS, false);

#define FIELDS " FIELDS numfields field..."
#define EXPIRY "EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds"
#define SETTER(name, time, summary)                                                                              \
    KS_COMMAND(#name, -6, name, "7.4.0", "key " time " [NX|XX|GT|LT]" FIELDS, summary, WRITE | FAST, GROUP_HASH, \
               .keys = {KEY(1, UPDATES)})
#define GETTER(name, summary, tips_)                                                                                  \
    KS_COMMAND(#name, -5, name, "7.4.0", "key" FIELDS, summary, READONLY | FAST, GROUP_HASH, .keys = {KEY(1, READS)}, \
               .tips = tips_)

const fc_command ks_hash_expire_commands[] = {
    SETTER(hexpire, "seconds", "Set the time to live of hash fields in seconds"),
    SETTER(hpexpire, "milliseconds", "Set the time to live of hash fields in milliseconds"),
    SETTER(hexpireat, "unix-time-seconds", "Set the expiry of hash fields as a Unix time in seconds"),
    SETTER(hpexpireat, "unix-time-milliseconds", "Set the expiry of hash fields as a Unix time in milliseconds"),
    GETTER(httl, "Get the time to live of hash fields in seconds", VARIES),
    GETTER(hpttl, "Get the time to live of hash fields in milliseconds", VARIES),
    GETTER(hexpiretime, "Get the expiry of hash fields as a Unix time in seconds", NULL),
    GETTER(hpexpiretime, "Get the expiry of hash fields as a Unix time in milliseconds", NULL),
    KS_COMMAND("hpersist", -5, hpersist, "7.4.0", "key" FIELDS, "Remove the expiry of hash fields", WRITE | FAST,
               GROUP_HASH, .keys = {KEY(1, UPDATES)}),
    KS_COMMAND("hgetdel", -5, hgetdel, "8.0.0", "key" FIELDS, "Get hash fields and remove them", WRITE | FAST,
               GROUP_HASH, .keys = {KEY(1, POPS)}),
    KS_COMMAND("hgetex", -5, hgetex, "8.0.0", "key [" EXPIRY "|PERSIST]" FIELDS, "Get hash fields and set their expiry",
               WRITE | FAST, GROUP_HASH, .keys = {KEY(1, UPDATES | KEY_ACCESS)}),
    KS_COMMAND("hsetex", -6, hsetex, "8.0.0", "key [FNX|FXX] [" EXPIRY "|KEEPTTL] FIELDS numfields (field value)...",
               "Set hash fields and their expiry", GROWS | FAST, GROUP_HASH, .keys = {KEY(1, UPDATES)}),
    {0},
};

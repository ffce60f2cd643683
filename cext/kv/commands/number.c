/* The INCR and DECR command family. */
#include <math.h>

#include "commands.h"
#include "kv/keyspace/entry.h"
#include "rows.h"

/* Adds `amount` to the integer at the key args[1], which counts as 0 if it is missing. The key keeps its TTL. */
static int add_to(fc_keyspace *k, const fc_slice *args, int64_t amount, const fc_call *call, fc_resp_out *out)
{
    entry *e = ks_find(k, args[1], call);
    int64_t value = 0;
    if (e != NULL && e->type != KV_STRING) {
        ks_reply_wrong_type(out);
    } else if (e != NULL && !ks_read_integer(string_of(e), &value)) {
        ks_reply_not_integer(out);
    } else if (__builtin_add_overflow(value, amount, &value)) {
        ks_reply_error(out, "ERR increment or decrement would overflow");
    } else {
        char text[FC_RESP_INTEGER_MAX];
        ks_put_string(k, args[1], e, (fc_slice){text, fc_resp_format_integer(text, value)}, /*keep=*/true, call);
        ks_notify(k, FC_NOTIFY_STRING, "incrby", args[1]);
        fc_resp_put_integer(out, value);
    }
    return 0;
}

static int incr(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return add_to(k, args, 1, call, out);
}

static int decr(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return add_to(k, args, -1, call, out);
}

static int incrby(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t amount;
    if (!ks_read_integer_or_reply(args[2], &amount, out))
        return 0;
    return add_to(k, args, amount, call, out);
}

static int decrby(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t amount;
    if (!ks_read_integer(args[2], &amount))
        return ks_reply_not_integer(out);
    if (amount == INT64_MIN)
        return ks_reply_error(out, "ERR decrement would overflow");
    return add_to(k, args, -amount, call, out);
}

static int incrbyfloat(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    entry *e = ks_find(k, args[1], call);
    if (e != NULL && e->type != KV_STRING)
        return ks_reply_wrong_type(out);
    long double value = 0;
    if (e != NULL && !ks_read_long_double(string_of(e), &value))
        return ks_reply_not_float(out);
    long double amount;
    if (!ks_read_long_double(args[2], &amount))
        return ks_reply_not_float(out);
    value += amount;
    if (!isfinite(value))
        return ks_reply_error(out, "ERR increment would produce NaN or Infinity");

    char text[LONG_DOUBLE_MAX];
    size_t length = ks_write_long_double(text, value);
    ks_put_string(k, args[1], e, (fc_slice){text, length}, /*keep=*/true, call);
    ks_notify(k, FC_NOTIFY_STRING, "incrbyfloat", args[1]);
    fc_resp_put_blob(out, text, length);
    return 0;
}

const fc_command ks_number_commands[] = {
    KS_COMMAND("decr", 2, decr, "1.0.0", "key", "Decrement an integer value by one", GROWS | FAST, GROUP_STRING,
               .keys = {KEY(1, UPDATES | KEY_ACCESS)}),
    KS_COMMAND("decrby", 3, decrby, "1.0.0", "key decrement", "Decrement an integer value by a given amount",
               GROWS | FAST, GROUP_STRING, .keys = {KEY(1, UPDATES | KEY_ACCESS)}),
    KS_COMMAND("incr", 2, incr, "1.0.0", "key", "Increment an integer value by one", GROWS | FAST, GROUP_STRING,
               .keys = {KEY(1, UPDATES | KEY_ACCESS)}),
    KS_COMMAND("incrby", 3, incrby, "1.0.0", "key increment", "Increment an integer value by a given amount",
               GROWS | FAST, GROUP_STRING, .keys = {KEY(1, UPDATES | KEY_ACCESS)}),
    KS_COMMAND("incrbyfloat", 3, incrbyfloat, "2.6.0", "key increment",
               "Increment a floating-point value by a given amount", GROWS | FAST, GROUP_STRING,
               .keys = {KEY(1, UPDATES | KEY_ACCESS)}),
    {0},
};

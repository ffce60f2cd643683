/* Hash commands. HRANDFIELD is in random_member.c and HSCAN in collection_scan.c. */
#include <math.h>

#include "commands.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/edit.h"
#include "rows.h"

/* Implements HSET, which replies with the number of new fields (`return_count`), and HMSET, which replies OK. */
static int put_all(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                   const char *arity_error, bool return_count)
{
    if (argc % 2) /* The command's name, the key and complete pairs make an even number. */
        return ks_reply_error(out, arity_error);
    edit change = edit_begin(k, args[1], KV_HASH, call, out);
    if (change.value == NULL)
        return 0;
    int64_t added = 0;
    for (uint32_t i = 2; i < argc; i += 2) {
        added += dict_put(change.value, args[i], args[i + 1]);
        dict_set_deadline(change.value, args[i], /*at_ms=*/0); /* As in Redis, a new value removes the field's TTL. */
    }
    edit_end_with_event(&change, /*is_changed=*/true, "hset");
    if (return_count)
        fc_resp_put_integer(out, added);
    else
        ks_reply_ok(out);
    return 0;
}

static KS_VARIANT(hset, put_all, "ERR wrong number of arguments for 'hset' command", true);
static KS_VARIANT(hmset, put_all, "ERR wrong number of arguments for 'hmset' command", false);

static int hsetnx(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    edit change = edit_begin(k, args[1], KV_HASH, call, out);
    if (change.value == NULL)
        return 0;
    bool exists = dict_find(change.value, args[2], NULL);
    if (!exists)
        dict_put(change.value, args[2], args[3]);
    edit_end_with_event(&change, !exists, "hset");
    return ks_reply_integer(out, !exists);
}

/* --- numbers ------------------------------------------------------------------------------------------------------ */

static int hincrby(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t increment;
    int64_t value = 0;
    if (!ks_read_integer_or_reply(args[3], &increment, out))
        return 0;
    edit change = edit_begin(k, args[1], KV_HASH, call, out);
    if (change.value == NULL)
        return 0;
    fc_slice old;
    bool exists = dict_find(change.value, args[2], &old);
    bool changed = false;
    if (exists && !ks_read_integer(old, &value)) {
        ks_reply_error(out, "ERR hash value is not an integer");
    } else if (__builtin_add_overflow(value, increment, &value)) {
        ks_reply_error(out, "ERR increment or decrement would overflow");
    } else {
        char text[FC_RESP_INTEGER_MAX];
        dict_put(change.value, args[2], (fc_slice){text, fc_resp_format_integer(text, value)});
        fc_resp_put_integer(out, value);
        changed = true;
    }
    edit_end_with_event(&change, changed, "hincrby");
    return 0;
}

static int hincrbyfloat(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    long double increment;
    long double value = 0;
    if (!ks_read_long_double(args[3], &increment))
        return ks_reply_not_float(out);
    if (isinf(increment))
        return ks_reply_error(out, "ERR value is NaN or Infinity");
    edit change = edit_begin(k, args[1], KV_HASH, call, out);
    if (change.value == NULL)
        return 0;
    fc_slice old;
    bool exists = dict_find(change.value, args[2], &old);
    bool changed = false;
    if (exists && !ks_read_long_double(old, &value)) {
        ks_reply_error(out, "ERR hash value is not a float");
    } else if (!isfinite(value + increment)) {
        ks_reply_error(out, "ERR increment would produce NaN or Infinity");
    } else {
        char text[LONG_DOUBLE_MAX];
        size_t n = ks_write_long_double(text, value + increment);
        dict_put(change.value, args[2], (fc_slice){text, n});
        fc_resp_put_blob(out, text, n);
        changed = true;
    }
    edit_end_with_event(&change, changed, "hincrbyfloat");
    return 0;
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

/* Returns the hash at `key`, or NULL after replying with `absent` or with a type error. */
static const dict *read_hash(fc_keyspace *k, fc_slice key, const fc_call *call, fc_resp_out *out,
                             void (*absent)(fc_resp_out *out))
{
    entry *e = ks_find_typed(k, key, KV_HASH, call, out, absent);
    return e ? entry_value(e) : NULL;
}

static void reply_value(const dict *d, fc_slice field, fc_resp_out *out)
{
    fc_slice value;
    if (d && dict_find(d, field, &value))
        ks_reply_text(out, value);
    else
        fc_resp_put_null(out);
}

static int hget(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const dict *d = read_hash(k, args[1], call, out, fc_resp_put_null);
    if (d)
        reply_value(d, args[2], out);
    return 0;
}

static int hmget(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    entry *e = ks_find(k, args[1], call);
    if (!ks_check_type(e, KV_HASH, out))
        return 0;
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, argc - 2);
    for (uint32_t i = 2; i < argc; i++)
        reply_value(e ? entry_value(e) : NULL, args[i], out);
    return 0;
}

static int hstrlen(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const dict *d = read_hash(k, args[1], call, out, ks_reply_zero);
    fc_slice value = {0};
    if (d) {
        dict_find(d, args[2], &value);
        fc_resp_put_integer(out, (int64_t)value.n);
    }
    return 0;
}

static int hexists(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const dict *d = read_hash(k, args[1], call, out, ks_reply_zero);
    if (d)
        fc_resp_put_integer(out, dict_find(d, args[2], NULL));
    return 0;
}

static void reply_empty_map(fc_resp_out *out) { fc_resp_put_aggregate(out, FC_RESP_MAP, 0); }

/* Replies with the names, the values or both of a hash. If `d` is NULL, read_hash has already replied. */
static int reply_all(const dict *d, char resp_type, bool with_names, bool with_values, fc_resp_out *out)
{
    if (d == NULL)
        return 0;
    fc_resp_put_aggregate(out, resp_type, dict_count(d));
    dict_item item;
    for (dict_iter iter = {0}; dict_next(d, &iter, &item);) {
        if (with_names)
            ks_reply_text(out, item.name);
        if (with_values)
            ks_reply_text(out, item.value);
    }
    return 0;
}

static int hgetall(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const dict *d = read_hash(k, args[1], call, out, reply_empty_map);
    return reply_all(d, FC_RESP_MAP, /*with_names=*/true, /*with_values=*/true, out);
}

static int hkeys(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const dict *d = read_hash(k, args[1], call, out, ks_reply_empty_array);
    return reply_all(d, FC_RESP_ARRAY, /*with_names=*/true, /*with_values=*/false, out);
}

static int hvals(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const dict *d = read_hash(k, args[1], call, out, ks_reply_empty_array);
    return reply_all(d, FC_RESP_ARRAY, /*with_names=*/false, /*with_values=*/true, out);
}

const fc_command ks_hash_commands[] = {
    KS_COMMAND("hset", -4, hset, "2.0.0", "key (field value)...", "Set fields of a hash", GROWS | FAST, GROUP_HASH,
               .keys = {KEY(1, UPDATES)}),
    KS_COMMAND("hsetnx", 4, hsetnx, "2.0.0", "key field value", "Set a hash field if it does not exist", GROWS | FAST,
               GROUP_HASH, .keys = {KEY(1, INSERTS)}),
    KS_COMMAND("hmset", -4, hmset, "2.0.0", "key (field value)...", "Set fields of a hash (superseded by HSET)",
               GROWS | FAST, GROUP_HASH, .keys = {KEY(1, UPDATES)}),
    KS_COMMAND("hget", 3, hget, "2.0.0", "key field", "Get the value of a hash field", READONLY | FAST, GROUP_HASH,
               .keys = {KEY(1, READS)}),
    KS_COMMAND("hmget", -3, hmget, "2.0.0", "key field...", "Get the values of several hash fields", READONLY | FAST,
               GROUP_HASH, .keys = {KEY(1, READS)}),
    KS_COMMAND("hdel", -3, ks_cmd_hdel, "2.0.0", "key field...", "Remove fields", WRITE | FAST, GROUP_HASH,
               .keys = {KEY(1, DELETES)}),
    KS_COMMAND("hlen", 2, ks_cmd_hlen, "2.0.0", "key", "Get the number of fields in a hash", READONLY | FAST,
               GROUP_HASH, .keys = {KEY(1, INSPECTS)}),
    KS_COMMAND("hstrlen", 3, hstrlen, "3.2.0", "key field", "Get the length of a hash field's value in bytes",
               READONLY | FAST, GROUP_HASH, .keys = {KEY(1, INSPECTS)}),
    KS_COMMAND("hexists", 3, hexists, "2.0.0", "key field", "Check whether a hash field exists", READONLY | FAST,
               GROUP_HASH, .keys = {KEY(1, INSPECTS)}),
    KS_COMMAND("hgetall", 2, hgetall, "2.0.0", "key", "Get all fields and values of a hash", READONLY, GROUP_HASH,
               .keys = {KEY(1, READS)}, .tips = UNORDERED),
    KS_COMMAND("hkeys", 2, hkeys, "2.0.0", "key", "Get all field names of a hash", READONLY, GROUP_HASH,
               .keys = {KEY(1, READS)}, .tips = UNORDERED),
    KS_COMMAND("hvals", 2, hvals, "2.0.0", "key", "Get all values of a hash", READONLY, GROUP_HASH,
               .keys = {KEY(1, READS)}, .tips = UNORDERED),
    KS_COMMAND("hincrby", 4, hincrby, "2.0.0", "key field increment", "Add an integer to a field's value", GROWS | FAST,
               GROUP_HASH, .keys = {KEY(1, UPDATES | KEY_ACCESS)}),
    KS_COMMAND("hincrbyfloat", 4, hincrbyfloat, "2.6.0", "key field increment", "Add a number to a field's value",
               GROWS | FAST, GROUP_HASH, .keys = {KEY(1, UPDATES | KEY_ACCESS)}),
    KS_COMMAND("hrandfield", -2, ks_cmd_hrandfield, "6.2.0", "key [count [WITHVALUES]]", "Get random fields of a hash",
               READONLY, GROUP_HASH, .keys = {KEY(1, READS)}, .tips = VARIES),
    KS_COMMAND("hscan", -3, ks_cmd_hscan, "2.8.0", "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
               "Iterate over the fields and values of a hash", READONLY, GROUP_HASH, .keys = {KEY(1, READS)},
               .tips = VARIES),
    {0},
};

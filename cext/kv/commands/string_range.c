/* Substring commands: STRLEN, APPEND, SETRANGE and GETRANGE. */
#include "commands.h"
#include "kv/keyspace/entry.h"
#include "rows.h"

static int strlen_(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    entry *e = ks_find_typed(k, args[1], KV_STRING, call, out, ks_reply_zero);
    if (e != NULL)
        fc_resp_put_integer(out, (int64_t)string_of(e).n);
    return 0;
}

static bool fits(uint64_t n, fc_resp_out *out)
{
    if (n > FC_STRING_MAX)
        ks_reply_error(out, "ERR string exceeds maximum allowed size (proto-max-bulk-len)");
    return n <= FC_STRING_MAX;
}

static int append(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    entry *e = ks_find(k, args[1], call);
    if (!ks_check_type(e, KV_STRING, out))
        return 0;
    size_t old_len = e != NULL ? string_of(e).n : 0;
    if (!fits(old_len + args[2].n, out))
        return 0;
    if (e == NULL)
        ks_put_string(k, args[1], NULL, args[2], /*keep=*/false, call);
    else
        ks_overwrite_string(k, args[1], e, old_len, args[2], call);
    ks_notify(k, FC_NOTIFY_STRING, "append", args[1]);
    return ks_reply_integer(out, (int64_t)(old_len + args[2].n));
}

static int setrange(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t offset;
    if (!ks_read_integer_or_reply(args[2], &offset, out))
        return 0;
    if (offset < 0)
        return ks_reply_error(out, "ERR offset is out of range");
    entry *e = ks_find(k, args[1], call);
    if (!ks_check_type(e, KV_STRING, out))
        return 0;
    size_t old_len = e != NULL ? string_of(e).n : 0;
    if (args[3].n == 0) /* As in Redis, an empty value neither creates nor pads the string. */
        return ks_reply_integer(out, (int64_t)old_len);
    uint64_t end = (uint64_t)offset + args[3].n; /* The sum cannot overflow: both terms are below 2**63. */
    if (!fits(end, out))
        return 0;
    if (end > old_len && !ks_reserve_memory(k, end - old_len, call, out))
        return 0;
    e = ks_overwrite_string(k, args[1], e, (size_t)offset, args[3], call);
    ks_notify(k, FC_NOTIFY_STRING, "setrange", args[1]);
    return ks_reply_integer(out, (int64_t)string_of(e).n);
}

static void reply_empty(fc_resp_out *out) { fc_resp_put_blob(out, "", 0); }

/* Implements `GETRANGE key start end`. The range is inclusive, negative indexes count from the end, and it is clamped
 * to the string. */
static int getrange(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t from, to;
    if (!ks_read_integer_or_reply(args[2], &from, out) || !ks_read_integer_or_reply(args[3], &to, out))
        return 0;
    entry *e = ks_find_typed(k, args[1], KV_STRING, call, out, reply_empty);
    if (e == NULL)
        return 0;
    fc_slice s = string_of(e);
    int64_t length = (int64_t)s.n;
    /* Test this before clamping, which could turn both indexes into 0 and so select the first byte. */
    bool backwards = from < 0 && to < 0 && from > to;
    if (from < 0)
        from += length;
    if (to < 0)
        to += length;

    if (from < 0)
        from = 0;
    if (to < 0)
        to = 0;
    if (to >= length)
        to = length - 1;
    if (backwards || from > to)
        reply_empty(out);
    else
        fc_resp_put_blob(out, s.p + from, (size_t)(to - from + 1));
    return 0;
}

const fc_command ks_string_range_commands[] = {
    KS_COMMAND("append", 3, append, "2.0.0", "key value", "Append to a string", GROWS | FAST, GROUP_STRING,
               .keys = {KEY(1, INSERTS)}),
    KS_COMMAND("getrange", 4, getrange, "2.4.0", "key start end", "Get a substring", READONLY, GROUP_STRING,
               .keys = {KEY(1, READS)}),
    KS_COMMAND("setrange", 4, setrange, "2.2.0", "key offset value", "Overwrite part of a string", GROWS | AMPLIFIES,
               GROUP_STRING, .keys = {KEY(1, UPDATES)}),
    KS_COMMAND("strlen", 2, strlen_, "2.2.0", "key", "Get the length of a string in bytes", READONLY | FAST,
               GROUP_STRING, .keys = {KEY(1, INSPECTS)}),
    KS_COMMAND("substr", 4, getrange, "1.0.0", "key start end", "Get a substring (alias of GETRANGE)", READONLY,
               GROUP_STRING, .keys = {KEY(1, READS)}),
    {0},
};

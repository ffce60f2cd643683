/* Commands on whole databases. */
#include "commands.h"
#include "kv/keyspace/entry.h"
#include "rows.h"

static const char OUT_OF_RANGE[] = "ERR DB index is out of range";

bool ks_read_database(fc_slice text, uint8_t *db, fc_resp_out *out)
{
    int64_t number;
    if (!ks_read_integer_or_reply(text, &number, out))
        return false;
    if (number != (int32_t)number) /* Redis has a different error for a number beyond 32 bits. */
        return ks_reply_error(out, "ERR value is out of range, value must between -2147483648 and 2147483647");
    if (number < 0 || number >= FC_DATABASES)
        return ks_reply_error(out, OUT_OF_RANGE);
    *db = (uint8_t)number;
    return true;
}

static int dbsize(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return ks_reply_integer(out, (int64_t)k->t->keys);
}

/* Implements FLUSHDB, or FLUSHALL if `all` is set, which spares the system database. ASYNC and SYNC are equivalent:
 * keys disappear immediately and their memory is freed lazily. */
static int flush(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out, bool all)
{
    bool has_mode = argc == 2 && (fc_arg_is(args[1], "async") || fc_arg_is(args[1], "sync"));
    if (argc > 1 && !has_mode)
        return ks_reply_syntax(out);
    ks_notify_expired(k);
    FOR_DATABASES (k, db) {
        bool is_flushed = all ? db != FC_SYSTEM_DB : db == call->db;
        if (is_flushed) {
            ks_flush_database(k, db);
            ks_signal_database_ready(k, db); /* Readers of consumer groups stop waiting. */
        }
    }
    if (all || call->db != FC_SYSTEM_DB) /* Clients cannot see the system database. */
        ks_notify_flushed(k);
    return ks_reply_ok(out);
}

static KS_VARIANT(flushall, flush, true);
static KS_VARIANT(flushdb, flush, false);

static int swapdb(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t a, b;
    /* Redis parses the indexes as 32-bit integers, and has a different error for a number that does not fit. */
    if (!ks_read_integer(args[1], &a) || a != (int32_t)a)
        return ks_reply_error(out, "ERR invalid first DB index");
    if (!ks_read_integer(args[2], &b) || b != (int32_t)b)
        return ks_reply_error(out, "ERR invalid second DB index");
    if (a < 0 || a >= FC_DATABASES || b < 0 || b >= FC_DATABASES)
        return ks_reply_error(out, OUT_OF_RANGE);
    if (a != b) {
        ks_notify_expired(k); /* Otherwise the events of expired keys would name the wrong database. */
        ks_exchange_tables(k, (uint8_t)a, (uint8_t)b);
        if (k->trial.on)
            ks_trial_tables_exchanged(k, (uint8_t)a, (uint8_t)b);
        ks_signal_database_ready(k, (uint8_t)a);
        ks_signal_database_ready(k, (uint8_t)b);
        ks_notify_flushed(k); /* As after a flush, any key may have changed. */
    }
    return ks_reply_ok(out);
}

const fc_command ks_database_commands[] = {
    KS_COMMAND("dbsize", 1, dbsize, "1.0.0", NULL, "Get the number of keys in the selected database",
               READONLY | FAST | FC_COMMAND_ALL, .group = "server", .categories = CAT_KEYSPACE,
               .tips = REQUEST("all_shards") RESPONSE("agg_sum")),
    KS_COMMAND("flushall", -1, flushall, "1.0.0", "[ASYNC|SYNC]", "Delete all keys of all databases",
               WRITE | FC_COMMAND_ALL, .group = "server", .categories = CAT_KEYSPACE | CAT_DANGEROUS,
               .tips = REQUEST("all_shards") RESPONSE("all_succeeded")),
    KS_COMMAND("flushdb", -1, flushdb, "1.0.0", "[ASYNC|SYNC]", "Delete all keys of the selected database",
               WRITE | FC_COMMAND_ALL, .group = "server", .categories = CAT_KEYSPACE | CAT_DANGEROUS,
               .tips = REQUEST("all_shards") RESPONSE("all_succeeded")),
    KS_COMMAND("swapdb", 3, swapdb, "4.0.0", "index1 index2", "Exchange the contents of two databases",
               WRITE | FAST | FC_COMMAND_ALL | FC_COMMAND_CROSS_DB, .group = "server",
               .categories = CAT_KEYSPACE | CAT_DANGEROUS),
    {0},
};

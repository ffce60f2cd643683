/* Key expiry: the EXPIRE and TTL command families. */
#include "expire.h"

#include "commands.h"
#include "rows.h"

bool ks_read_expiry(fc_slice text, time_unit unit, bool from_now, const char *command, const fc_call *call,
                    int64_t *at_ms, fc_resp_out *out)
{
    int64_t expiry;
    if (!ks_read_integer_or_reply(text, &expiry, out))
        return false;
    if (__builtin_mul_overflow(expiry, (int64_t)unit, &expiry))
        return ks_reply_bad_expiry(out, command);
    if (from_now && __builtin_add_overflow(expiry, (int64_t)call->now_ms, &expiry))
        return ks_reply_bad_expiry(out, command);
    *at_ms = expiry;
    return true;
}

bool ks_reply_bad_expiry(fc_resp_out *out, const char *command)
{
    char text[96];
    snprintf(text, sizeof text, "ERR invalid expire time in '%s' command", command);
    return ks_reply_error(out, text);
}

/* --- EXPIRE, PEXPIRE, EXPIREAT, PEXPIREAT ------------------------------------------------------------------------- */

/* Returns the flag of a condition, or 0 if the word is unknown. */
static unsigned condition_named(fc_slice word)
{
    if (fc_arg_is(word, "nx"))
        return NX;
    if (fc_arg_is(word, "xx"))
        return XX;
    if (fc_arg_is(word, "gt"))
        return GT;
    if (fc_arg_is(word, "lt"))
        return LT;
    return 0;
}

static bool read_conditions(const fc_slice *args, uint32_t argc, unsigned *conditions, fc_resp_out *out)
{
    unsigned found = 0;
    for (uint32_t i = 3; i < argc; i++) {
        unsigned condition = condition_named(args[i]);
        if (condition == 0) {
            char text[160];
            int shown = (int)(args[i].n < 128 ? args[i].n : 128);
            snprintf(text, sizeof text, "ERR Unsupported option %.*s", shown, args[i].p);
            return ks_reply_error(out, text);
        }
        found |= condition;
    }
    if ((found & NX) && (found & (XX | GT | LT)))
        return ks_reply_error(out, "ERR NX and XX, GT or LT options at the same time are not compatible");
    if ((found & GT) && (found & LT))
        return ks_reply_error(out, "ERR GT and LT options at the same time are not compatible");
    *conditions = found;
    return true;
}

/* Implements the EXPIRE family. It replies 0 if the key is missing or a condition fails. A time in the past deletes the
 * key. */
static int expire_by(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                     const char *name, time_unit unit, bool from_now)
{
    unsigned conditions = 0;
    int64_t at_ms = 0;
    if (!read_conditions(args, argc, &conditions, out) ||
        !ks_read_expiry(args[2], unit, from_now, name, call, &at_ms, out))
        return 0;
    entry *e = ks_find(k, args[1], call);
    if (e == NULL || !ks_meets_conditions(conditions, (int64_t)entry_expires(e), at_ms))
        return ks_reply_integer(out, 0);
    if (at_ms <= (int64_t)time_of(k, call->now_ms)) {
        ks_delete_key(k, e);
    } else {
        ks_before_change(k, e);
        e = ks_set_expiry(k, e, (uint64_t)at_ms);
        ks_after_change(e, call);
        ks_notify(k, FC_NOTIFY_GENERIC, "expire", args[1]);
    }
    return ks_reply_integer(out, 1);
}

static KS_VARIANT(expire, expire_by, "expire", SECONDS, true);
static KS_VARIANT(pexpire, expire_by, "pexpire", MILLISECONDS, true);
static KS_VARIANT(expireat, expire_by, "expireat", SECONDS, false);
static KS_VARIANT(pexpireat, expire_by, "pexpireat", MILLISECONDS, false);

static int persist(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    entry *e = ks_find(k, args[1], call);
    bool had_ttl = e != NULL && entry_expires(e) != 0;
    if (had_ttl) {
        ks_before_change(k, e);
        e = ks_set_expiry(k, e, /*at_ms=*/0);
        ks_after_change(e, call);
        ks_notify(k, FC_NOTIFY_GENERIC, "persist", args[1]);
    }
    return ks_reply_integer(out, had_ttl);
}

/* Keeps keys from expiring for args[1] milliseconds; 0 ends the pause. `fastcore kv import --follow` applies writes
 * later than their source did, so only the source may expire keys. */
static int pauseexpiry(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t until = 0;
    if (ks_read_expiry(args[1], MILLISECONDS, /*from_now=*/true, "pauseexpiry", call, &until, out)) {
        k->paused_until_ms = until > (int64_t)call->now_ms ? (uint64_t)until : 0;
        /* If the pause has just ended, the keyspace's time catches up now. */
        fc_keyspace_set_time(k, call->now_ms);
        ks_reply_ok(out);
    }
    return 0;
}

/* --- TTL, PTTL, EXPIRETIME, PEXPIRETIME --------------------------------------------------------------------------- */

enum { TTL_NO_KEY = -2, TTL_NO_EXPIRY = -1 };

/* Implements TTL and PTTL if `from_now` is set, and otherwise EXPIRETIME and PEXPIRETIME. Seconds are rounded to the
 * nearest. */
static int reply_time(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                      time_unit unit, bool from_now)
{
    entry *e = ks_find_at(k, args[1], call->now_ms);
    if (e == NULL)
        return ks_reply_integer(out, TTL_NO_KEY);
    if (entry_expires(e) == 0)
        return ks_reply_integer(out, TTL_NO_EXPIRY);
    uint64_t origin_ms = from_now ? ttl_clock_of(k, call) : 0;
    uint64_t ms = entry_expires(e) > origin_ms ? entry_expires(e) - origin_ms : 0;
    return ks_reply_integer(out, (int64_t)(unit == SECONDS ? (ms + 500) / 1000 : ms));
}

static KS_VARIANT(ttl, reply_time, SECONDS, true);
static KS_VARIANT(pttl, reply_time, MILLISECONDS, true);
static KS_VARIANT(expiretime, reply_time, SECONDS, false);
static KS_VARIANT(pexpiretime, reply_time, MILLISECONDS, false);

const fc_command ks_expire_commands[] = {
    KS_COMMAND("expire", -3, expire, "1.0.0", "key seconds [NX|XX|GT|LT]", "Set a key's time to live in seconds",
               WRITE | FAST, GROUP_GENERIC, .keys = {KEY(1, UPDATES)}),
    KS_COMMAND("expireat", -3, expireat, "1.2.0", "key unix-time-seconds [NX|XX|GT|LT]",
               "Set a key's expiry as a Unix time in seconds", WRITE | FAST, GROUP_GENERIC, .keys = {KEY(1, UPDATES)}),
    KS_COMMAND("expiretime", 2, expiretime, "7.0.0", "key", "Get a key's expiry as a Unix time in seconds",
               READONLY | FAST, GROUP_GENERIC, .keys = {KEY(1, READS)}),
    KS_COMMAND("pauseexpiry", 2, pauseexpiry, "fastcore", "milliseconds", "Keep all keys from expiring for some time",
               WRITE | FAST | FC_COMMAND_ALL, .group = "server", .categories = CAT_KEYSPACE | CAT_DANGEROUS),
    KS_COMMAND("persist", 2, persist, "2.2.0", "key", "Remove a key's expiry", WRITE | FAST, GROUP_GENERIC,
               .keys = {KEY(1, UPDATES)}),
    KS_COMMAND("pexpire", -3, pexpire, "2.6.0", "key milliseconds [NX|XX|GT|LT]",
               "Set a key's time to live in milliseconds", WRITE | FAST, GROUP_GENERIC, .keys = {KEY(1, UPDATES)}),
    KS_COMMAND("pexpireat", -3, pexpireat, "2.6.0", "key unix-time-milliseconds [NX|XX|GT|LT]",
               "Set a key's expiry as a Unix time in milliseconds", WRITE | FAST, GROUP_GENERIC,
               .keys = {KEY(1, UPDATES)}),
    KS_COMMAND("pexpiretime", 2, pexpiretime, "7.0.0", "key", "Get a key's expiry as a Unix time in milliseconds",
               READONLY | FAST, GROUP_GENERIC, .keys = {KEY(1, READS)}),
    KS_COMMAND("pttl", 2, pttl, "2.6.0", "key", "Get a key's time to live in milliseconds", READONLY | FAST,
               GROUP_GENERIC, .keys = {KEY(1, READS)}, .tips = VARIES),
    KS_COMMAND("ttl", 2, ttl, "1.0.0", "key", "Get a key's time to live in seconds", READONLY | FAST, GROUP_GENERIC,
               .keys = {KEY(1, READS)}, .tips = VARIES),
    {0},
};

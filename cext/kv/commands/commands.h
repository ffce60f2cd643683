/* Declarations shared by the collection commands: handlers that are defined apart from their command table, and
 * argument parsers. */
#pragma once

#include "kv/keyspace/internal.h"

typedef int command_run(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out);

/* Defines the command handler `name`, which calls `shared` with its own five arguments followed by the remaining macro
 * arguments. For example, LPOP and RPOP are variants of one function. */
#define KS_VARIANT(name, shared, ...)                                                                    \
    int name(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out) \
    {                                                                                                    \
        return shared(k, args, argc, call, out, __VA_ARGS__);                                            \
    }                                                                                                    \
    command_run name

/* Commands that count or remove the members of a collection, defined in collection.c. */
command_run ks_cmd_hlen, ks_cmd_llen, ks_cmd_scard, ks_cmd_zcard, ks_cmd_hdel, ks_cmd_srem, ks_cmd_zrem;
/* Commands that return random members, defined in random_member.c. */
command_run ks_cmd_hrandfield, ks_cmd_srandmember, ks_cmd_zrandmember;
/* Commands that scan a collection, defined in collection_scan.c. */
command_run ks_cmd_hscan, ks_cmd_sscan, ks_cmd_zscan;
/* Set intersection, union and difference, defined in algebra.c. */
command_run ks_cmd_sinter, ks_cmd_sunion, ks_cmd_sdiff, ks_cmd_sinterstore, ks_cmd_sunionstore, ks_cmd_sdiffstore,
    ks_cmd_sintercard;
/* Sorted set intersection, union and difference, defined in algebra.c. */
command_run ks_cmd_zinter, ks_cmd_zunion, ks_cmd_zdiff, ks_cmd_zinterstore, ks_cmd_zunionstore, ks_cmd_zdiffstore,
    ks_cmd_zintercard;
/* ZADD, on which GEOADD is built. */
command_run ks_cmd_zadd;
/* Sorted set range commands, defined in zset_range.c. */
command_run ks_cmd_zrange, ks_cmd_zrevrange, ks_cmd_zrangebyscore, ks_cmd_zrevrangebyscore, ks_cmd_zrangebylex,
    ks_cmd_zrevrangebylex, ks_cmd_zrangestore, ks_cmd_zcount, ks_cmd_zlexcount, ks_cmd_zremrangebyrank,
    ks_cmd_zremrangebyscore, ks_cmd_zremrangebylex;
/* Sorted set pop commands, defined in pop.c. */
command_run ks_cmd_zpopmin, ks_cmd_zpopmax, ks_cmd_zmpop, ks_cmd_bzpopmin, ks_cmd_bzpopmax, ks_cmd_bzmpop;
/* List pop and move commands, defined in pop.c. */
command_run ks_cmd_lpop, ks_cmd_rpop, ks_cmd_lmpop, ks_cmd_lmove, ks_cmd_rpoplpush, ks_cmd_blpop, ks_cmd_brpop,
    ks_cmd_blmpop, ks_cmd_blmove, ks_cmd_brpoplpush;

/* On invalid input, the following parsers write an error reply and return false. */

static inline bool ks_read_integer_or_reply(fc_slice text, int64_t *v, fc_resp_out *out)
{
    if (ks_read_integer(text, v))
        return true;
    return ks_reply_not_integer(out);
}

/* Parses an integer of at least `min`. `error` is the reply to any other input. */
bool ks_read_at_least(fc_slice text, int64_t min, const char *error, int64_t *v, fc_resp_out *out);
/* Parses a count that may be negative. Rejects INT64_MIN, which cannot be negated. */
bool ks_read_signed_count(fc_slice text, int64_t *v, fc_resp_out *out);
/* Parses the number of a database that clients may use. */
bool ks_read_database(fc_slice text, uint8_t *db, fc_resp_out *out);
/* Validates a blocking timeout in seconds. The server enforces the timeout. */
bool ks_check_timeout(fc_slice text, fc_resp_out *out);

/* These functions write the array header and the members of a sorted set reply. With scores, RESP3 uses nested pairs
 * and RESP2 a flat array. */
void ks_reply_scored_head(uint64_t n, bool scores, fc_resp_out *out);
void ks_reply_scored(fc_slice name, double score, bool scores, fc_resp_out *out);

static inline void ks_reply_text(fc_resp_out *out, fc_slice text) { fc_resp_put_blob(out, text.p, text.n); }

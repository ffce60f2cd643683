/* commands.h - what the files of collections' commands share: functions that lie elsewhere than the table they are in,
 * and arguments that several commands have.
 */
#ifndef FC_KV_COMMANDS_COMMANDS_H
#define FC_KV_COMMANDS_COMMANDS_H

#include "kv/keyspace/internal.h"

typedef int command_run(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out);

/* draw.c */
command_run hrandfield, srandmember, zrandmember;
/* members_scan.c */
command_run hscan, sscan, zscan;
/* set_algebra.c */
command_run sinter, sunion, sdiff, sinterstore, sunionstore, sdiffstore, sintercard;
/* zset_algebra.c */
command_run zinter, zunion, zdiff, zinterstore, zunionstore, zdiffstore, zintercard;
/* zset_range.c */
command_run zrange, zrevrange, zrangebyscore, zrevrangebyscore, zrangebylex, zrevrangebylex, zrangestore, zcount,
    zlexcount, zremrangebyrank, zremrangebyscore, zremrangebylex;
/* zset_pop.c */
command_run zpopmin, zpopmax, zmpop, bzpopmin, bzpopmax, bzmpop;
/* list_pop.c */
command_run lpop, rpop, lmpop, lmove, rpoplpush, blpop, brpop, blmpop, blmove, brpoplpush;

/* All of these answer what is wrong themselves, and return false then. */

/* An integer of at least `least`; whatever else it is, `otherwise` is the error. */
bool read_at_least(fc_slice text, int64_t least, const char *otherwise, int64_t *v, fc_resp_out *out);
/* A count whose sign has a meaning. */
bool read_signed_count(fc_slice text, int64_t *v, fc_resp_out *out);
/* Seconds to wait. They are the server's to count: a command only refuses what is none. */
bool check_timeout(fc_slice text, fc_resp_out *out);

/* "numkeys key [key ...] WHERE [COUNT n]" of LMPOP and ZMPOP, from args[at] on. WHERE is one of two words. */
typedef struct pop_request {
    const fc_slice *keys;
    uint32_t key_n;
    bool second; /* the second word */
    int64_t count;
} pop_request;
bool read_pop_request(const fc_slice *args, uint32_t argc, uint32_t at, const char *first, const char *second,
                      pop_request *r, fc_resp_out *out);

/* Members of a sorted set: the head of n of them, then each. With scores they are pairs in protocol 3, and one row in
 * 2. */
void say_scored_head(uint64_t n, bool scores, fc_resp_out *out);
void say_scored(fc_slice name, double score, bool scores, fc_resp_out *out);

static inline void say_text(fc_resp_out *out, fc_slice text) { fc_resp_put_blob(out, text.p, text.n); }

#endif

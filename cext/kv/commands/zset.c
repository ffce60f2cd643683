/* Commands of sorted sets by name: adding, scores, ranks. By range: zset_range.c; ends: zset_pop.c; several sets:
 * zset_algebra.c. */
#include <math.h>
#include <stdlib.h>

#include "commands.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/zset.h"

/* --- ZADD */

typedef struct rules {
    bool only_new, only_there, only_greater, only_less;
    bool counts_changed; /* CH */
    bool adds;           /* INCR */
} rules;

static bool *option_of(rules *r, fc_slice word)
{
    return is_word(word, "nx")     ? &r->only_new
           : is_word(word, "xx")   ? &r->only_there
           : is_word(word, "gt")   ? &r->only_greater
           : is_word(word, "lt")   ? &r->only_less
           : is_word(word, "ch")   ? &r->counts_changed
           : is_word(word, "incr") ? &r->adds
                                   : NULL;
}

/* Options stand before the first score. Returns its place; 0: wrong, and answered. */
static uint32_t read_rules(const fc_slice *args, uint32_t argc, rules *r, fc_resp_out *out)
{
    uint32_t at = 2;
    *r = (rules){0};
    for (bool *option; at < argc && (option = option_of(r, args[at])) != NULL; at++)
        *option = true;
    const char *wrong = NULL;
    if (at == argc || (argc - at) % 2)
        wrong = "ERR syntax error";
    else if (r->only_new && r->only_there)
        wrong = "ERR XX and NX options at the same time are not compatible";
    else if (r->only_greater + r->only_less + r->only_new > 1)
        wrong = "ERR GT, LT, and/or NX options at the same time are not compatible";
    else if (r->adds && argc - at > 2)
        wrong = "ERR INCR option supports a single increment-element pair";
    if (wrong)
        say_error(out, wrong);
    return wrong ? 0 : at;
}

typedef enum outcome { KEPT, SAME, UPDATED, ADDED, NOT_A_NUMBER } outcome;

static outcome put(zset *z, const rules *r, fc_slice name, double *score)
{
    double old;
    if (!zset_find(z, name, &old)) {
        if (r->only_there)
            return KEPT;
        zset_put(z, name, *score);
        return ADDED;
    }
    if (r->only_new)
        return KEPT;
    if (r->adds)
        *score += old;
    if (isnan(*score))
        return NOT_A_NUMBER;
    if ((r->only_greater && *score <= old) || (r->only_less && *score >= old))
        return KEPT;
    if (*score == old)
        return SAME;
    zset_put(z, name, *score);
    return UPDATED;
}

/* `pairs` of score and name; those that INCR adds are one pair. */
static int put_all(fc_keyspace *k, fc_slice key, const fc_slice *pairs, uint32_t n, const rules *r, const fc_call *call,
                   fc_resp_out *out)
{
    double few[8], *scores = n > 2 * FC_ARRAY_LEN(few) ? take_memory(n / 2 * sizeof *scores) : few;
    bool numbers = true;
    for (uint32_t i = 0; i < n / 2 && numbers; i++)
        numbers = read_double(pairs[2 * i], &scores[i]);
    if (!numbers)
        say_not_float(out);
    edit x = {0};
    if (numbers)
        x = edit_begin(k, key, KV_ZSET, call, out);
    if (x.value) {
        int64_t of[NOT_A_NUMBER + 1] = {0};
        for (uint32_t i = 0; i < n / 2; i++)
            of[put(x.value, r, pairs[2 * i + 1], &scores[i])]++;
        if (of[NOT_A_NUMBER])
            say_error(out, "ERR resulting score is not a number (NaN)");
        else if (r->adds && of[KEPT])
            say_null(out);
        else if (r->adds)
            fc_resp_put_double(out, scores[0]);
        else
            fc_resp_put_integer(out, of[ADDED] + (r->counts_changed ? of[UPDATED] : 0));
        edit_end(&x, of[ADDED] + of[UPDATED] > 0);
    }
    if (scores != few)
        free(scores);
    return 0;
}

static int zadd(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    rules r;
    uint32_t at = read_rules(args, argc, &r, out);
    return at ? put_all(k, args[1], args + at, argc - at, &r, call, out) : 0;
}

static int zincrby(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return put_all(k, args[1], args + 2, argc - 2, &(rules){.adds = true}, call, out);
}

static int zrem(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    edit x = edit_found(k, args[1], KV_ZSET, call, out, say_zero);
    if (x.value == NULL)
        return 0;
    int64_t removed = 0;
    for (uint32_t i = 2; i < argc; i++)
        removed += zset_remove(x.value, args[i]);
    edit_end(&x, removed > 0);
    fc_resp_put_integer(out, removed);
    return 0;
}

/* --- reading */

void say_scored_head(uint64_t n, bool scores, fc_resp_out *out)
{
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, n << (scores && out->protocol < 3));
}

void say_scored(fc_slice name, double score, bool scores, fc_resp_out *out)
{
    if (scores && out->protocol > 2)
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
    say_text(out, name);
    if (scores)
        fc_resp_put_double(out, score);
}

static int zcard(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    const entry *e = find_typed(k, args[1], KV_ZSET, call, out, say_zero);
    if (e)
        fc_resp_put_integer(out, zset_count(entry_value(e)));
    return 0;
}

static void say_score(const zset *z, fc_slice name, fc_resp_out *out)
{
    double score;
    if (z && zset_find(z, name, &score))
        fc_resp_put_double(out, score);
    else
        say_null(out);
}

static int zscore(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    const entry *e = find_typed(k, args[1], KV_ZSET, call, out, say_null);
    if (e)
        say_score(entry_value(e), args[2], out);
    return 0;
}

static int zmscore(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const entry *e = find(k, args[1], call);
    if (e && entry_type(e) != KV_ZSET) {
        say_wrong_type(out);
        return 0;
    }
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, argc - 2);
    for (uint32_t i = 2; i < argc; i++)
        say_score(e ? entry_value(e) : NULL, args[i], out);
    return 0;
}

static int say_rank(fc_keyspace *k, const fc_slice *args, const fc_call *call, fc_resp_out *out, bool reverse)
{
    const entry *e = find_typed(k, args[1], KV_ZSET, call, out, say_null);
    if (e == NULL)
        return 0;
    const zset *z = entry_value(e);
    edge itself = {.by = BY_BOTH, .name = args[2]};
    if (zset_find(z, args[2], &itself.score)) {
        uint32_t rank = zset_below(z, &itself);
        fc_resp_put_integer(out, reverse ? zset_count(z) - 1 - rank : rank);
    } else {
        say_null(out);
    }
    return 0;
}

static int zrank(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    return say_rank(k, args, call, out, false);
}

static int zrevrank(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    return say_rank(k, args, call, out, true);
}

#define SORTED .group = "sorted-set"
#define ALL_BUT_LAST .first_key = 1, .last_key = -2, .key_step = 1
#define READS .flags = FC_COMMAND_READS
#define GROWS .flags = FC_COMMAND_WRITES | FC_COMMAND_GROWS
#define TAKES .flags = FC_COMMAND_WRITES
#define WAITS .flags = FC_COMMAND_WRITES | FC_COMMAND_BLOCKS

const fc_command zset_commands[] = {
    {"zadd", -4, GROWS, ONE_KEY, SORTED, .run = zadd, .since = "1.2.0",
     .syntax = "key [NX|XX] [GT|LT] [CH] [INCR] (score member)...",
     .summary = "Add members, or give them other scores"},
    {"zincrby", 4, GROWS, ONE_KEY, SORTED, .run = zincrby, .since = "1.2.0", .syntax = "key increment member",
     .summary = "Add to a member's score"},
    {"zrem", -3, TAKES, ONE_KEY, SORTED, .run = zrem, .since = "1.2.0", .syntax = "key member...",
     .summary = "Remove members"},
    {"zcard", 2, READS, ONE_KEY, SORTED, .run = zcard, .since = "1.2.0", .syntax = "key",
     .summary = "Number of members"},
    {"zscore", 3, READS, ONE_KEY, SORTED, .run = zscore, .since = "1.2.0", .syntax = "key member",
     .summary = "A member's score"},
    {"zmscore", -3, READS, ONE_KEY, SORTED, .run = zmscore, .since = "6.2.0", .syntax = "key member...",
     .summary = "The scores of several members"},
    {"zrank", 3, READS, ONE_KEY, SORTED, .run = zrank, .since = "2.0.0", .syntax = "key member",
     .summary = "How many members are before this one"},
    {"zrevrank", 3, READS, ONE_KEY, SORTED, .run = zrevrank, .since = "2.0.0", .syntax = "key member",
     .summary = "How many members are behind this one"},
    {"zrandmember", -2, READS, ONE_KEY, SORTED, .run = zrandmember, .since = "6.2.0",
     .syntax = "key [count [WITHSCORES]]", .summary = "Members chosen at random"},
    {"zscan", -3, READS, ONE_KEY, SORTED, .run = zscan, .since = "2.8.0",
     .syntax = "key cursor [MATCH pattern] [COUNT count]", .summary = "Walk over members and scores step by step"},
    {"zcount", 4, READS, ONE_KEY, SORTED, .run = zcount, .since = "2.0.0", .syntax = "key min max",
     .summary = "How many members have scores in a range"},
    {"zlexcount", 4, READS, ONE_KEY, SORTED, .run = zlexcount, .since = "2.8.9", .syntax = "key min max",
     .summary = "How many members are in a range of names"},
    {"zrange", -4, READS, ONE_KEY, SORTED, .run = zrange, .since = "1.2.0",
     .syntax = "key start stop [BYSCORE|BYLEX] [REV] [LIMIT (offset count)] [WITHSCORES]",
     .summary = "Members in a range of ranks, scores or names"},
    {"zrevrange", -4, READS, ONE_KEY, SORTED, .run = zrevrange, .since = "1.2.0",
     .syntax = "key start stop [WITHSCORES]", .summary = "Members in a range of ranks, the last first"},
    {"zrangebyscore", -4, READS, ONE_KEY, SORTED, .run = zrangebyscore, .since = "1.0.5",
     .syntax = "key min max [WITHSCORES] [LIMIT (offset count)]", .summary = "Members in a range of scores"},
    {"zrevrangebyscore", -4, READS, ONE_KEY, SORTED, .run = zrevrangebyscore, .since = "2.2.0",
     .syntax = "key max min [WITHSCORES] [LIMIT (offset count)]",
     .summary = "Members in a range of scores, the last first"},
    {"zrangebylex", -4, READS, ONE_KEY, SORTED, .run = zrangebylex, .since = "2.8.9",
     .syntax = "key min max [LIMIT (offset count)]", .summary = "Members in a range of names"},
    {"zrevrangebylex", -4, READS, ONE_KEY, SORTED, .run = zrevrangebylex, .since = "2.8.9",
     .syntax = "key max min [LIMIT (offset count)]", .summary = "Members in a range of names, the last first"},
    {"zrangestore", -5, GROWS | FC_COMMAND_COSTLY, .first_key = 1, .last_key = 2, .key_step = 1, SORTED,
     .run = zrangestore, .since = "6.2.0",
     .syntax = "destination source min max [BYSCORE|BYLEX] [REV] [LIMIT (offset count)]",
     .summary = "Store what ZRANGE gives"},
    {"zremrangebyrank", 4, TAKES, ONE_KEY, SORTED, .run = zremrangebyrank, .since = "2.0.0", .syntax = "key start stop",
     .summary = "Remove members in a range of ranks"},
    {"zremrangebyscore", 4, TAKES, ONE_KEY, SORTED, .run = zremrangebyscore, .since = "1.2.0", .syntax = "key min max",
     .summary = "Remove members in a range of scores"},
    {"zremrangebylex", 4, TAKES, ONE_KEY, SORTED, .run = zremrangebylex, .since = "2.8.9", .syntax = "key min max",
     .summary = "Remove members in a range of names"},
    {"zpopmin", -2, TAKES, ONE_KEY, SORTED, .run = zpopmin, .since = "5.0.0", .syntax = "key [count]",
     .summary = "Take members with the lowest scores"},
    {"zpopmax", -2, TAKES, ONE_KEY, SORTED, .run = zpopmax, .since = "5.0.0", .syntax = "key [count]",
     .summary = "Take members with the highest scores"},
    {"zmpop", -4, TAKES, .count_at = 1, SORTED, .run = zmpop, .since = "7.0.0",
     .syntax = "numkeys key... (MIN|MAX) [COUNT count]",
     .summary = "Take members of the first sorted set that has some"},
    {"bzpopmin", -3, WAITS, ALL_BUT_LAST, SORTED, .run = bzpopmin, .since = "5.0.0", .syntax = "key... timeout",
     .summary = "ZPOPMIN that waits"},
    {"bzpopmax", -3, WAITS, ALL_BUT_LAST, SORTED, .run = bzpopmax, .since = "5.0.0", .syntax = "key... timeout",
     .summary = "ZPOPMAX that waits"},
    {"bzmpop", -5, WAITS, .count_at = 2, SORTED, .run = bzmpop, .since = "7.0.0",
     .syntax = "timeout numkeys key... (MIN|MAX) [COUNT count]", .summary = "ZMPOP that waits"},
    {"zinter", -3, READS, .count_at = 1, SORTED, .run = zinter, .since = "6.2.0",
     .syntax = "numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM|MIN|MAX)] [WITHSCORES]",
     .summary = "Members that all sets have"},
    {"zunion", -3, READS, .count_at = 1, SORTED, .run = zunion, .since = "6.2.0",
     .syntax = "numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM|MIN|MAX)] [WITHSCORES]",
     .summary = "Members that any of the sets has"},
    {"zdiff", -3, READS, .count_at = 1, SORTED, .run = zdiff, .since = "6.2.0", .syntax = "numkeys key... [WITHSCORES]",
     .summary = "Members of the first set that no other has"},
    {"zintercard", -3, READS, .count_at = 1, SORTED, .run = zintercard, .since = "7.0.0",
     .syntax = "numkeys key... [LIMIT limit]", .summary = "How many members all sets have"},
    {"zinterstore", -4, GROWS | FC_COMMAND_COSTLY, ONE_KEY, .count_at = 2, SORTED, .run = zinterstore, .since = "2.0.0",
     .syntax = "destination numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM|MIN|MAX)]",
     .summary = "Store what ZINTER gives"},
    {"zunionstore", -4, GROWS | FC_COMMAND_COSTLY, ONE_KEY, .count_at = 2, SORTED, .run = zunionstore, .since = "2.0.0",
     .syntax = "destination numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM|MIN|MAX)]",
     .summary = "Store what ZUNION gives"},
    {"zdiffstore", -4, GROWS | FC_COMMAND_COSTLY, ONE_KEY, .count_at = 2, SORTED, .run = zdiffstore, .since = "6.2.0",
     .syntax = "destination numkeys key...", .summary = "Store what ZDIFF gives"},
    {0},
};

/* Sorted set commands on individual members. See also zset_range.c, pop.c and algebra.c. */
#include <math.h>
#include <stdlib.h>

#include "commands.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/zset.h"
#include "rows.h"

/* --- ZADD --------------------------------------------------------------------------------------------------------- */

typedef struct zadd_options {
    bool only_new, only_existing, only_greater, only_less;
    bool counts_changed; /* CH option: the reply also counts updated members. */
    bool increment;      /* INCR option: add to the score instead of replacing it. */
} zadd_options;

/* Returns the field that an option of ZADD sets, or NULL if `word` is not an option. */
static bool *option_of(zadd_options *options, fc_slice word)
{
    if (fc_arg_is(word, "nx"))
        return &options->only_new;
    if (fc_arg_is(word, "xx"))
        return &options->only_existing;
    if (fc_arg_is(word, "gt"))
        return &options->only_greater;
    if (fc_arg_is(word, "lt"))
        return &options->only_less;
    if (fc_arg_is(word, "ch"))
        return &options->counts_changed;
    if (fc_arg_is(word, "incr"))
        return &options->increment;
    return NULL;
}

/* Parses ZADD's options. Returns the index of the first score, or 0 after an error reply. */
static uint32_t read_zadd_options(const fc_slice *args, uint32_t argc, zadd_options *options, fc_resp_out *out)
{
    uint32_t at = 2;
    *options = (zadd_options){0};
    for (; at < argc; at++) {
        bool *option = option_of(options, args[at]);
        if (option == NULL)
            break;
        *option = true;
    }
    if (at == argc || (argc - at) % 2)
        return ks_reply_syntax(out);
    if (options->only_new && options->only_existing)
        return ks_reply_error(out, "ERR XX and NX options at the same time are not compatible");
    bool compares = options->only_greater || options->only_less;
    if ((options->only_greater && options->only_less) || (compares && options->only_new))
        return ks_reply_error(out, "ERR GT, LT, and/or NX options at the same time are not compatible");
    if (options->increment && argc - at > 2)
        return ks_reply_error(out, "ERR INCR option supports a single increment-element pair");
    return at;
}

typedef enum outcome { SKIPPED, SAME, UPDATED, ADDED, NOT_A_NUMBER } outcome;

/* Applies ZADD to one member. With INCR, *score becomes the resulting score. */
static outcome put(zset *z, const zadd_options *options, fc_slice name, double *score)
{
    double old;
    if (!zset_find(z, name, &old)) {
        if (options->only_existing)
            return SKIPPED;
        zset_put(z, name, *score);
        return ADDED;
    }
    if (options->only_new)
        return SKIPPED;
    if (options->increment)
        *score += old;
    if (isnan(*score))
        return NOT_A_NUMBER;
    if ((options->only_greater && *score <= old) || (options->only_less && *score >= old))
        return SKIPPED;
    if (*score == old)
        return SAME;
    zset_put(z, name, *score);
    return UPDATED;
}

/* Parses the scores of `count` pairs. Returns false after an error reply. */
static bool read_scores(const fc_slice *pairs, uint32_t count, double *scores, fc_resp_out *out)
{
    for (uint32_t i = 0; i < count; i++)
        if (!ks_read_double(pairs[2 * i], &scores[i]))
            return ks_reply_not_float(out);
    return true;
}

/* Adds members to the sorted set or updates their scores, and writes the reply. `pairs` holds `n` arguments: score,
 * member, score, member and so on. With INCR there is exactly one pair. All scores are parsed first, so that an invalid
 * one changes nothing. */
static int put_all(fc_keyspace *k, fc_slice key, const fc_slice *pairs, uint32_t n, const zadd_options *options,
                   const fc_call *call, fc_resp_out *out)
{
    double stack_scores[8];
    double *scores = stack_scores;
    if (n > 2 * FC_ARRAY_LEN(stack_scores))
        scores = ks_malloc(n / 2 * sizeof *scores);
    edit change = {0};
    if (read_scores(pairs, n / 2, scores, out))
        change = edit_begin(k, key, KV_ZSET, call, out);
    if (change.value) {
        int64_t outcomes[NOT_A_NUMBER + 1] = {0}; /* The number of members with each outcome. */
        for (uint32_t i = 0; i < n / 2; i++) {
            outcome result = put(change.value, options, pairs[2 * i + 1], &scores[i]);
            outcomes[result]++;
        }
        if (outcomes[NOT_A_NUMBER])
            ks_reply_error(out, "ERR resulting score is not a number (NaN)");
        else if (options->increment && outcomes[SKIPPED])
            fc_resp_put_null(out);
        else if (options->increment)
            fc_resp_put_double(out, scores[0]);
        else
            fc_resp_put_integer(out, outcomes[ADDED] + (options->counts_changed ? outcomes[UPDATED] : 0));
        edit_end_with_event(&change, outcomes[ADDED] + outcomes[UPDATED] > 0, options->increment ? "zincr" : "zadd");
    }
    if (scores != stack_scores)
        free(scores);
    return 0;
}

int ks_cmd_zadd(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    zadd_options options;
    uint32_t at = read_zadd_options(args, argc, &options, out);
    if (at == 0) /* An error reply was written. Otherwise `at` is the position of the first score. */
        return 0;
    return put_all(k, args[1], args + at, argc - at, &options, call, out);
}

static int zincrby(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return put_all(k, args[1], args + 2, argc - 2, &(zadd_options){.increment = true}, call, out);
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

void ks_reply_scored_head(uint64_t n, bool scores, fc_resp_out *out)
{
    /* RESP3 nests each member with its score, but RESP2 has one flat array. */
    bool is_flat = scores && out->protocol < 3;
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, is_flat ? 2 * n : n);
}

void ks_reply_scored(fc_slice name, double score, bool scores, fc_resp_out *out)
{
    if (scores && out->protocol > 2) /* RESP3 nests each pair, while RESP2 has a flat list. */
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
    ks_reply_text(out, name);
    if (scores)
        fc_resp_put_double(out, score);
}

static void reply_score(const zset *z, fc_slice name, fc_resp_out *out)
{
    double score;
    if (z && zset_find(z, name, &score))
        fc_resp_put_double(out, score);
    else
        fc_resp_put_null(out);
}

static int zscore(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const entry *e = ks_find_typed(k, args[1], KV_ZSET, call, out, fc_resp_put_null);
    if (e)
        reply_score(entry_value(e), args[2], out);
    return 0;
}

static int zmscore(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const entry *e = ks_find(k, args[1], call);
    if (!ks_check_type(e, KV_ZSET, out))
        return 0;
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, argc - 2);
    for (uint32_t i = 2; i < argc; i++)
        reply_score(e ? entry_value(e) : NULL, args[i], out);
    return 0;
}

/* Implements ZRANK, or ZREVRANK if `reverse` is set. A member's rank is the number of members that sort before it. */
static int reply_rank(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                      bool reverse)
{
    if (argc > 4)
        return ks_reply_error(out, reverse ? "ERR wrong number of arguments for 'zrevrank' command"
                                           : "ERR wrong number of arguments for 'zrank' command");
    bool with_score = argc == 4;
    if (with_score && !fc_arg_is(args[3], "withscore"))
        return ks_reply_syntax(out);
    const entry *e = ks_find(k, args[1], call);
    zset_bound bound = {.by = BY_BOTH, .name = args[2]};
    if (!ks_check_type(e, KV_ZSET, out))
        return 0;
    if (e == NULL || !zset_find(entry_value(e), args[2], &bound.score)) {
        if (with_score)
            fc_resp_put_null_array(out);
        else
            fc_resp_put_null(out);
        return 0;
    }
    uint32_t rank = zset_below(entry_value(e), &bound);
    if (with_score)
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
    fc_resp_put_integer(out, reverse ? zset_count(entry_value(e)) - 1 - rank : rank);
    if (with_score)
        fc_resp_put_double(out, bound.score);
    return 0;
}

static KS_VARIANT(zrank, reply_rank, false);
static KS_VARIANT(zrevrank, reply_rank, true);

const fc_command ks_zset_commands[] = {
    KS_COMMAND("zadd", -4, ks_cmd_zadd, "1.2.0", "key [NX|XX] [GT|LT] [CH] [INCR] (score member)...",
               "Add members to a sorted set, or update their scores", GROWS | FAST, GROUP_SORTED_SET,
               .keys = {KEY(1, UPDATES)}),
    KS_COMMAND("zincrby", 4, zincrby, "1.2.0", "key increment member", "Add to a member's score", GROWS | FAST,
               GROUP_SORTED_SET, .keys = {KEY(1, UPDATES | KEY_ACCESS)}),
    KS_COMMAND("zrem", -3, ks_cmd_zrem, "1.2.0", "key member...", "Remove members", WRITE | FAST, GROUP_SORTED_SET,
               .keys = {KEY(1, DELETES)}),
    KS_COMMAND("zcard", 2, ks_cmd_zcard, "1.2.0", "key", "Get the number of members in a sorted set", READONLY | FAST,
               GROUP_SORTED_SET, .keys = {KEY(1, INSPECTS)}),
    KS_COMMAND("zscore", 3, zscore, "1.2.0", "key member", "Get a member's score", READONLY | FAST, GROUP_SORTED_SET,
               .keys = {KEY(1, READS)}),
    KS_COMMAND("zmscore", -3, zmscore, "6.2.0", "key member...", "Get the scores of several members", READONLY | FAST,
               GROUP_SORTED_SET, .keys = {KEY(1, READS)}),
    KS_COMMAND("zrank", -3, zrank, "2.0.0", "key member [WITHSCORE]", "Get a member's rank by ascending score",
               READONLY | FAST, GROUP_SORTED_SET, .keys = {KEY(1, READS)}),
    KS_COMMAND("zrevrank", -3, zrevrank, "2.0.0", "key member [WITHSCORE]", "Get a member's rank by descending score",
               READONLY | FAST, GROUP_SORTED_SET, .keys = {KEY(1, READS)}),
    KS_COMMAND("zrandmember", -2, ks_cmd_zrandmember, "6.2.0", "key [count [WITHSCORES]]",
               "Get random members of a sorted set", READONLY, GROUP_SORTED_SET, .keys = {KEY(1, READS)},
               .tips = VARIES),
    KS_COMMAND("zscan", -3, ks_cmd_zscan, "2.8.0", "key cursor [MATCH pattern] [COUNT count]",
               "Iterate over the members and scores of a sorted set", READONLY, GROUP_SORTED_SET,
               .keys = {KEY(1, READS)}, .tips = VARIES),
    KS_COMMAND("zcount", 4, ks_cmd_zcount, "2.0.0", "key min max", "Count the members in a score range",
               READONLY | FAST, GROUP_SORTED_SET, .keys = {KEY(1, READS)}),
    KS_COMMAND("zlexcount", 4, ks_cmd_zlexcount, "2.8.9", "key min max", "Count the members in a lexicographic range",
               READONLY | FAST, GROUP_SORTED_SET, .keys = {KEY(1, READS)}),
    KS_COMMAND("zrange", -4, ks_cmd_zrange, "1.2.0",
               "key start stop [BYSCORE|BYLEX] [REV] [LIMIT (offset count)] [WITHSCORES]",
               "Get members by rank, score or lexicographic range", READONLY, GROUP_SORTED_SET,
               .keys = {KEY(1, READS)}),
    KS_COMMAND("zrevrange", -4, ks_cmd_zrevrange, "1.2.0", "key start stop [WITHSCORES]",
               "Get members in a rank range, in reverse order", READONLY, GROUP_SORTED_SET, .keys = {KEY(1, READS)}),
    KS_COMMAND("zrangebyscore", -4, ks_cmd_zrangebyscore, "1.0.5", "key min max [WITHSCORES] [LIMIT (offset count)]",
               "Get members in a score range", READONLY, GROUP_SORTED_SET, .keys = {KEY(1, READS)}),
    KS_COMMAND("zrevrangebyscore", -4, ks_cmd_zrevrangebyscore, "2.2.0",
               "key max min [WITHSCORES] [LIMIT (offset count)]", "Get members in a score range, in reverse order",
               READONLY, GROUP_SORTED_SET, .keys = {KEY(1, READS)}),
    KS_COMMAND("zrangebylex", -4, ks_cmd_zrangebylex, "2.8.9", "key min max [LIMIT (offset count)]",
               "Get members in a lexicographic range", READONLY, GROUP_SORTED_SET, .keys = {KEY(1, READS)}),
    KS_COMMAND("zrevrangebylex", -4, ks_cmd_zrevrangebylex, "2.8.9", "key max min [LIMIT (offset count)]",
               "Get members in a lexicographic range, in reverse order", READONLY, GROUP_SORTED_SET,
               .keys = {KEY(1, READS)}),
    KS_COMMAND("zrangestore", -5, ks_cmd_zrangestore, "6.2.0",
               "destination source min max [BYSCORE|BYLEX] [REV] [LIMIT (offset count)]", "Store the result of ZRANGE",
               GROWS | AMPLIFIES, GROUP_SORTED_SET, .keys = {KEY(1, OVERWRITES), KEY(2, READS)}),
    KS_COMMAND("zremrangebyrank", 4, ks_cmd_zremrangebyrank, "2.0.0", "key start stop",
               "Remove members in a range of ranks", WRITE, GROUP_SORTED_SET, .keys = {KEY(1, DELETES)}),
    KS_COMMAND("zremrangebyscore", 4, ks_cmd_zremrangebyscore, "1.2.0", "key min max",
               "Remove members in a range of scores", WRITE, GROUP_SORTED_SET, .keys = {KEY(1, DELETES)}),
    KS_COMMAND("zremrangebylex", 4, ks_cmd_zremrangebylex, "2.8.9", "key min max",
               "Remove members in a lexicographic range", WRITE, GROUP_SORTED_SET, .keys = {KEY(1, DELETES)}),
    KS_COMMAND("zpopmin", -2, ks_cmd_zpopmin, "5.0.0", "key [count]",
               "Remove and return the members with the lowest scores", WRITE | FAST, GROUP_SORTED_SET,
               .keys = {KEY(1, POPS)}),
    KS_COMMAND("zpopmax", -2, ks_cmd_zpopmax, "5.0.0", "key [count]",
               "Remove and return the members with the highest scores", WRITE | FAST, GROUP_SORTED_SET,
               .keys = {KEY(1, POPS)}),
    KS_COMMAND("zmpop", -4, ks_cmd_zmpop, "7.0.0", "numkeys key... (MIN|MAX) [COUNT count]",
               "Pop members from the first non-empty sorted set", WRITE, GROUP_SORTED_SET,
               .keys = {COUNTED_KEYS(1, POPS)}),
    KS_COMMAND("bzpopmin", -3, ks_cmd_bzpopmin, "5.0.0", "key... timeout", "Blocking version of ZPOPMIN",
               WRITE | BLOCKING | FAST, GROUP_SORTED_SET, .keys = {KEYS(1, -2, 1, POPS)}),
    KS_COMMAND("bzpopmax", -3, ks_cmd_bzpopmax, "5.0.0", "key... timeout", "Blocking version of ZPOPMAX",
               WRITE | BLOCKING | FAST, GROUP_SORTED_SET, .keys = {KEYS(1, -2, 1, POPS)}),
    KS_COMMAND("bzmpop", -5, ks_cmd_bzmpop, "7.0.0", "timeout numkeys key... (MIN|MAX) [COUNT count]",
               "Blocking version of ZMPOP", WRITE | BLOCKING, GROUP_SORTED_SET, .keys = {COUNTED_KEYS(2, POPS)}),
    KS_COMMAND("zinter", -3, ks_cmd_zinter, "6.2.0",
               "numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM|MIN|MAX)] [WITHSCORES]",
               "Get the intersection of sorted sets", READONLY, GROUP_SORTED_SET, .keys = {COUNTED_KEYS(1, READS)}),
    KS_COMMAND("zunion", -3, ks_cmd_zunion, "6.2.0",
               "numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM|MIN|MAX)] [WITHSCORES]",
               "Get the union of sorted sets", READONLY, GROUP_SORTED_SET, .keys = {COUNTED_KEYS(1, READS)}),
    KS_COMMAND("zdiff", -3, ks_cmd_zdiff, "6.2.0", "numkeys key... [WITHSCORES]", "Get the difference of sorted sets",
               READONLY, GROUP_SORTED_SET, .keys = {COUNTED_KEYS(1, READS)}),
    KS_COMMAND("zintercard", -3, ks_cmd_zintercard, "7.0.0", "numkeys key... [LIMIT limit]",
               "Get the size of the intersection of sorted sets", READONLY, GROUP_SORTED_SET,
               .keys = {COUNTED_KEYS(1, READS)}),
    KS_COMMAND("zinterstore", -4, ks_cmd_zinterstore, "2.0.0",
               "destination numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM|MIN|MAX)]",
               "Store the intersection of sorted sets", GROWS | AMPLIFIES, GROUP_SORTED_SET,
               .keys = {KEY(1, OVERWRITES), COUNTED_KEYS(2, READS)}),
    KS_COMMAND("zunionstore", -4, ks_cmd_zunionstore, "2.0.0",
               "destination numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM|MIN|MAX)]",
               "Store the union of sorted sets", GROWS | AMPLIFIES, GROUP_SORTED_SET,
               .keys = {KEY(1, OVERWRITES), COUNTED_KEYS(2, READS)}),
    KS_COMMAND("zdiffstore", -4, ks_cmd_zdiffstore, "6.2.0", "destination numkeys key...",
               "Store the difference of sorted sets", GROWS | AMPLIFIES, GROUP_SORTED_SET,
               .keys = {KEY(1, OVERWRITES), COUNTED_KEYS(2, READS)}),
    {0},
};

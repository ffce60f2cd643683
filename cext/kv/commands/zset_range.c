/* Sorted set commands that return, count, store or remove a range. Rank, score and lexicographic ranges are all
 * converted to ranks [from, to) first. */
#include "commands.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/zset.h"

#define MEMBER_BYTES 96u /* Approximate size of a stored member, excluding its name. */

typedef enum kind { ANY, RANKS, SCORES, NAMES } kind;

typedef struct range {
    kind kind;
    int64_t start, stop; /* Bounds of a range by rank. */
    zset_bound min, max; /* Bounds of a score or lexicographic range. */
    bool reverse;
    int64_t offset, limit; /* A negative limit means no limit. */
} range;

/* --- parsing of bounds -------------------------------------------------------------------------------------------- */

/* Parses the minimum or maximum of a score range. A leading "(" makes the bound exclusive. */
static bool read_score(fc_slice text, bool is_max, zset_bound *bound)
{
    bool is_exclusive = text.n > 0 && text.p[0] == '(';
    /* The bound lies after the members with this score if it is an exclusive minimum or an inclusive maximum. */
    *bound = (zset_bound){.by = BY_SCORE, .after = is_exclusive != is_max};
    if (is_exclusive)
        text = (fc_slice){text.p + 1, text.n - 1};
    return ks_read_lenient_double(text, &bound->score);
}

/* Parses a bound of a lexicographic range: "-", "+", "[name" (inclusive) or "(name" (exclusive). */
static bool read_name(fc_slice text, bool is_max, zset_bound *bound)
{
    char first = text.n > 0 ? text.p[0] : '\0';
    if (text.n == 1 && (first == '-' || first == '+')) {
        /* "+" lies after all members. "-" is the empty name, which lies before all members. */
        *bound = (zset_bound){.by = first == '+' ? AFTER_ALL : BY_NAME, .name = {text.p, 0}};
        return true;
    }
    /* The bound lies after a member with this name if it is an exclusive minimum or an inclusive maximum. */
    *bound = (zset_bound){.by = BY_NAME, .after = (first == '(') != is_max, .name = {text.p + 1, text.n - 1}};
    return first == '(' || first == '[';
}

/* Parses both bounds. In reversed score and lexicographic ranges, the upper bound comes first. */
static bool read_bounds(const fc_slice *args, range *r, fc_resp_out *out)
{
    const fc_slice min = r->reverse ? args[1] : args[0];
    const fc_slice max = r->reverse ? args[0] : args[1];
    if (r->kind == RANKS && !(ks_read_integer(args[0], &r->start) && ks_read_integer(args[1], &r->stop)))
        return ks_reply_not_integer(out);
    if (r->kind == SCORES && !(read_score(min, /*is_max=*/false, &r->min) && read_score(max, /*is_max=*/true, &r->max)))
        return ks_reply_error(out, "ERR min or max is not a float");
    if (r->kind == NAMES && !(read_name(min, /*is_max=*/false, &r->min) && read_name(max, /*is_max=*/true, &r->max)))
        return ks_reply_error(out, "ERR min or max not valid string range item");
    return true;
}

/* --- ranks -------------------------------------------------------------------------------------------------------- */

/* Converts inclusive indexes, which may be negative, to the ascending ranks [*first, *end) among n members. */
static void resolve_indexes(const range *r, int64_t n, int64_t *first, int64_t *end)
{
    int64_t start = r->start < 0 ? r->start + n : r->start;
    if (start < 0)
        start = 0;
    if (start > n)
        start = n;
    int64_t stop = r->stop < 0 ? r->stop + n : r->stop;
    if (stop >= n)
        stop = n - 1;
    int64_t past_stop = stop < start ? start : stop + 1;
    *first = r->reverse ? n - past_stop : start;
    *end = r->reverse ? n - start : past_stop;
}

/* Stores the ascending ranks [*from, *to) that the range selects, after its LIMIT. */
static void ranks_of(const zset *z, const range *r, uint32_t *from, uint32_t *to)
{
    int64_t first, end;
    if (r->kind == RANKS) {
        resolve_indexes(r, zset_count(z), &first, &end);
    } else {
        first = zset_below(z, &r->min);
        end = zset_below(z, &r->max);
    }
    int64_t count = end - first;
    if (r->offset < 0 || r->offset >= count) {
        *from = 0;
        *to = 0;
        return;
    }
    count -= r->offset;
    if (r->limit >= 0 && r->limit < count)
        count = r->limit;
    *from = (uint32_t)(r->reverse ? end - r->offset - count : first + r->offset);
    *to = *from + (uint32_t)count;
}

/* Returns an iterator over the ranks [from, to), in the direction of the range. */
static zset_iter walk(const zset *z, const range *r, uint32_t from, uint32_t to)
{
    uint32_t start = r->reverse && to > from ? to - 1 : from;
    zset_iter iter = zset_from(z, start, r->reverse);
    iter.left = to - from;
    return iter;
}

/* --- the ZRANGE family -------------------------------------------------------------------------------------------- */

/* Parses `key start stop [options]` into `r`. Rejects options that the command does not take: REV if `directed` is set
 * (as for ZREVRANGE), BYSCORE and BYLEX if r->kind is already set, and WITHSCORES if `scores` is NULL. */
static bool read_range(const fc_slice *args, uint32_t argc, range *r, bool directed, bool *scores, fc_resp_out *out)
{
    bool limited = false;
    r->limit = -1; /* No limit. */
    for (uint32_t i = 3; i < argc; i++) {
        if (scores && fc_arg_is(args[i], "withscores")) {
            *scores = true;
        } else if (i + 2 < argc && fc_arg_is(args[i], "limit")) {
            if (!ks_read_integer_or_reply(args[i + 1], &r->offset, out) ||
                !ks_read_integer_or_reply(args[i + 2], &r->limit, out))
                return false;
            limited = r->limit != -1;
            i += 2;
        } else if (!directed && fc_arg_is(args[i], "rev")) {
            r->reverse = true;
            directed = true;
        } else if (r->kind == ANY && (fc_arg_is(args[i], "bylex") || fc_arg_is(args[i], "byscore"))) {
            r->kind = fc_arg_is(args[i], "bylex") ? NAMES : SCORES;
        } else {
            return ks_reply_syntax(out);
        }
    }
    if (r->kind == ANY)
        r->kind = RANKS;
    if (r->kind == RANKS) /* For a range by rank, Redis accepts and ignores "LIMIT offset -1". */
        r->offset = 0;
    if (limited && r->kind == RANKS)
        return ks_reply_error(out,
                              "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX");
    if (scores && *scores && r->kind == NAMES)
        return ks_reply_error(out, "ERR syntax error, WITHSCORES not supported in combination with BYLEX");
    return read_bounds(args + 1, r, out);
}

/* Implements ZRANGE and its older variants. `r` holds what the command's name implies, and `directed` means that this
 * includes the direction. */
static int reply_range(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                       range r, bool directed)
{
    bool with_scores = false;
    if (!read_range(args + 1, argc - 1, &r, directed, &with_scores, out))
        return 0;
    const entry *e = ks_find_typed(k, args[1], KV_ZSET, call, out, ks_reply_empty_array);
    if (e == NULL)
        return 0;
    uint32_t from, to;
    ranks_of(entry_value(e), &r, &from, &to);
    ks_reply_scored_head(to - from, with_scores, out);
    zset_item item;
    for (zset_iter iter = walk(entry_value(e), &r, from, to); zset_next(&iter, &item);)
        ks_reply_scored(item.name, item.score, with_scores, out);
    return 0;
}

KS_VARIANT(ks_cmd_zrange, reply_range, (range){0}, false);
KS_VARIANT(ks_cmd_zrevrange, reply_range, (range){.kind = RANKS, .reverse = true}, true);
KS_VARIANT(ks_cmd_zrangebyscore, reply_range, (range){.kind = SCORES}, true);
KS_VARIANT(ks_cmd_zrevrangebyscore, reply_range, (range){.kind = SCORES, .reverse = true}, true);
KS_VARIANT(ks_cmd_zrangebylex, reply_range, (range){.kind = NAMES}, true);
KS_VARIANT(ks_cmd_zrevrangebylex, reply_range, (range){.kind = NAMES, .reverse = true}, true);

/* Implements ZRANGESTORE. The range is walked twice: to check its size against the memory limit, and to copy it. */
int ks_cmd_zrangestore(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    range r = {0};
    if (!read_range(args + 2, argc - 2, &r, /*directed=*/false, NULL, out))
        return 0;
    const entry *e = ks_find_source(k, args[2], call);
    if (!ks_check_type(e, KV_ZSET, out))
        return 0;
    uint32_t from = 0;
    uint32_t to = 0;
    uint64_t bytes = 0;
    zset_item item;
    if (e) {
        ranks_of(entry_value(e), &r, &from, &to);
        for (zset_iter iter = walk(entry_value(e), &r, from, to); zset_next(&iter, &item);)
            bytes += MEMBER_BYTES + item.name.n;
    }
    if (!ks_reserve_memory(k, bytes, call, out))
        return 0;
    zset *copy = zset_new(ks_hash_key(k));
    if (e) {
        for (zset_iter iter = walk(entry_value(e), &r, from, to); zset_next(&iter, &item);)
            zset_put(copy, item.name, item.score);
    }
    return ks_reply_integer(out, (int64_t)ks_store_collection(k, args[1], KV_ZSET, copy, "zrangestore", call));
}

/* --- counting and removing ---------------------------------------------------------------------------------------- */

/* Implements ZCOUNT and ZLEXCOUNT, as the difference between the ranks at which the range begins and ends. */
static int count(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out, kind by)
{
    range r = {.kind = by, .limit = -1};
    if (!read_bounds(args + 2, &r, out))
        return 0;
    const entry *e = ks_find_typed(k, args[1], KV_ZSET, call, out, ks_reply_zero);
    if (e) {
        uint32_t from, to;
        ranks_of(entry_value(e), &r, &from, &to);
        fc_resp_put_integer(out, to - from);
    }
    return 0;
}

KS_VARIANT(ks_cmd_zcount, count, SCORES);
KS_VARIANT(ks_cmd_zlexcount, count, NAMES);

static const char *const REMOVAL_EVENTS[] = {
    [RANKS] = "zremrangebyrank", [SCORES] = "zremrangebyscore", [NAMES] = "zremrangebylex"};

static int remove_range(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                        kind by)
{
    range r = {.kind = by, .limit = -1};
    if (!read_bounds(args + 2, &r, out))
        return 0;
    edit change = edit_existing(k, args[1], KV_ZSET, call, out, ks_reply_zero);
    if (change.value == NULL)
        return 0;
    uint32_t from, to;
    ranks_of(change.value, &r, &from, &to);
    zset_remove_ranks(change.value, from, to);
    edit_end_with_event(&change, to > from, REMOVAL_EVENTS[by]);
    return ks_reply_integer(out, to - from);
}

KS_VARIANT(ks_cmd_zremrangebyrank, remove_range, RANKS);
KS_VARIANT(ks_cmd_zremrangebyscore, remove_range, SCORES);
KS_VARIANT(ks_cmd_zremrangebylex, remove_range, NAMES);

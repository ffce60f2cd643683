/* The intersection, union and difference of sets (SINTER etc.) and of sorted sets (ZINTER etc.), whose inputs may also
 * be plain sets, with the score 1. The order of a result depends only on the order of the inputs, so it is the same on
 * all replicas. */
#include <math.h>
#include <stdlib.h>

#include "commands.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/zset.h"

typedef struct source {
    const dict *plain;
    const zset *sorted; /* The input if it is a sorted set. For a missing key, `plain` and `sorted` are both NULL. */
    double weight;
    uint32_t index; /* Position among the key arguments. */
} source;

typedef enum aggregate { SUM, MIN, MAX } aggregate;

typedef struct request {
    kv_type type; /* The type of the result: KV_SET or KV_ZSET. */
    source *from;
    uint32_t n;
    aggregate aggregate;
    bool scores; /* The WITHSCORES option was given. */
    int64_t limit;
    source_sizes sizes;
} request;

static uint32_t count_of(const source *s)
{
    if (s->plain)
        return dict_count(s->plain);
    return s->sorted ? zset_count(s->sorted) : 0;
}

static bool find_in(const source *s, fc_slice name, double *score)
{
    *score = 1;
    if (s->plain)
        return dict_find(s->plain, name, NULL);
    return s->sorted && zset_find(s->sorted, name, score);
}

/* An iterator over a set or a sorted set. */
typedef struct source_iter {
    dict_iter plain;
    zset_iter sorted;
} source_iter;

static source_iter begin(const source *s)
{
    source_iter iter = {0};
    if (s->sorted)
        iter.sorted = zset_from(s->sorted, 0, /*reverse=*/false);
    return iter;
}

/* Stores the input's next member, with the score 1 if the input is a plain set. Returns false at the end. */
static bool next(const source *s, source_iter *iter, zset_item *item)
{
    dict_item plain;
    if (s->sorted)
        return zset_next(&iter->sorted, item);
    if (s->plain == NULL || !dict_next(s->plain, &iter->plain, &plain))
        return false;
    *item = (zset_item){plain.name, 1};
    return true;
}

/* --- scores: NaN becomes 0, as in Redis --------------------------------------------------------------------------- */

static double nan_to_zero(double v) { return isnan(v) ? 0 : v; }

static double weighted(const source *s, double score) { return nan_to_zero(s->weight * score); }

static double aggregate_scores(aggregate by, double a, double b)
{
    if (by == SUM)
        return nan_to_zero(a + b);
    if (by == MIN)
        return b < a ? b : a;
    return b > a ? b : a;
}

/* --- intersection, union and difference --------------------------------------------------------------------------- */

static void put(void *to, const request *r, zset_item item)
{
    if (r->type == KV_SET)
        dict_put(to, item.name, (fc_slice){0});
    else
        zset_put(to, item.name, item.score);
}

/* Orders the input sets by size, for qsort. Redis adds scores in this order, which affects floating-point sums. */
static int smaller_first(const void *a, const void *b)
{
    const source *left = a;
    const source *right = b;
    if (count_of(left) != count_of(right))
        return count_of(left) < count_of(right) ? -1 : 1;
    return (left->index > right->index) - (left->index < right->index);
}

/* Returns whether all other inputs contain an item of the first. If so, its score becomes the aggregate score. */
static bool is_in_all(const request *r, zset_item *item)
{
    double score;
    item->score = weighted(&r->from[0], item->score);
    for (uint32_t i = 1; i < r->n; i++) {
        if (!find_in(&r->from[i], item->name, &score))
            return false;
        /* As in Redis, only the first input's product is passed through `weighted`, which turns NaN into 0. */
        item->score = aggregate_scores(r->aggregate, item->score, r->from[i].weight * score);
    }
    return true;
}

/* Adds the members that all inputs have to the result `to`. Iterating over the smallest input needs the fewest
 * lookups. */
static void intersect(void *to, const request *r)
{
    zset_item item;
    qsort(r->from, r->n, sizeof *r->from, smaller_first);
    for (source_iter iter = begin(r->from); next(r->from, &iter, &item);)
        if (is_in_all(r, &item))
            put(to, r, item);
}

/* Adds the members of all inputs to the result `to`, and aggregates the scores of a member that several inputs have. */
static void unite(void *to, const request *r)
{
    zset_item item;
    double earlier_score;
    if (r->type == KV_ZSET) /* Add the scores in the same order as Redis, so that the sums round alike. */
        qsort(r->from, r->n, sizeof *r->from, smaller_first);
    for (uint32_t i = 0; i < r->n; i++)
        for (source_iter iter = begin(&r->from[i]); next(&r->from[i], &iter, &item);) {
            item.score = weighted(&r->from[i], item.score);
            if (r->type == KV_ZSET && zset_find(to, item.name, &earlier_score))
                item.score = aggregate_scores(r->aggregate, earlier_score, item.score);
            put(to, r, item);
        }
}

/* Returns whether any input but the first contains `name`. */
static bool is_in_another(const request *r, fc_slice name)
{
    double score;
    for (uint32_t i = 1; i < r->n; i++)
        if (find_in(&r->from[i], name, &score))
            return true;
    return false;
}

static void remove_member(void *from, const request *r, fc_slice name)
{
    if (r->type == KV_SET)
        dict_remove(from, name);
    else
        zset_remove(from, name);
}

/* Adds the members of the first input that no other input has to the result `to`. */
static void subtract(void *to, const request *r)
{
    zset_item item;
    /* With many small inputs, removing their members is cheaper than looking up each member of the first in them. */
    const uint64_t size_ratio_min = 16;
    uint64_t average_size = r->sizes.distinct / r->n;
    bool by_removal = r->sizes.first / size_ratio_min > average_size;
    for (source_iter iter = begin(r->from); next(r->from, &iter, &item);)
        if (by_removal || !is_in_another(r, item.name))
            put(to, r, item);
    if (!by_removal)
        return;
    for (uint32_t i = 1; i < r->n; i++)
        for (source_iter iter = begin(&r->from[i]); next(&r->from[i], &iter, &item);)
            remove_member(to, r, item.name);
}

/* --- arguments ---------------------------------------------------------------------------------------------------- */

typedef enum options { WEIGHTS = 1, SCORES = 2, LIMIT = 4 } options;

/* Looks up the r->n input keys. The caller must free r->from, also after an error. */
static bool find_sources(fc_keyspace *k, const fc_slice *keys, request *r, const fc_call *call, fc_resp_out *out)
{
    r->from = ks_malloc(r->n * sizeof *r->from);
    for (uint32_t i = 0; i < r->n; i++) {
        const entry *e = ks_find_source(k, keys[i], call);
        r->from[i] = (source){.weight = 1, .index = i};
        /* The commands for sorted sets also accept plain sets as inputs. */
        if (e && entry_type(e) == KV_SET) {
            r->from[i].plain = entry_value(e);
        } else if (e && entry_type(e) == r->type) {
            r->from[i].sorted = entry_value(e);
        } else if (e) {
            return ks_reply_wrong_type(out);
        }
    }
    r->sizes = ks_measure_sources(k, keys, r->n, call);
    return true;
}

static bool read_weights(const fc_slice *args, request *r, fc_resp_out *out)
{
    for (uint32_t i = 0; i < r->n; i++)
        if (!ks_read_double(args[i], &r->from[i].weight))
            return ks_reply_error(out, "ERR weight value is not a float");
    return true;
}

static bool read_aggregate(fc_slice word, request *r, fc_resp_out *out)
{
    if (fc_arg_is(word, "min"))
        r->aggregate = MIN;
    else if (fc_arg_is(word, "max"))
        r->aggregate = MAX;
    else if (fc_arg_is(word, "sum"))
        r->aggregate = SUM;
    else
        return ks_reply_syntax(out);
    return true;
}

static bool read_options(const fc_slice *args, uint32_t argc, request *r, options allowed, fc_resp_out *out)
{
    for (uint32_t i = 0; i < argc;) {
        uint32_t remaining = argc - i - 1;
        if ((allowed & WEIGHTS) && remaining >= r->n && fc_arg_is(args[i], "weights")) {
            if (!read_weights(args + i + 1, r, out))
                return false;
            i += 1 + r->n;
        } else if ((allowed & WEIGHTS) && remaining >= 1 && fc_arg_is(args[i], "aggregate")) {
            if (!read_aggregate(args[i + 1], r, out))
                return false;
            i += 2;
        } else if ((allowed & SCORES) && fc_arg_is(args[i], "withscores")) {
            r->scores = true;
            i++;
        } else if ((allowed & LIMIT) && remaining >= 1 && fc_arg_is(args[i], "limit")) {
            if (!ks_read_at_least(args[i + 1], /*min=*/0, "ERR LIMIT can't be negative", &r->limit, out))
                return false;
            i += 2;
        } else {
            return ks_reply_syntax(out);
        }
    }
    return true;
}

/* Parses `numkeys key [key ...]` and options, starting at args[at]. The caller must free r->from. */
static bool read_request(fc_keyspace *k, const fc_slice *args, uint32_t argc, uint32_t at, request *r, options allowed,
                         const fc_call *call, fc_resp_out *out, const char *no_keys)
{
    int64_t numkeys;
    *r = (request){.type = KV_ZSET};
    if (!ks_read_integer_or_reply(args[at], &numkeys, out))
        return false;
    if (numkeys < 1)
        return ks_reply_error(out, no_keys);
    uint32_t args_left = argc - at - 1;
    if (numkeys > args_left)
        return ks_reply_syntax(out);
    r->n = (uint32_t)numkeys;
    const fc_slice *keys = args + at + 1;
    return find_sources(k, keys, r, call, out) && read_options(keys + numkeys, args_left - r->n, r, allowed, out);
}

/* --- commands ----------------------------------------------------------------------------------------------------- */

typedef void set_operation(void *to, const request *r);

/* Returns an upper bound on the size of the result. */
static uint64_t result_bytes(const request *r, set_operation *op)
{
    if (op == unite)
        return r->sizes.distinct;
    if (op == subtract)
        return r->sizes.first;
    return r->sizes.smallest;
}

/* Replies with the size of the intersection, without building it. Counting stops at LIMIT, unless that is 0. */
static void reply_cardinality(const request *r, fc_resp_out *out)
{
    int64_t count = 0;
    zset_item item;
    qsort(r->from, r->n, sizeof *r->from, smaller_first);
    int64_t limit = r->limit == 0 ? INT64_MAX : r->limit;
    for (source_iter iter = begin(r->from); count < limit && next(r->from, &iter, &item);)
        if (is_in_all(r, &item))
            count++;
    fc_resp_put_integer(out, count);
}

/* Implements SINTER, SUNION, SDIFF and their STORE variants, whose destination precedes the input keys. `event` is the
 * keyspace event of a command that stores its result, or NULL. */
static int combine_sets(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                        set_operation *operation, const char *event)
{
    bool stores = event != NULL;
    uint32_t first_input = stores ? 2 : 1;
    request r = {.type = KV_SET, .n = argc - first_input};
    if (find_sources(k, args + first_input, &r, call, out) &&
        ks_reserve_memory(k, result_bytes(&r, operation), call, out)) {
        dict *result = dict_new(/*has_values=*/false, ks_hash_key(k));
        dict_item item;
        operation(result, &r);
        if (stores) {
            fc_resp_put_integer(out, (int64_t)ks_store_collection(k, args[1], KV_SET, result, event, call));
        } else {
            fc_resp_put_aggregate(out, FC_RESP_SET, dict_count(result));
            for (dict_iter iter = {0}; dict_next(result, &iter, &item);)
                ks_reply_text(out, item.name);
            dict_free(result, /*items=*/UINT32_MAX);
        }
    }
    free(r.from);
    return 0;
}

KS_VARIANT(ks_cmd_sinter, combine_sets, intersect, NULL);
KS_VARIANT(ks_cmd_sunion, combine_sets, unite, NULL);
KS_VARIANT(ks_cmd_sdiff, combine_sets, subtract, NULL);
KS_VARIANT(ks_cmd_sinterstore, combine_sets, intersect, "sinterstore");
KS_VARIANT(ks_cmd_sunionstore, combine_sets, unite, "sunionstore");
KS_VARIANT(ks_cmd_sdiffstore, combine_sets, subtract, "sdiffstore");

/* Implements `SINTERCARD numkeys key [key ...] [LIMIT n]`. */
int ks_cmd_sintercard(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t numkeys;
    if (!ks_read_at_least(args[1], /*min=*/1, "ERR numkeys should be greater than 0", &numkeys, out))
        return 0;
    if (numkeys > argc - 2)
        return ks_reply_error(out, "ERR Number of keys can't be greater than number of args");
    request r = {.type = KV_SET, .n = (uint32_t)numkeys};
    if (read_options(args + 2 + numkeys, argc - 2 - r.n, &r, LIMIT, out) && find_sources(k, args + 2, &r, call, out))
        reply_cardinality(&r, out);
    free(r.from);
    return 0;
}

#define NO_KEYS(name) "ERR at least 1 input key is needed for '" name "' command"

/* Like combine_sets, for the commands on sorted sets. `no_keys` is the error for a numkeys of 0. */
static int combine_sorted(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                          set_operation *operation, options allowed, const char *event, const char *no_keys)
{
    request r;
    bool stores = event != NULL;
    uint32_t numkeys_at = stores ? 2 : 1; /* A destination comes first. */
    bool may_run = read_request(k, args, argc, numkeys_at, &r, allowed, call, out, no_keys);
    if (may_run && stores)
        may_run = ks_reserve_memory(k, result_bytes(&r, operation), call, out);
    if (may_run) {
        zset *result = zset_new(ks_hash_key(k));
        zset_item item;
        operation(result, &r);
        if (stores) {
            fc_resp_put_integer(out, (int64_t)ks_store_collection(k, args[1], KV_ZSET, result, event, call));
        } else {
            ks_reply_scored_head(zset_count(result), r.scores, out);
            for (zset_iter iter = zset_from(result, 0, /*reverse=*/false); zset_next(&iter, &item);)
                ks_reply_scored(item.name, item.score, r.scores, out);
            zset_free(result, /*items=*/UINT32_MAX);
        }
    }
    free(r.from);
    return 0;
}

KS_VARIANT(ks_cmd_zinter, combine_sorted, intersect, WEIGHTS | SCORES, NULL, NO_KEYS("zinter"));
KS_VARIANT(ks_cmd_zunion, combine_sorted, unite, WEIGHTS | SCORES, NULL, NO_KEYS("zunion"));
KS_VARIANT(ks_cmd_zdiff, combine_sorted, subtract, SCORES, NULL, NO_KEYS("zdiff"));
KS_VARIANT(ks_cmd_zinterstore, combine_sorted, intersect, WEIGHTS, "zinterstore", NO_KEYS("zinterstore"));
KS_VARIANT(ks_cmd_zunionstore, combine_sorted, unite, WEIGHTS, "zunionstore", NO_KEYS("zunionstore"));
KS_VARIANT(ks_cmd_zdiffstore, combine_sorted, subtract, 0, "zdiffstore", NO_KEYS("zdiffstore"));

int ks_cmd_zintercard(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    request r;
    if (read_request(k, args, argc, /*at=*/1, &r, LIMIT, call, out, NO_KEYS("zintercard")))
        reply_cardinality(&r, out);
    free(r.from);
    return 0;
}

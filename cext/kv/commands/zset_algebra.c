/* ZINTER, ZUNION, ZDIFF, each also with STORE, and ZINTERCARD, of sorted sets and plain ones: a plain one's members
 * have the score 1. */
#include <math.h>
#include <stdlib.h>

#include "commands.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/zset.h"

typedef struct source {
    const dict *plain;
    const zset *sorted; /* both NULL: there is no such key */
    double weight;
    uint32_t place; /* among the arguments */
} source;

typedef enum join { SUM, MIN, MAX } join;

typedef struct request {
    source *from;
    uint32_t n;
    join join;
    bool scores; /* WITHSCORES */
    int64_t limit;
    source_sizes sizes;
} request;

static uint32_t count_of(const source *s)
{
    return s->plain ? dict_count(s->plain) : s->sorted ? zset_count(s->sorted) : 0;
}

static bool find_in(const source *s, fc_slice name, double *score)
{
    *score = 1;
    return s->plain ? dict_find(s->plain, name, NULL) : s->sorted && zset_find(s->sorted, name, score);
}

/* Members of either kind one after the other. */
typedef struct source_walk {
    dict_walk plain;
    zset_walk sorted;
} source_walk;

static source_walk begin(const source *s)
{
    source_walk w = {0};
    if (s->sorted)
        w.sorted = zset_from(s->sorted, 0, false);
    return w;
}

static bool next(const source *s, source_walk *w, zset_item *item)
{
    dict_item plain;
    if (s->sorted)
        return zset_next(&w->sorted, item);
    if (s->plain == NULL || !dict_next(s->plain, &w->plain, &plain))
        return false;
    *item = (zset_item){plain.name, 1};
    return true;
}

/* --- scores: what is no number counts as 0, as in Redis */

static double number(double v) { return isnan(v) ? 0 : v; }

static double weighted(const source *s, double score) { return number(s->weight * score); }

static double joined(join by, double a, double b)
{
    return by == SUM ? number(a + b) : by == MIN ? (b < a ? b : a) : b > a ? b : a;
}

/* --- the three */

/* Redis adds up scores from the smallest set to the largest, and sums of fractions depend on that. */
static int smaller_first(const void *a, const void *b)
{
    uint32_t x = count_of(a), y = count_of(b), i = ((const source *)a)->place, j = ((const source *)b)->place;
    return x != y ? (x > y) - (x < y) : (i > j) - (i < j);
}

static bool is_in_all(const request *r, zset_item *item)
{
    double score;
    item->score = weighted(&r->from[0], item->score);
    for (uint32_t i = 1; i < r->n; i++) {
        if (!find_in(&r->from[i], item->name, &score))
            return false;
        item->score = joined(r->join, item->score, r->from[i].weight * score);
    }
    return true;
}

static void intersect(zset *to, const request *r)
{
    zset_item item;
    qsort(r->from, r->n, sizeof *r->from, smaller_first);
    for (source_walk w = begin(r->from); next(r->from, &w, &item);)
        if (is_in_all(r, &item))
            zset_put(to, item.name, item.score);
}

static void unite(zset *to, const request *r)
{
    zset_item item;
    qsort(r->from, r->n, sizeof *r->from, smaller_first);
    for (uint32_t i = 0; i < r->n; i++)
        for (source_walk w = begin(&r->from[i]); next(&r->from[i], &w, &item);) {
            double score = weighted(&r->from[i], item.score), before;
            if (zset_find(to, item.name, &before))
                score = joined(r->join, before, score);
            zset_put(to, item.name, score);
        }
}

static bool is_in_another(const request *r, fc_slice name)
{
    double score;
    for (uint32_t i = 1; i < r->n; i++)
        if (find_in(&r->from[i], name, &score))
            return true;
    return false;
}

static void subtract(zset *to, const request *r)
{
    zset_item item;
    bool by_removal = subtracts_by_removal(&r->sizes, r->n);
    for (source_walk w = begin(r->from); next(r->from, &w, &item);)
        if (by_removal || !is_in_another(r, item.name))
            zset_put(to, item.name, item.score);
    for (uint32_t i = 1; by_removal && i < r->n; i++)
        for (source_walk w = begin(&r->from[i]); next(&r->from[i], &w, &item);)
            zset_remove(to, item.name);
}

/* --- arguments */

typedef enum options { WEIGHTS = 1, SCORES = 2, LIMIT = 4 } options;

static bool find_sources(fc_keyspace *k, const fc_slice *keys, request *r, const fc_call *call, fc_resp_out *out)
{
    for (uint32_t i = 0; i < r->n; i++) {
        const entry *e = find(k, keys[i], call);
        r->from[i] = (source){.weight = 1, .place = i};
        if (e && entry_type(e) == KV_SET) {
            r->from[i].plain = entry_value(e);
        } else if (e && entry_type(e) == KV_ZSET) {
            r->from[i].sorted = entry_value(e);
        } else if (e) {
            say_wrong_type(out);
            return false;
        }
    }
    return true;
}

static bool read_weights(const fc_slice *args, request *r, fc_resp_out *out)
{
    for (uint32_t i = 0; i < r->n; i++)
        if (!read_double(args[i], &r->from[i].weight)) {
            say_error(out, "ERR weight value is not a float");
            return false;
        }
    return true;
}

static bool read_join(fc_slice word, request *r, fc_resp_out *out)
{
    r->join = is_word(word, "min") ? MIN : is_word(word, "max") ? MAX : SUM;
    if (r->join != SUM || is_word(word, "sum"))
        return true;
    say_syntax(out);
    return false;
}

static bool read_options(const fc_slice *args, uint32_t argc, request *r, options allowed, fc_resp_out *out)
{
    for (uint32_t i = 0; i < argc;) {
        uint32_t behind = argc - i - 1;
        if (allowed & WEIGHTS && behind >= r->n && is_word(args[i], "weights")) {
            if (!read_weights(args + i + 1, r, out))
                return false;
            i += 1 + r->n;
        } else if (allowed & WEIGHTS && behind >= 1 && is_word(args[i], "aggregate")) {
            if (!read_join(args[i + 1], r, out))
                return false;
            i += 2;
        } else if (allowed & SCORES && is_word(args[i], "withscores")) {
            r->scores = true;
            i++;
        } else if (allowed & LIMIT && behind >= 1 && is_word(args[i], "limit")) {
            if (!read_at_least(args[i + 1], 0, "ERR LIMIT can't be negative", &r->limit, out))
                return false;
            i += 2;
        } else {
            say_syntax(out);
            return false;
        }
    }
    return true;
}

/* numkeys key [key ...] and options, from args[at] on. r->from is to be freed when true. */
static bool read_request(fc_keyspace *k, const fc_slice *args, uint32_t argc, uint32_t at, request *r, options allowed,
                         const fc_call *call, fc_resp_out *out, const char *no_keys)
{
    int64_t n;
    *r = (request){0};
    if (!read_integer(args[at], &n)) {
        say_not_integer(out);
        return false;
    }
    if (n < 1 || n > argc - at - 1) {
        say_error(out, n < 1 ? no_keys : "ERR syntax error");
        return false;
    }
    r->n = (uint32_t)n;
    r->from = take_memory(r->n * sizeof *r->from);
    const fc_slice *keys = args + at + 1;
    if (find_sources(k, keys, r, call, out) && read_options(keys + n, argc - at - 1 - r->n, r, allowed, out) &&
        measure_sources(k, keys, r->n, call, &r->sizes, out))
        return true;
    free(r->from);
    return false;
}

/* --- commands */

typedef void algebra(zset *to, const request *r);

#define NO_KEYS(name) "ERR at least 1 input key is needed for '" name "' command"

static int answer(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                  algebra *of, options allowed, const char *no_keys)
{
    request r;
    if (!read_request(k, args, argc, 1, &r, allowed, call, out, no_keys))
        return 0;
    zset *z = zset_new(hash_key(k));
    of(z, &r);
    say_scored_head(zset_count(z), r.scores, out);
    zset_item item;
    for (zset_walk w = zset_from(z, 0, false); zset_next(&w, &item);)
        say_scored(item.name, item.score, r.scores, out);
    zset_free(z, UINT32_MAX);
    free(r.from);
    return 0;
}

static int store(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                 algebra *of, options allowed, const char *no_keys)
{
    request r;
    if (!read_request(k, args, argc, 2, &r, allowed, call, out, no_keys))
        return 0;
    uint64_t bytes = of == unite ? r.sizes.distinct : of == subtract ? r.sizes.first : r.sizes.smallest;
    if (reserve_memory(k, bytes, call, out)) {
        zset *z = zset_new(hash_key(k));
        of(z, &r);
        fc_resp_put_integer(out, (int64_t)store_collection(k, args[1], KV_ZSET, z, call));
    }
    free(r.from);
    return 0;
}

int zinter(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return answer(k, args, argc, call, out, intersect, WEIGHTS | SCORES, NO_KEYS("zinter"));
}

int zunion(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return answer(k, args, argc, call, out, unite, WEIGHTS | SCORES, NO_KEYS("zunion"));
}

int zdiff(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return answer(k, args, argc, call, out, subtract, SCORES, NO_KEYS("zdiff"));
}

int zinterstore(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return store(k, args, argc, call, out, intersect, WEIGHTS, NO_KEYS("zinterstore"));
}

int zunionstore(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return store(k, args, argc, call, out, unite, WEIGHTS, NO_KEYS("zunionstore"));
}

int zdiffstore(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return store(k, args, argc, call, out, subtract, 0, NO_KEYS("zdiffstore"));
}

int zintercard(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    request r;
    if (!read_request(k, args, argc, 1, &r, LIMIT, call, out, NO_KEYS("zintercard")))
        return 0;
    int64_t count = 0;
    zset_item item;
    qsort(r.from, r.n, sizeof *r.from, smaller_first);
    for (source_walk w = begin(r.from); (r.limit == 0 || count < r.limit) && next(r.from, &w, &item);)
        count += is_in_all(&r, &item);
    free(r.from);
    fc_resp_put_integer(out, count);
    return 0;
}

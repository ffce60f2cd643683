/* SINTER, SUNION, SDIFF, each also with STORE, and SINTERCARD. The order of what is stored follows from that of the
 * sets, so it is the same in all copies. */
#include <stdlib.h>

#include "commands.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/edit.h"

/* The sets under these keys, NULL for a missing one; to be freed. NULL: one is something else, and that was
 * answered. */
static const dict **find_sets(fc_keyspace *k, const fc_slice *keys, uint32_t n, const fc_call *call, fc_resp_out *out)
{
    const dict **sets = take_memory(n * sizeof *sets);
    for (uint32_t i = 0; i < n; i++) {
        const entry *e = find(k, keys[i], call);
        if (e && entry_type(e) != KV_SET) {
            say_wrong_type(out);
            free(sets);
            return NULL;
        }
        sets[i] = e ? entry_value(e) : NULL;
    }
    return sets;
}

/* The smallest set comes first, so that it is the one that is walked. False: one is missing, nothing is in all of
 * them. */
static bool smallest_first(const dict **sets, uint32_t n)
{
    for (uint32_t i = 0; i < n; i++) {
        const dict *d = sets[i];
        if (d == NULL)
            return false;
        if (dict_count(d) < dict_count(sets[0])) {
            sets[i] = sets[0];
            sets[0] = d;
        }
    }
    return true;
}

static bool is_in_all(const dict *const *sets, uint32_t n, fc_slice name)
{
    for (uint32_t i = 0; i < n; i++)
        if (!dict_find(sets[i], name, NULL))
            return false;
    return true;
}

static bool is_in_any(const dict *const *sets, uint32_t n, fc_slice name)
{
    for (uint32_t i = 0; i < n; i++)
        if (sets[i] && dict_find(sets[i], name, NULL))
            return true;
    return false;
}

static void intersect(dict *to, const dict **sets, uint32_t n)
{
    dict_item item;
    if (smallest_first(sets, n))
        for (dict_walk w = {0}; dict_next(sets[0], &w, &item);)
            if (is_in_all(sets + 1, n - 1, item.name))
                dict_put(to, item.name, (fc_slice){0});
}

static void unite(dict *to, const dict **sets, uint32_t n)
{
    dict_item item;
    for (uint32_t i = 0; i < n; i++)
        for (dict_walk w = {0}; sets[i] && dict_next(sets[i], &w, &item);)
            dict_put(to, item.name, (fc_slice){0});
}

static void subtract(dict *to, const dict **sets, uint32_t n)
{
    dict_item item;
    for (dict_walk w = {0}; sets[0] && dict_next(sets[0], &w, &item);)
        if (!is_in_any(sets + 1, n - 1, item.name))
            dict_put(to, item.name, (fc_slice){0});
}

static void subtract_by_removal(dict *to, const dict **sets, uint32_t n)
{
    dict_item item;
    unite(to, sets, 1);
    for (uint32_t i = 1; i < n; i++)
        for (dict_walk w = {0}; sets[i] && dict_next(sets[i], &w, &item);)
            dict_remove(to, item.name);
}

typedef void algebra(dict *to, const dict **sets, uint32_t n);

static dict *result_of(fc_keyspace *k, algebra *of, const fc_slice *keys, uint32_t n, const fc_call *call,
                       fc_resp_out *out)
{
    const dict **sets = find_sets(k, keys, n, call, out);
    if (sets == NULL)
        return NULL;
    dict *d = NULL;
    source_sizes sizes;
    if (measure_sources(k, keys, n, call, &sizes, out) && reserve_memory(k,
                                                                         of == unite      ? sizes.distinct
                                                                         : of == subtract ? sizes.first
                                                                                          : sizes.smallest,
                                                                         call, out)) {
        d = dict_new(false, hash_key(k));
        (of == subtract && subtracts_by_removal(&sizes, n) ? subtract_by_removal : of)(d, sets, n);
    }
    free(sets);
    return d;
}

static int answer(fc_keyspace *k, algebra *of, const fc_slice *args, uint32_t argc, const fc_call *call,
                  fc_resp_out *out)
{
    dict *d = result_of(k, of, args + 1, argc - 1, call, out);
    if (d == NULL)
        return 0;
    fc_resp_put_aggregate(out, FC_RESP_SET, dict_count(d));
    dict_item item;
    for (dict_walk w = {0}; dict_next(d, &w, &item);)
        say_text(out, item.name);
    dict_free(d, UINT32_MAX);
    return 0;
}

static int store(fc_keyspace *k, algebra *of, const fc_slice *args, uint32_t argc, const fc_call *call,
                 fc_resp_out *out)
{
    dict *d = result_of(k, of, args + 2, argc - 2, call, out);
    if (d)
        fc_resp_put_integer(out, (int64_t)store_collection(k, args[1], KV_SET, d, call));
    return 0;
}

int sinter(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return answer(k, intersect, args, argc, call, out);
}

int sunion(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return answer(k, unite, args, argc, call, out);
}

int sdiff(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return answer(k, subtract, args, argc, call, out);
}

int sinterstore(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return store(k, intersect, args, argc, call, out);
}

int sunionstore(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return store(k, unite, args, argc, call, out);
}

int sdiffstore(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return store(k, subtract, args, argc, call, out);
}

/* numkeys key [key ...] [LIMIT n] */
int sintercard(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t n, limit = 0;
    if (!read_at_least(args[1], 1, "ERR numkeys should be greater than 0", &n, out))
        return 0;
    if (n > argc - 2) {
        say_error(out, "ERR Number of keys can't be greater than number of args");
        return 0;
    }
    for (uint32_t i = 2 + (uint32_t)n; i < argc; i += 2) {
        if (i + 1 == argc || !is_word(args[i], "limit")) {
            say_syntax(out);
            return 0;
        }
        if (!read_at_least(args[i + 1], 0, "ERR LIMIT can't be negative", &limit, out))
            return 0;
    }
    const dict **sets = find_sets(k, args + 2, (uint32_t)n, call, out);
    if (sets == NULL)
        return 0;
    int64_t count = 0;
    dict_item item;
    if (smallest_first(sets, (uint32_t)n))
        for (dict_walk w = {0}; (limit == 0 || count < limit) && dict_next(sets[0], &w, &item);)
            count += is_in_all(sets + 1, (uint32_t)n - 1, item.name);
    free(sets);
    fc_resp_put_integer(out, count);
    return 0;
}

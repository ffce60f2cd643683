/* SINTER, SUNION, SDIFF, their STORE variants, and SINTERCARD. The order of a result depends only on the order of the
 * inputs, so it is the same on all replicas. */
#include <stdlib.h>

#include "commands.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/edit.h"

/* Returns an array of the keys' sets, with NULL for missing keys; the caller frees it. Returns NULL after a WRONGTYPE
 * reply. */
static const dict **find_sets(fc_keyspace *k, const fc_slice *keys, uint32_t n, const fc_call *call, fc_resp_out *out)
{
    const dict **sets = ks_malloc(n * sizeof *sets);
    for (uint32_t i = 0; i < n; i++) {
        const entry *e = ks_find_source(k, keys[i], call);
        if (!ks_check_type(e, KV_SET, out)) {
            free(sets);
            return NULL;
        }
        sets[i] = e ? entry_value(e) : NULL;
    }
    return sets;
}

/* Moves the smallest set to the front, to be iterated. Returns false if a set is missing, which makes the intersection
 * empty. */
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
        for (dict_iter w = {0}; dict_next(sets[0], &w, &item);)
            if (is_in_all(sets + 1, n - 1, item.name))
                dict_put(to, item.name, (fc_slice){0});
}

static void unite(dict *to, const dict **sets, uint32_t n)
{
    dict_item item;
    for (uint32_t i = 0; i < n; i++)
        for (dict_iter w = {0}; sets[i] && dict_next(sets[i], &w, &item);)
            dict_put(to, item.name, (fc_slice){0});
}

static void subtract(dict *to, const dict **sets, uint32_t n)
{
    dict_item item;
    for (dict_iter w = {0}; sets[0] && dict_next(sets[0], &w, &item);)
        if (!is_in_any(sets + 1, n - 1, item.name))
            dict_put(to, item.name, (fc_slice){0});
}

static void subtract_by_removal(dict *to, const dict **sets, uint32_t n)
{
    dict_item item;
    unite(to, sets, 1);
    for (uint32_t i = 1; i < n; i++)
        for (dict_iter w = {0}; sets[i] && dict_next(sets[i], &w, &item);)
            dict_remove(to, item.name);
}

typedef void set_operation(dict *to, const dict **sets, uint32_t n);

static dict *result_of(fc_keyspace *k, set_operation *op, const fc_slice *keys, uint32_t n, const fc_call *call,
                       fc_resp_out *out)
{
    const dict **sets = find_sets(k, keys, n, call, out);
    if (sets == NULL)
        return NULL;
    dict *d = NULL;
    source_sizes sizes = ks_measure_sources(k, keys, n, call);
    if (ks_reserve_memory(k, op == unite ? sizes.distinct : op == subtract ? sizes.first : sizes.smallest, call, out)) {
        d = dict_new(false, ks_hash_key(k));
        (op == subtract && subtracts_by_removal(&sizes, n) ? subtract_by_removal : op)(d, sets, n);
    }
    free(sets);
    return d;
}

static int reply_result(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                        set_operation *op)
{
    dict *d = result_of(k, op, args + 1, argc - 1, call, out);
    if (d == NULL)
        return 0;
    fc_resp_put_aggregate(out, FC_RESP_SET, dict_count(d));
    dict_item item;
    for (dict_iter w = {0}; dict_next(d, &w, &item);)
        ks_reply_text(out, item.name);
    dict_free(d, UINT32_MAX);
    return 0;
}

static int store(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                 set_operation *op, const char *event)
{
    dict *d = result_of(k, op, args + 2, argc - 2, call, out);
    if (d)
        fc_resp_put_integer(out, (int64_t)ks_store_collection(k, args[1], KV_SET, d, event, call));
    return 0;
}

KS_VARIANT(ks_cmd_sinter, reply_result, intersect);
KS_VARIANT(ks_cmd_sunion, reply_result, unite);
KS_VARIANT(ks_cmd_sdiff, reply_result, subtract);
KS_VARIANT(ks_cmd_sinterstore, store, intersect, "sinterstore");
KS_VARIANT(ks_cmd_sunionstore, store, unite, "sunionstore");
KS_VARIANT(ks_cmd_sdiffstore, store, subtract, "sdiffstore");

/* Implements `SINTERCARD numkeys key [key ...] [LIMIT n]`. */
int ks_cmd_sintercard(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t n, limit = 0;
    if (!ks_read_at_least(args[1], 1, "ERR numkeys should be greater than 0", &n, out))
        return 0;
    if (n > argc - 2)
        return ks_reply_error(out, "ERR Number of keys can't be greater than number of args");
    for (uint32_t i = 2 + (uint32_t)n; i < argc; i += 2) {
        if (i + 1 == argc || !fc_arg_is(args[i], "limit"))
            return ks_reply_syntax(out);
        if (!ks_read_at_least(args[i + 1], 0, "ERR LIMIT can't be negative", &limit, out))
            return 0;
    }
    const dict **sets = find_sets(k, args + 2, (uint32_t)n, call, out);
    if (sets == NULL)
        return 0;
    int64_t count = 0;
    dict_item item;
    if (smallest_first(sets, (uint32_t)n))
        for (dict_iter w = {0}; (limit == 0 || count < limit) && dict_next(sets[0], &w, &item);)
            count += is_in_all(sets + 1, (uint32_t)n - 1, item.name);
    free(sets);
    fc_resp_put_integer(out, count);
    return 0;
}

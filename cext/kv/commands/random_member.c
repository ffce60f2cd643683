/* HRANDFIELD, SRANDMEMBER and ZRANDMEMBER. They derive member indexes from the call's random seed, so all replicas
 * choose alike. */
#include <stdlib.h>
#include <string.h>

#include "commands.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/zset.h"

#define ELEMENT_BYTES_MIN 6u /* The size of an empty bulk string. */

typedef struct sampler {
    kv_type type;
    const void *value;
    bool with_values; /* WITHVALUES or WITHSCORES was given. */
    fc_resp_out *out;
} sampler;

static void reply_member(const sampler *sample, uint32_t index)
{
    if (sample->type == KV_ZSET) {
        zset_item item = zset_member(sample->value, index);
        ks_reply_scored(item.name, item.score, sample->with_values, sample->out);
        return;
    }
    dict_item item = dict_at(sample->value, index);
    if (sample->with_values && sample->out->protocol > 2) /* RESP3 nests each pair, while RESP2 has a flat list. */
        fc_resp_put_aggregate(sample->out, FC_RESP_ARRAY, 2);
    ks_reply_text(sample->out, item.name);
    if (sample->with_values)
        ks_reply_text(sample->out, item.value);
}

/* Adds an index to a hash set with mask + 1 slots. Returns false if it was already there. Each index is stored plus
 * one, so that 0 can mark an empty slot. */
static bool take_index(uint32_t *taken, uint32_t mask, uint32_t index)
{
    uint32_t at = index & mask;
    for (; taken[at]; at = (at + 1) & mask)
        if (taken[at] == index + 1)
            return false;
    taken[at] = index + 1;
    return true;
}

/* Samples `wanted` distinct indexes out of n uniformly, in O(wanted) time (Floyd's algorithm; Bentley, Programming
 * Pearls, CACM 30.9). */
static void reply_distinct(const sampler *sample, uint32_t n, uint32_t wanted, uint64_t rng)
{
    /* `taken` is a hash set of the chosen indexes. Its size, mask + 1, is the first power of two above 2 * wanted. */
    uint32_t mask = UINT32_MAX >> __builtin_clz(2 * wanted | 1);
    size_t bytes = (mask + 1ull) * sizeof(uint32_t);
    uint32_t *taken = ks_malloc(bytes);
    memset(taken, 0, bytes);
    for (uint32_t i = n - wanted; i < n; i++) {
        uint32_t index = (uint32_t)(fc_hash_next(&rng) % (i + 1ull));
        if (!take_index(taken, mask, index)) {
            index = i; /* All earlier choices are lower than i. */
            take_index(taken, mask, index);
        }
        reply_member(sample, index);
    }
    free(taken);
}

/* Samples `count` members independently. The client may choose any count, so only the output limit bounds the work.
 * Finding a member and formatting its score can take microseconds, so repeats are copied from earlier in the reply. */
static void reply_with_repeats(const sampler *sample, uint32_t n, uint64_t count, uint64_t rng)
{
    fc_resp_out *out = sample->out;
    if (out->max && count > out->max / ELEMENT_BYTES_MIN) { /* Even the shortest elements would not fit. */
        out->failed = true;
        return;
    }
    /* Where each member first appears in the reply. It is recorded only if repeats are certain. */
    struct {
        size_t at, n;
    } *first = NULL;
    if (count > n) {
        first = ks_malloc(n * sizeof *first);
        memset(first, 0, n * sizeof *first);
    }
    ks_reply_scored_head(count, sample->with_values, out);
    for (; count > 0 && !out->failed; count--) {
        uint32_t index = (uint32_t)(fc_hash_next(&rng) % n);
        size_t at = out->n;
        if (first == NULL) {
            reply_member(sample, index);
        } else if (first[index].n == 0) {
            reply_member(sample, index);
            first[index].at = at;
            first[index].n = out->n - at;
        } else if (fc_resp_reserve(out, first[index].n)) { /* This may move the buffer. */
            fc_resp_put_raw(out, out->p + first[index].at, first[index].n);
        }
    }
    free(first);
}

/* Replies with up to `count` distinct members, or with -count members that may repeat if it is negative. */
static void reply_sample(const sampler *sample, int64_t count, uint64_t rng)
{
    uint32_t size = (uint32_t)ks_collection_count(sample->type, sample->value);
    if (count < 0) {
        reply_with_repeats(sample, size, (uint64_t)-count, rng);
        return;
    }
    ks_reply_scored_head(count < size ? (uint64_t)count : size, sample->with_values, sample->out);
    if (count < size / 2) {
        reply_distinct(sample, size, (uint32_t)count, rng);
        return;
    }
    /* Large samples use selection sampling (Knuth 3.4.2, Algorithm S). */
    uint32_t still_needed = count < size ? (uint32_t)count : size;
    for (uint32_t i = 0; still_needed > 0; i++)
        if (fc_hash_next(&rng) % (size - i) < still_needed) {
            reply_member(sample, i);
            still_needed--;
        }
}

/* Implements HRANDFIELD, SRANDMEMBER and ZRANDMEMBER. `values_keyword` is the keyword that may follow the count
 * ("withvalues" or "withscores"), or NULL if the command has none. */
static int random_members(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                          kv_type type, const char *values_keyword)
{
    int64_t count = 0;
    sampler sample = {.type = type, .with_values = argc > 3, .out = out};
    bool has_count = argc > 2;
    /* As in Redis, SRANDMEMBER reports extra arguments before an invalid count, and the other commands after it. */
    bool parses_count = values_keyword ? has_count : argc == 3;
    if (parses_count && !ks_read_signed_count(args[2], &count, out))
        return 0;
    uint32_t argc_max = values_keyword ? 4 : 3;
    if (argc > argc_max || (sample.with_values && !fc_arg_is(args[3], values_keyword)))
        return ks_reply_syntax(out);
    /* With values, the reply has twice `count` elements, which must not overflow. */
    if (sample.with_values && (count < -(INT64_MAX / 2) || count > INT64_MAX / 2))
        return ks_reply_error(out, "ERR value is out of range");
    const entry *e = ks_find_typed(k, args[1], type, call, out, has_count ? ks_reply_empty_array : fc_resp_put_null);
    if (e == NULL)
        return 0;
    sample.value = entry_value(e);
    if (has_count)
        reply_sample(&sample, count, call->seed);
    else
        reply_member(&sample, (uint32_t)(fc_hash_mix(call->seed) % ks_collection_count(type, sample.value)));
    return 0;
}

KS_VARIANT(ks_cmd_hrandfield, random_members, KV_HASH, "withvalues");
KS_VARIANT(ks_cmd_srandmember, random_members, KV_SET, NULL);
KS_VARIANT(ks_cmd_zrandmember, random_members, KV_ZSET, "withscores");

/* HRANDFIELD, SRANDMEMBER, ZRANDMEMBER. They choose places in an order that all copies share, by call->chance. */
#include <stdlib.h>
#include <string.h>

#include "commands.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/zset.h"

typedef struct drawing {
    kv_type type;
    const void *value;
    bool both; /* with values or scores */
    fc_resp_out *out;
} drawing;

static void say_member(const drawing *d, uint32_t index)
{
    if (d->type == KV_ZSET) {
        zset_item item = zset_member(d->value, index);
        say_scored(item.name, item.score, d->both, d->out);
        return;
    }
    dict_item item = dict_at(d->value, index);
    if (d->both && d->out->protocol > 2)
        fc_resp_put_aggregate(d->out, FC_RESP_ARRAY, 2);
    say_text(d->out, item.name);
    if (d->both)
        say_text(d->out, item.value);
}

/* `wanted` of n different places, each choice equally likely (Floyd, in Bentley's Programming Pearls, CACM 30.9):
 * place i of the last ones, or one at or before it; that one was taken already, then i itself. Time follows `wanted`,
 * not n. */
static void say_different(const drawing *d, uint32_t n, uint32_t wanted, uint64_t chance)
{
    uint32_t mask = UINT32_MAX >> __builtin_clz(2 * wanted | 1), *taken = take_memory((mask + 1ull) * sizeof *taken);
    memset(taken, 0, (mask + 1ull) * sizeof *taken); /* places + 1, by their own value */
    for (uint32_t i = n - wanted; i < n; i++) {
        uint32_t place = (uint32_t)(fc_hash_next(&chance) % (i + 1ull));
        for (uint32_t at = place & mask; taken[at]; at = (at + 1) & mask)
            if (taken[at] == place + 1) {
                place = i;
                break;
            }
        uint32_t at = place & mask;
        while (taken[at])
            at = (at + 1) & mask;
        taken[at] = place + 1;
        say_member(d, place);
    }
    free(taken);
}

static void say_drawn(const drawing *d, int64_t count, uint64_t chance)
{
    uint32_t n = (uint32_t)collection_count(d->type, d->value);
    if (count < 0) {
        say_scored_head((uint64_t)-count, d->both, d->out);
        for (; count < 0 && !d->out->failed; count++)
            say_member(d, (uint32_t)(fc_hash_next(&chance) % n));
        return;
    }
    say_scored_head(count < n ? (uint64_t)count : n, d->both, d->out);
    if (count < n / 2) {
        say_different(d, n, (uint32_t)count, chance);
        return;
    }
    /* Most of them: each in its turn, as likely as it takes to have them all at the end (Knuth 3.4.2 S). */
    for (uint32_t i = 0, left = count < n ? (uint32_t)count : n; left > 0; i++)
        if (fc_hash_next(&chance) % (n - i) < left) {
            say_member(d, i);
            left--;
        }
}

/* key [count [WITHVALUES]]; `with`: that word, or NULL. */
static int draw(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                kv_type type, const char *with)
{
    int64_t count = 0;
    drawing d = {.type = type, .both = argc > 3, .out = out};
    if (argc > 2 && (with || argc == 3) && !read_signed_count(args[2], &count, out))
        return 0;
    if (argc > (with ? 4 : 3) || (d.both && !is_word(args[3], with))) {
        say_syntax(out);
        return 0;
    }
    if (d.both && (count < -(INT64_MAX / 2) || count > INT64_MAX / 2)) {
        say_error(out, "ERR value is out of range");
        return 0;
    }
    const entry *e = find_typed(k, args[1], type, call, out, argc > 2 ? say_empty_array : say_null);
    if (e == NULL)
        return 0;
    d.value = entry_value(e);
    if (argc > 2)
        say_drawn(&d, count, call->chance);
    else
        say_member(&d, (uint32_t)(fc_hash_mix(call->chance) % collection_count(type, d.value)));
    return 0;
}

int hrandfield(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return draw(k, args, argc, call, out, KV_HASH, "withvalues");
}

int srandmember(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return draw(k, args, argc, call, out, KV_SET, NULL);
}

int zrandmember(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return draw(k, args, argc, call, out, KV_ZSET, "withscores");
}

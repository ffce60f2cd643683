/* Bounds on the memory of one command.
 *
 * A write is logged before it runs, so a command that exhausts memory would do so again on every
 * replica and at every start. Each check depends only on the unexpired keys and the fc_call, so all replicas agree. */
#include <stdlib.h>

#include "bitmap.h"
#include "kv/keyspace/entry.h"
#include "rows.h"

bool ks_exceeds_limit(fc_keyspace *k, uint64_t extra, uint64_t limit)
{
    if (limit == 0 || total_bytes(k) + extra <= limit)
        return false;
    ks_remove_expired(k, UINT64_MAX);
    return total_bytes(k) + extra > limit;
}

/* Returns whether this request may add data, so that the memory limit can refuse it. For some commands that depends on
 * the arguments. */
bool fc_command_grows(const fc_command *c, const fc_slice *args, uint32_t argc)
{
    if (!(c->flags & FC_COMMAND_GROWS))
        return false;
    if (c->run == ks_cmd_bitfield) /* With only GET operations, it writes nothing. */
        return ks_bitfield_length(args, argc) > 0;
    if (strcmp(c->name, "xgroup") == 0)
        return argc < 2 || fc_arg_is(args[1], "create") || fc_arg_is(args[1], "createconsumer");
    /* SORT and GEORADIUS grow only with a destination, which is their second key. */
    uint32_t at[2];
    bool may_store = c->find_keys == ks_find_sort_keys || c->find_keys == ks_find_georadius_keys;
    return !may_store || fc_command_keys(c, args, argc, at, FC_ARRAY_LEN(at)) > 1;
}

bool ks_reserve_memory(fc_keyspace *k, uint64_t bytes, const fc_call *call, fc_resp_out *out)
{
    if (bytes > 0 && ks_exceeds_limit(k, bytes, call->memory.hard))
        return ks_reply_error(out, k->hard_limit_error);
    /* Free some already deleted values, in proportion to `bytes`. Values that wait to be freed do not count towards the
     * memory limit, so they could otherwise pile up. */
    for (uint64_t rounds = bytes / 1024; rounds > 0; rounds--)
        if (!ks_lazy_free_step(k, /*items=*/64))
            break;
    return true;
}

static int by_address(const void *a, const void *b)
{
    uintptr_t left = (uintptr_t)*(const entry *const *)a;
    uintptr_t right = (uintptr_t)*(const entry *const *)b;
    return (left > right) - (left < right);
}

static uint64_t size_of(const entry *e) { return e != NULL ? entry_value_bytes(e) : 0; }

source_sizes ks_measure_sources(fc_keyspace *k, const fc_slice *keys, uint32_t n, const fc_call *call)
{
    const entry **sources = ks_malloc(n * sizeof *sources);
    for (uint32_t i = 0; i < n; i++)
        sources[i] = ks_peek(k, keys[i], call->now_ms);
    source_sizes sizes = {.first = size_of(sources[0]), .smallest = UINT64_MAX};
    /* Sorting by address makes the repeats of a key adjacent. */
    qsort(sources, n, sizeof *sources, by_address);
    for (uint32_t i = 0; i < n; i++) {
        uint64_t size = size_of(sources[i]);
        bool is_repeat = i > 0 && sources[i] == sources[i - 1];
        if (!is_repeat)
            sizes.distinct += size;
        if (size < sizes.smallest)
            sizes.smallest = size;
    }
    free(sources);
    return sizes;
}

/* Bounds on the memory and work of one command.
 *
 * A write is logged before it runs, so a command that exhausts memory or runs for hours would do so again on every
 * replica and at every start. Each check depends only on the unexpired keys and the fc_call, so all replicas agree. */
#include <stdlib.h>

#include "kv/keyspace/entry.h"

/* Maximum bytes that a command may rescan because it names the same key several times. */
#define REPEATED_BYTES_MAX (256u << 20)

bool ks_exceeds_limit(fc_keyspace *k, uint64_t extra, uint64_t limit)
{
    if (limit == 0 || k->t.bytes + extra <= limit)
        return false;
    ks_remove_expired(k, UINT64_MAX);
    return k->t.bytes + extra > limit;
}

bool ks_reserve_memory(fc_keyspace *k, uint64_t bytes, const fc_call *call, fc_resp_out *out)
{
    if (bytes > 0 && ks_exceeds_limit(k, bytes, call->memory.hard))
        return ks_reply_error(out, "OOM command not allowed because its result would not fit in the server's memory");
    /* Free some already deleted values, in proportion to `bytes`. Values that wait to be freed do not count towards the
     * memory limit, so they could otherwise pile up. */
    for (uint64_t rounds = bytes / 1024; rounds > 0 && ks_lazy_free_step(k, 64); rounds--)
        ;
    return true;
}

static int by_address(const void *a, const void *b)
{
    uintptr_t x = *(const uintptr_t *)a, y = *(const uintptr_t *)b;
    return (x > y) - (x < y);
}

static uint64_t size_of(const entry *e) { return e != NULL ? ks_ops_of(e->type)->bytes(e->value) : 0; }

bool ks_measure_sources(fc_keyspace *k, const fc_slice *keys, uint32_t n, const fc_call *call, source_sizes *sizes,
                        fc_resp_out *out)
{
    uintptr_t *entries = ks_malloc(n * sizeof *entries);
    uint64_t repeated = 0;
    for (uint32_t i = 0; i < n; i++)
        entries[i] = (uintptr_t)ks_peek(k, keys[i], call->now_ms);
    *sizes = (source_sizes){.first = size_of((const entry *)entries[0]), .smallest = UINT64_MAX};
    qsort(entries, n, sizeof *entries, by_address);
    for (uint32_t i = 0; i < n; i++) {
        uint64_t size = size_of((const entry *)entries[i]);
        *(i > 0 && entries[i] == entries[i - 1] ? &repeated : &sizes->distinct) += size;
        sizes->smallest = size < sizes->smallest ? size : sizes->smallest;
    }
    free(entries);
    if (repeated <= REPEATED_BYTES_MAX + sizes->distinct)
        return true;
    return ks_reply_error(out, "ERR the command lists the same large keys too many times; list each key only once");
}

uint64_t fc_keyspace_cost(const fc_keyspace *k, const fc_command *c, const fc_slice *args, uint32_t argc)
{
    uint32_t *at = ks_malloc(argc * sizeof *at);
    uint64_t bytes = 0;
    int64_t offset;
    for (int i = 0, n = fc_command_keys(c, args, argc, at, argc); i < n; i++) {
        const entry *e = ks_peek(k, args[at[i]], 0);
        bytes += e != NULL ? entry_bytes(e) : 0;
    }
    free(at);
    if (strcmp(c->name, "setrange") != 0)
        return bytes;
    bool grows = ks_read_integer(args[2], &offset) && offset > (int64_t)bytes && offset <= FC_STRING_MAX;
    return grows ? (uint64_t)offset - bytes : 0;
}

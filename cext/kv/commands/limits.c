/* Bounds on the memory and work of one command.
 *
 * A write is logged before it runs, so a command that exhausts memory or runs for hours would do so again on every
 * replica and at every start. Each check depends only on the unexpired keys and the fc_call, so all replicas agree. */
#include <stdlib.h>

#include "bitmap.h"
#include "kv/keyspace/entry.h"
#include "kv/rdb/format.h"
#include "limits.h"
#include "rows.h"
#include "stream.h"

/* Maximum bytes that a command may rescan because it names the same key several times. */
#define REPEATED_BYTES_MAX (256u << 20)
/* A RESTORE payload may be compressed. This is an eighth of the worst case that rdb_work_limit admits. */
#define RESTORE_COST_PER_BYTE 256u
/* The assumed size of the largest request. */
#define REQUEST_BYTES (16u << 20)
#define UNSEEN_BYTES_MAX (1ull << 32) /* Exceeds every budget, and keeps sums of costs from overflowing. */

bool ks_exceeds_limit(fc_keyspace *k, uint64_t extra, uint64_t limit)
{
    if (limit == 0 || total_bytes(k) + extra <= limit)
        return false;
    ks_remove_expired(k, UINT64_MAX);
    return total_bytes(k) + extra > limit;
}

bool fc_command_grows(const fc_command *c, const fc_slice *args, uint32_t argc)
{
    if (!(c->flags & FC_COMMAND_GROWS))
        return false;
    if (c->run == ks_cmd_bitfield)
        return ks_bitfield_length(args, argc) > 0;
    if (strcmp(c->name, "xgroup") == 0)
        return argc < 2 || fc_arg_is(args[1], "create") || fc_arg_is(args[1], "createconsumer");
    uint32_t at[2];
    bool may_store = c->find_keys == ks_find_sort_keys || c->find_keys == ks_find_georadius_keys;
    return !may_store || fc_command_keys(c, args, argc, at, FC_ARRAY_LEN(at)) > 1;
}

bool ks_is_cheap(const fc_command *c, const fc_slice *args, uint32_t argc)
{
    /* A conditional SET with GET copies the old value and may leave it in place. */
    for (uint32_t i = 3; c->cheap && argc > 4 && i < argc; i++)
        if (args[i].n == 3 && fc_arg_is(args[i], "get") && strcmp(c->name, "set") == 0)
            return false;
    return c->cheap;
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
    uintptr_t x = (uintptr_t)((const source_key *)a)->e, y = (uintptr_t)((const source_key *)b)->e;
    return (x > y) - (x < y);
}

source_key *ks_distinct_sources(const fc_keyspace *k, const fc_slice *keys, uint32_t *n, const fc_call *call)
{
    source_key *sources = ks_malloc(*n * sizeof *sources);
    uint32_t distinct = 0;
    for (uint32_t i = 0; i < *n; i++)
        sources[i] = (source_key){ks_peek(k, keys[i], call->now_ms), 1};
    qsort(sources, *n, sizeof *sources, by_address);
    for (uint32_t i = 0; i < *n; i++)
        if (distinct > 0 && sources[distinct - 1].e == sources[i].e)
            sources[distinct - 1].repeats++;
        else
            sources[distinct++] = sources[i];
    *n = distinct;
    return sources;
}

static uint64_t size_of(const entry *e) { return e != NULL ? entry_value_bytes(e) : 0; }

bool ks_measure_sources(fc_keyspace *k, const fc_slice *keys, uint32_t n, const fc_call *call, source_sizes *sizes,
                        fc_resp_out *out)
{
    source_key *sources = ks_distinct_sources(k, keys, &n, call);
    uint64_t repeated = 0;
    *sizes = (source_sizes){.first = size_of(ks_peek(k, keys[0], call->now_ms)), .smallest = UINT64_MAX};
    for (uint32_t i = 0; i < n; i++) {
        uint64_t size = size_of(sources[i].e);
        sizes->distinct += size;
        repeated += size * (sources[i].repeats - 1);
        sizes->smallest = size < sizes->smallest ? size : sizes->smallest;
    }
    free(sources);
    if (repeated <= REPEATED_BYTES_MAX + sizes->distinct)
        return true;
    return ks_reply_error(out, "ERR the command lists the same large keys too many times; list each key only once");
}

/* Returns true if `c` pads a string with zeros, and stores the length that it pads to, roughly, in *length. */
static bool pads_string(const fc_command *c, const fc_slice *args, uint32_t argc, uint64_t *length)
{
    int64_t offset;
    if (c->run == ks_cmd_bitfield) {
        *length = ks_bitfield_length(args, argc);
        return true;
    }
    bool in_bits = strcmp(c->name, "setbit") == 0;
    if (!in_bits && strcmp(c->name, "setrange") != 0)
        return false;
    *length = ks_read_integer(args[2], &offset) ? (uint64_t)offset / (in_bits ? 8 : 1) : 0;
    return true;
}

/* Returns the size of the command's keys or, with `delivered`, the cost of the stream entries that it delivers. */
static uint64_t size_of_keys(fc_keyspace *k, const fc_command *c, const fc_slice *args, uint32_t argc, bool delivered)
{
    uint32_t *at = ks_malloc(argc * sizeof *at);
    uint64_t bytes = 0;
    int n = fc_command_keys(c, args, argc, at, argc);
    if (delivered)
        bytes = ks_delivery_cost(k, c, args, argc, at, n);
    else
        for (int i = 0; i < n; i++) {
            const entry *e = ks_peek(k, args[at[i]], 0);
            bytes += e != NULL ? entry_bytes(e) : 0;
        }
    free(at);
    return bytes;
}

uint64_t fc_keyspace_cost(fc_keyspace *k, uint8_t db, const fc_command *c, const fc_slice *args, uint32_t argc)
{
    use_database(k, db);
    uint64_t length, bytes = size_of_keys(k, c, args, argc, strcmp(c->group, "stream") == 0);
    if (strcmp(c->name, "restorefrom") == 0) {
        /* Writes that are not applied yet may add to the list. */
        const entry *parts = ks_peek(k, args[3], 0);
        return bytes + ((parts ? entry_bytes(parts) : 0) + (uint64_t)REQUEST_BYTES) * RESTORE_COST_PER_BYTE;
    }
    if (strncmp(c->name, "restore", 7) == 0)
        return bytes + args[3].n * RESTORE_COST_PER_BYTE;
    if (!pads_string(c, args, argc, &length))
        return bytes;
    return length > bytes && length <= FC_STRING_MAX ? length - bytes : 0;
}

static bool has_variable_keys(const fc_command *c)
{
    for (uint32_t i = 0; i < FC_KEY_SPECS_MAX; i++)
        if (c->keys[i].last < 0 || c->keys[i].search == FC_SEARCH_COUNTED)
            return true;
    return false;
}

uint64_t ks_worst_cost(fc_keyspace *k, uint8_t db, const fc_command *c, const fc_slice *args, uint32_t argc,
                       cost_forecast *f)
{
    uint64_t length;
    bool pads = (c->flags & FC_COMMAND_COSTLY) && pads_string(c, args, argc, &length);
    f->may_shrink |= !pads;
    /* These commands reach keys that they do not name. */
    if (strcmp(c->name, "swapdb") == 0 || (strcmp(c->name, "sort") == 0 && argc > 3))
        f->unseen_bytes += total_bytes(k);
    if (strncmp(c->name, "rename", 6) == 0 || strcmp(c->name, "move") == 0)
        f->unseen_bytes += fc_keyspace_cost(k, db, c, args, argc);
    if (!(c->flags & FC_COMMAND_COSTLY))
        return 0;
    uint64_t own = fc_keyspace_cost(k, db, c, args, argc), worst;
    if (pads)
        worst = f->may_shrink && length <= FC_STRING_MAX ? length : own;
    else if (strncmp(c->name, "restore", 7) == 0)
        worst = own = strcmp(c->name, "restorefrom") == 0 ? own : rdb_work_limit(args[3].n);
    else /* Only commands with a variable number of keys can name the same data many times. */
        worst = own + f->unseen_bytes * (has_variable_keys(c) ? argc : 1);
    /* The estimate of a delivery assumes entries of average size, but one entry may be as large as a request. */
    if (strcmp(c->group, "stream") == 0) {
        uint64_t stored = size_of_keys(k, c, args, argc, false);
        worst += stored < REQUEST_BYTES ? stored : REQUEST_BYTES;
    }
    if (c->flags & FC_COMMAND_GROWS)
        f->unseen_bytes += pads ? worst : own;
    f->unseen_bytes = f->unseen_bytes < UNSEEN_BYTES_MAX ? f->unseen_bytes : UNSEEN_BYTES_MAX;
    return worst;
}

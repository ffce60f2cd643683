/* The subcommands of MEMORY, OBJECT, XGROUP and XINFO that take no key. The keyspace implements the others. */
#include <malloc.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "kv/commands/rows.h"
#include "kv/core/eviction.h"
#include "kv/core/reclaim.h"
#include "kv/core/reply.h"
#include "kv/core/subcommands.h"
#include "memory.h"

memory_usage kvs_memory_usage(server *s)
{
    unsigned long long resident_pages = 0;
    uint64_t page_bytes = (uint64_t)sysconf(_SC_PAGESIZE);
    FILE *statm = fopen("/proc/self/statm", "r");
    if (statm) {
        /* The second field is the number of resident pages. */
        if (fscanf(statm, "%*u %llu", &resident_pages) != 1)
            resident_pages = 0;
        fclose(statm);
    }
    uint64_t used = kvs_measure_memory(s);
    return (memory_usage){.used = used,
                          .peak = s->bytes_peak,
                          .resident = resident_pages * page_bytes,
                          .system = (uint64_t)sysconf(_SC_PHYS_PAGES) * page_bytes,
                          .ratio = used ? (double)(resident_pages * page_bytes) / (double)used : 0};
}

static void put_stats(server *s)
{
    fc_resp_out *out = &s->out;
    memory_usage m = kvs_memory_usage(s);
    uint64_t keys = fc_kvserver_stats(s).keyspace.keys;
    /* The memory in use is reported as data alone, so the overheads are 0 and the data set is 100%. */
    fc_resp_put_aggregate(out, FC_RESP_MAP, 12);
    put_integer_field(out, "peak.allocated", (int64_t)m.peak);
    put_integer_field(out, "total.allocated", (int64_t)m.used);
    put_integer_field(out, "startup.allocated", 0);
    put_integer_field(out, "overhead.total", 0);
    put_integer_field(out, "keys.count", (int64_t)keys);
    put_integer_field(out, "keys.bytes-per-key", (int64_t)(keys ? m.used / keys : 0));
    put_integer_field(out, "dataset.bytes", (int64_t)m.used);
    put_integer_field(out, "resident.bytes", (int64_t)m.resident);
    PUT_TEXT(out, "dataset.percentage");
    fc_resp_put_double(out, 100);
    PUT_TEXT(out, "peak.percentage");
    fc_resp_put_double(out, m.peak ? 100.0 * (double)m.used / (double)m.peak : 0);
    PUT_TEXT(out, "fragmentation");
    fc_resp_put_double(out, m.ratio);
    put_integer_field(out, "fragmentation.bytes", (int64_t)(m.resident - m.used));
}

/* Replies to MEMORY MALLOC-STATS with the report of glibc's malloc_info, which can only write to a stream. */
static void put_allocator_stats(fc_resp_out *out)
{
    char *text = NULL;
    size_t n = 0;
    FILE *f = open_memstream(&text, &n);
    bool written = false;
    if (f) {
        written = malloc_info(0, f) == 0;
        if (fclose(f) != 0)
            written = false;
    }
    if (written)
        fc_resp_put_verbatim(out, "txt", text, n);
    else
        PUT_ERROR(out, "OOM not enough memory for the allocator's statistics");
    free(text);
}

/* Returns the report of MEMORY DOCTOR. */
static const char *diagnose(server *s)
{
    memory_usage usage = kvs_memory_usage(s);
    if (usage.used > s->memory.limit.value / 10 * 9 && !kvs_can_evict(s))
        return "Keys take more than 90% of maxmemory or of the available memory, and none can be evicted, so writes "
               "are "
               "rejected at 100%. Raise the limit, delete keys, or choose another maxmemory-policy.";
    const double resident_ratio_max = 1.5;
    const uint64_t excess_bytes_max = 128u << 20;
    if (usage.ratio > resident_ratio_max && usage.resident - usage.used > excess_bytes_max)
        return "Resident memory is much larger than the keys. MEMORY PURGE returns entirely free pages to the system; "
               "pages that deleted keys share with others are reused for new keys.";
    return "No memory problems were detected.";
}

static void memory(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    if (arg_is(args[1], "stats")) {
        put_stats(c->s);
    } else if (arg_is(args[1], "purge")) {
        kvs_reclaim_purge(c->s);
        PUT_OK(out);
    } else if (arg_is(args[1], "malloc-stats")) {
        put_allocator_stats(out);
    } else { /* DOCTOR */
        const char *report = diagnose(c->s);
        fc_resp_put_verbatim(out, "txt", report, strlen(report));
    }
}

static void reject_subcommand(client *c, const fc_slice *args, uint32_t argc) { kvs_reply_subcommand_error(c, args); }

static const fc_command memory_subcommands[] = {
    {SUBCOMMAND("memory|doctor", 2, "", 0, 0), .tips = VARIES REQUEST("all_shards") RESPONSE("special")},
    {SUBCOMMAND("memory|help", 2, "", ANY_STATE, 0)},
    {SUBCOMMAND("memory|malloc-stats", 2, "", 0, 0), .tips = VARIES REQUEST("all_shards") RESPONSE("special")},
    {SUBCOMMAND("memory|purge", 2, "", 0, 0), .tips = REQUEST("all_shards") RESPONSE("all_succeeded")},
    {SUBCOMMAND("memory|stats", 2, "", 0, 0), .tips = VARIES REQUEST("all_shards") RESPONSE("special")},
    {SUBCOMMAND("memory|usage", -3, "key [SAMPLES count]", READONLY, 0), .keys = {KEY(2, INSPECTS)}},
    {0},
};

static const fc_command object_subcommands[] = {
    {SUBCOMMAND("object|encoding", 3, "key", READONLY, CAT_KEYSPACE), .keys = {KEY(2, INSPECTS)}, .tips = VARIES},
    {SUBCOMMAND("object|freq", 3, "key", READONLY, CAT_KEYSPACE), .keys = {KEY(2, INSPECTS)}, .tips = VARIES},
    {SUBCOMMAND("object|help", 2, "", ANY_STATE, CAT_KEYSPACE)},
    {SUBCOMMAND("object|idletime", 3, "key", READONLY, CAT_KEYSPACE), .keys = {KEY(2, INSPECTS)}, .tips = VARIES},
    {SUBCOMMAND("object|refcount", 3, "key", READONLY, CAT_KEYSPACE), .keys = {KEY(2, INSPECTS)}, .tips = VARIES},
    {0},
};

static const fc_command xgroup_subcommands[] = {
    {SUBCOMMAND("xgroup|create", -5, "key group (id|$) [MKSTREAM] [ENTRIESREAD entries-read]", GROWS, CAT_STREAM),
     .keys = {KEY(2, INSERTS)}},
    {SUBCOMMAND("xgroup|createconsumer", 5, "key group consumer", GROWS, CAT_STREAM), .keys = {KEY(2, INSERTS)}},
    {SUBCOMMAND("xgroup|delconsumer", 5, "key group consumer", WRITE, CAT_STREAM), .keys = {KEY(2, DELETES)}},
    {SUBCOMMAND("xgroup|destroy", 4, "key group", WRITE, CAT_STREAM), .keys = {KEY(2, DELETES)}},
    {SUBCOMMAND("xgroup|help", 2, "", ANY_STATE, CAT_STREAM)},
    {SUBCOMMAND("xgroup|setid", -5, "key group (id|$) [ENTRIESREAD entries-read]", WRITE, CAT_STREAM),
     .keys = {KEY(2, UPDATES)}},
    {0},
};

static const fc_command xinfo_subcommands[] = {
    {SUBCOMMAND("xinfo|consumers", 4, "key group", READONLY, CAT_STREAM), .keys = {KEY(2, READS)}, .tips = VARIES},
    {SUBCOMMAND("xinfo|groups", 3, "key", READONLY, CAT_STREAM), .keys = {KEY(2, READS)}},
    {SUBCOMMAND("xinfo|help", 2, "", ANY_STATE, CAT_STREAM)},
    {SUBCOMMAND("xinfo|stream", -3, "key [FULL [COUNT count]]", READONLY, CAT_STREAM), .keys = {KEY(2, READS)}},
    {0},
};

static const server_command commands[] = {
    {COMMAND("memory", -2, "server", "4.0.0", "Reports memory usage.", 0, 0), .flags = CMD_BATCHABLE, .run = memory,
     .c.subcommands = memory_subcommands},
    {COMMAND("object", -2, "generic", "2.2.3", "Returns internal details of a key's value.", 0, 0),
     .run = reject_subcommand, .c.subcommands = object_subcommands},
    {COMMAND("xgroup", -2, "stream", "5.0.0", "Manages consumer groups.", 0, 0), .run = reject_subcommand,
     .c.subcommands = xgroup_subcommands},
    {COMMAND("xinfo", -2, "stream", "5.0.0", "Inspects a stream.", 0, 0), .run = reject_subcommand,
     .c.subcommands = xinfo_subcommands},
    {.c = {0}},
};

feature kvs_memory_feature = {
    .keyless_commands = commands,
};

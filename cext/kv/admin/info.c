/* INFO and TIME. */
#include <stdio.h>
#include <sys/resource.h>
#include <sys/utsname.h>
#include <unistd.h>

#include "kv/admin/config/parameter.h"
#include "kv/commands/rows.h"
#include "kv/core/clock.h"
#include "kv/core/info_buffer.h"
#include "kv/core/reply.h"
#include "kv/features/latency.h"
#include "kv/features/memory.h"
#include "kv/features/tracking.h"
#include "kv/topology/commands/role.h"

static void append_bytes(info_buffer *t, const char *name, uint64_t bytes)
{
    static const char units[] = "BKMGTP";
    double scaled = (double)bytes;
    int unit = 0;
    for (; scaled >= 1024 && unit < 5; unit++)
        scaled /= 1024;
    kvs_info_append(t, "%s:%llu\r\n%s_human:%.2f%c\r\n", name, (unsigned long long)bytes, name, scaled, units[unit]);
}

static void append_server(server *s, info_buffer *t)
{
    struct utsname os;
    char program[512];
    ssize_t n = readlink("/proc/self/exe", program, sizeof program);
    uint64_t up_s = (fc_loop_now_ms(s->loop) - s->started_ms) / 1000;
    uname(&os);
    kvs_info_append(
        t,
        "redis_version:" REDIS_VERSION
        "\r\nredis_mode:%s\r\nserver_name:fastcore\r\nredis_git_sha1:00000000\r\nredis_git_dirty:0\r\nredis_build_id:"
        "fastcore\r\nprocess_supervised:no\r\nio_threads_active:0\r\nos:%s %s %s\r\narch_bits:%zu\r\n",
        s->topology->redis_mode, os.sysname, os.release, os.machine, 8 * sizeof(void *));
    kvs_info_append(t,
                    "process_id:%d\r\nrun_id:%s\r\ntcp_port:%u\r\nserver_time_usec:%llu\r\nuptime_in_seconds:%llu\r\n"
                    "uptime_in_days:%llu\r\nhz:%u\r\nconfigured_hz:%u\r\nmultiplexing_api:epoll\r\nexecutable:%.*s\r\n"
                    "config_file:\r\n",
                    getpid(), s->node, s->settings.port, (unsigned long long)(fc_wall_ns() / 1000),
                    (unsigned long long)up_s, (unsigned long long)up_s / 86400, 1000 / HOUSEKEEPING_MS,
                    1000 / HOUSEKEEPING_MS, n > 0 ? (int)n : 0, program);
}

static void append_clients(server *s, info_buffer *t)
{
    size_t input_max = 0, output_max = 0;
    uint32_t with_timeout = 0;
    for (const client *c = s->connections.first; c; c = c->next) {
        input_max = c->in.cap > input_max ? c->in.cap : input_max;
        output_max = c->conn.out.bytes > output_max ? c->conn.out.bytes : output_max;
        with_timeout += c->blocked && fc_timer_armed(&c->blocked->timer);
    }
    kvs_info_append(t, "connected_clients:%u\r\nmaxclients:%u\r\nblocked_clients:%u\r\npubsub_clients:%u\r\n",
                    s->stats.clients, s->settings.clients_max, s->stats.blocked, s->stats.subscribers);
    kvs_info_append(t,
                    "client_recent_max_input_buffer:%zu\r\nclient_recent_max_output_buffer:%zu\r\n"
                    "clients_in_timeout_table:%u\r\ntracking_clients:%u\r\n",
                    input_max, output_max, with_timeout, kvs_tracking_client_count(s));
}

static void append_memory(server *s, info_buffer *t)
{
    memory_usage m = kvs_memory_usage(s);
    char policy[PARAMETER_TEXT_MAX];
    kvs_parameter_get(s, (uint32_t)kvs_parameter_find((fc_slice){"maxmemory-policy", 16}), policy);
    append_bytes(t, "used_memory", m.used);
    append_bytes(t, "used_memory_rss", m.resident);
    append_bytes(t, "used_memory_peak", m.peak);
    append_bytes(t, "total_system_memory", m.system);
    append_bytes(t, "maxmemory", s->settings.memory_bytes);
    kvs_info_append(t,
                    "used_memory_peak_perc:%.2f%%\r\nused_memory_overhead:0\r\nused_memory_startup:0\r\nused_memory_"
                    "dataset:%llu\r\n"
                    "maxmemory_policy:%s\r\nmem_fragmentation_ratio:%.2f\r\nmem_fragmentation_bytes:%lld\r\n"
                    "mem_allocator:libc\r\nactive_defrag_running:0\r\n",
                    m.peak ? 100.0 * (double)m.used / (double)m.peak : 0.0, (unsigned long long)m.used, policy, m.ratio,
                    (long long)(m.resident - m.used));
}

static void append_persistence(server *s, info_buffer *t)
{
    uint64_t changes = 0;
    bool logged = false, paused = false;
    FOR_SHARDS (s, sh) {
        paused |= fc_keyspace_paused_until(sh->keyspace) > kvs_clock_ms(s);
        changes += sh->applied - sh->snapshot.applied;
        logged |= sh->log != NULL;
    }
    kvs_info_append(t,
                    "loading:0\r\nasync_loading:0\r\nrdb_changes_since_last_save:%llu\r\nrdb_bgsave_in_progress:%d\r\n"
                    "rdb_last_save_time:%llu\r\n"
                    "rdb_last_bgsave_status:%s\r\naof_enabled:%d\r\naof_last_write_status:%s\r\n",
                    (unsigned long long)changes, s->snapshots.writer != NULL,
                    (unsigned long long)s->stats.last_snapshot_ms / 1000, s->stats.snapshot_error ? "err" : "ok",
                    logged, s->stats.error ? "err" : "ok");
    kvs_info_append(t,
                    "rdb_saves:%llu\r\naof_rewrite_in_progress:0\r\naof_rewrite_scheduled:0\r\n"
                    "aof_last_bgrewrite_status:%s\r\nexpiry_paused:%d\r\n",
                    (unsigned long long)s->stats.snapshots_created, s->stats.snapshot_error ? "err" : "ok", paused);
}

/* A keyspace's counters start at 0 again when it is replaced by a snapshot. */
static uint64_t since_reset(uint64_t count, uint64_t at_reset) { return count >= at_reset ? count - at_reset : count; }

static void append_stats(server *s, info_buffer *t)
{
    const fc_kv_stats *n = &s->stats;
    fc_keyspace_stats k = fc_kvserver_stats(s).keyspace;
    k.hits = since_reset(k.hits, s->keyspace_at_reset.hits);
    k.misses = since_reset(k.misses, s->keyspace_at_reset.misses);
    k.evicted = since_reset(k.evicted, s->keyspace_at_reset.evicted);
    k.expired = since_reset(k.expired, s->keyspace_at_reset.expired);
    kvs_info_append(t, "instantaneous_input_kbps:%.2f\r\ninstantaneous_output_kbps:%.2f\r\n",
                    (double)s->rates.bytes_in_per_second / 1024, (double)s->rates.bytes_out_per_second / 1024);
    kvs_info_append(
        t,
        "total_connections_received:%llu\r\ntotal_commands_processed:%llu\r\ninstantaneous_ops_per_sec:%llu\r\n"
        "total_net_input_bytes:%llu\r\ntotal_net_output_bytes:%llu\r\nrejected_connections:%llu\r\n"
        "total_error_replies:%llu\r\nclient_output_buffer_limit_disconnections:%llu\r\n",
        (unsigned long long)n->connections, (unsigned long long)n->commands,
        (unsigned long long)s->rates.commands_per_second, (unsigned long long)n->bytes_in,
        (unsigned long long)n->bytes_out, (unsigned long long)n->refused, (unsigned long long)n->errors,
        (unsigned long long)n->too_slow);
    kvs_info_append(
        t,
        "expired_keys:%llu\r\nevicted_keys:%llu\r\nkeyspace_hits:%llu\r\nkeyspace_misses:%llu\r\npubsub_channels:%u\r\n"
        "pubsub_patterns:%u\r\npubsubshard_channels:%u\r\n",
        (unsigned long long)k.expired, (unsigned long long)k.evicted, (unsigned long long)k.hits,
        (unsigned long long)k.misses, s->registries[CHANNELS].count, s->registries[PATTERNS].count,
        s->registries[SHARD_CHANNELS].count);
}

static void append_commandstats(server *s, info_buffer *t)
{
    for (uint32_t i = 0; i < COUNTED_COMMANDS; i++) {
        const command_count *n = &s->counts.commands[i];
        uint64_t calls = n->received - n->rejected;
        if (n->received)
            kvs_info_append(
                t, "cmdstat_%s:calls=%llu,usec=%llu,usec_per_call=%.2f,rejected_calls=%llu,failed_calls=%llu\r\n",
                n->command->name, (unsigned long long)calls, (unsigned long long)n->took_us,
                calls ? (double)n->took_us / (double)calls : 0.0, (unsigned long long)n->rejected,
                (unsigned long long)n->failed);
    }
}

static void append_errorstats(server *s, info_buffer *t)
{
    for (const error_count *e = s->counts.errors; e < s->counts.errors + COUNTED_ERRORS && e->count; e++)
        kvs_info_append(t, "errorstat_%s:count=%llu\r\n", e->code, (unsigned long long)e->count);
}

static void append_cpu(server *s, info_buffer *t)
{
    struct rusage used;
    getrusage(RUSAGE_SELF, &used);
    kvs_info_append(t, "used_cpu_sys:%ld.%06ld\r\nused_cpu_user:%ld.%06ld\r\n", (long)used.ru_stime.tv_sec,
                    (long)used.ru_stime.tv_usec, (long)used.ru_utime.tv_sec, (long)used.ru_utime.tv_usec);
}

static void append_cluster(server *s, info_buffer *t)
{
    kvs_info_append(t, "cluster_enabled:%d\r\n", s->topology->cluster_enabled);
}

static void append_modules(server *s, info_buffer *t) { (void)s, (void)t; }

static void append_keyspace(server *s, info_buffer *t)
{
    for (uint8_t db = 0; db < FC_DATABASES; db++) {
        unsigned long long keys = 0, expires = 0;
        FOR_SHARDS (s, sh)
            if (!sh->is_metadata) {
                fc_keyspace_stats one = fc_keyspace_database_stats(sh->keyspace, db);
                keys += one.keys;
                expires += one.expires;
            }
        if (keys)
            kvs_info_append(t, "db%u:keys=%llu,expires=%llu,avg_ttl=0\r\n", db, keys, expires);
    }
}

static void info(client *c, const fc_slice *args, uint32_t argc)
{
    static const struct {
        const char *name;
        void (*append)(server *s, info_buffer *t);
        bool by_name; /* INFO includes this section only on request, because it is long. */
    } sections[] = {
        {"Server", append_server, false},
        {"Clients", append_clients, false},
        {"Memory", append_memory, false},
        {"Persistence", append_persistence, false},
        {"Stats", append_stats, false},
        {"Replication", kvs_info_replication, false},
        {"CPU", append_cpu, false},
        {"Modules", append_modules, false},
        {"Commandstats", append_commandstats, true},
        {"Errorstats", append_errorstats, false},
        {"Latencystats", kvs_info_latencystats, true},
        {"Cluster", append_cluster, false},
        {"Keyspace", append_keyspace, false},
    };
    info_buffer t;
    t.n = 0;
    for (size_t i = 0; i < FC_ARRAY_LEN(sections); i++) {
        bool selected = argc == 1 && !sections[i].by_name;
        for (uint32_t j = 1; j < argc; j++)
            selected |= arg_is(args[j], sections[i].name) || arg_is(args[j], "all") || arg_is(args[j], "everything") ||
                        (arg_is(args[j], "default") && !sections[i].by_name);
        if (!selected)
            continue;
        kvs_info_append(&t, "%s# %s\r\n", t.n ? "\r\n" : "", sections[i].name);
        sections[i].append(c->s, &t);
    }
    fc_resp_put_verbatim(&c->s->out, "txt", t.p, t.n);
}

static void put_time(client *c, const fc_slice *args, uint32_t argc)
{
    char digits[24];
    uint64_t now_us = kvs_clock_us(c->s);
    fc_resp_put_aggregate(&c->s->out, FC_RESP_ARRAY, 2);
    fc_resp_put_blob(&c->s->out, digits, fc_resp_format_integer(digits, (int64_t)(now_us / 1000000)));
    fc_resp_put_blob(&c->s->out, digits, fc_resp_format_integer(digits, (int64_t)(now_us % 1000000)));
}

static const server_command commands[] = {
    {COMMAND("info", -1, "server", "1.0.0", "Returns information and statistics about the server.", ANY_STATE,
             CAT_DANGEROUS),
     .c.tips = VARIES REQUEST("all_shards") RESPONSE("special"), .c.syntax = "[section...]", .flags = CMD_BATCHABLE,
     .run = info},
    {COMMAND("time", 1, "server", "2.6.0", "Returns the server's time.", ANY_STATE | FAST, 0), .c.tips = VARIES,
     .flags = CMD_BATCHABLE, .run = put_time},
    {.c = {0}},
};

feature kvs_info_feature = {
    .commands = commands,
};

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

static void append_text(info_buffer *info, const char *name, const char *value)
{
    kvs_info_append(info, "%s:%s\r\n", name, value);
}

static void append_number(info_buffer *info, const char *name, uint64_t value)
{
    kvs_info_append(info, "%s:%llu\r\n", name, (unsigned long long)value);
}

/* Appends a size twice: in bytes, and with a unit as the field `<name>_human`. */
static void append_bytes(info_buffer *info, const char *name, uint64_t bytes)
{
    static const char units[] = "BKMGTP";
    double scaled = (double)bytes;
    int unit = 0;
    const int largest_unit = (int)strlen(units) - 1;
    for (; scaled >= 1024 && unit < largest_unit; unit++)
        scaled /= 1024;
    kvs_info_append(info, "%s:%llu\r\n%s_human:%.2f%c\r\n", name, (unsigned long long)bytes, name, scaled, units[unit]);
}

/* Appends the section "Server". Fields that have no counterpart here get constant values. */
static void append_server(server *s, info_buffer *info)
{
    struct utsname os;
    uname(&os);
    char program[512];
    ssize_t program_length = readlink("/proc/self/exe", program, sizeof program);
    if (program_length < 0)
        program_length = 0;
    uint64_t uptime_s = (fc_loop_now_ms(s->loop) - s->started_ms) / 1000;

    append_text(info, "redis_version", REDIS_VERSION);
    append_text(info, "redis_mode", s->topology->redis_mode);
    append_text(info, "server_name", "fastcore");
    append_text(info, "redis_git_sha1", "00000000");
    append_number(info, "redis_git_dirty", 0);
    append_text(info, "redis_build_id", "fastcore");
    append_text(info, "process_supervised", "no");
    append_number(info, "io_threads_active", 0);
    kvs_info_append(info, "os:%s %s %s\r\n", os.sysname, os.release, os.machine);
    append_number(info, "arch_bits", 8 * sizeof(void *));
    append_number(info, "process_id", (uint64_t)getpid());
    append_text(info, "run_id", s->node);
    append_number(info, "tcp_port", s->settings.port);
    append_number(info, "server_time_usec", fc_wall_ns() / 1000);
    append_number(info, "uptime_in_seconds", uptime_s);
    append_number(info, "uptime_in_days", uptime_s / 86400);
    append_number(info, "hz", 1000 / HOUSEKEEPING_MS);
    append_number(info, "configured_hz", 1000 / HOUSEKEEPING_MS);
    append_text(info, "multiplexing_api", "epoll");
    kvs_info_append(info, "executable:%.*s\r\n", (int)program_length, program);
    append_text(info, "config_file", "");
}

static void append_clients(server *s, info_buffer *info)
{
    size_t input_max = 0;
    size_t output_max = 0;
    uint32_t with_timeout = 0;
    for (const client *c = s->connections.first; c; c = c->next) {
        if (c->in.cap > input_max)
            input_max = c->in.cap;
        if (c->conn.out.bytes > output_max)
            output_max = c->conn.out.bytes;
        if (c->blocked && fc_timer_armed(&c->blocked->timer))
            with_timeout++;
    }
    append_number(info, "connected_clients", s->stats.clients);
    append_number(info, "maxclients", s->settings.clients_max);
    append_number(info, "blocked_clients", s->stats.blocked);
    append_number(info, "pubsub_clients", s->stats.subscribers);
    append_number(info, "client_recent_max_input_buffer", input_max);
    append_number(info, "client_recent_max_output_buffer", output_max);
    append_number(info, "clients_in_timeout_table", with_timeout);
    append_number(info, "tracking_clients", kvs_tracking_client_count(s));
}

/* Appends the section "Memory". Fields that have no counterpart here get constant values. */
static void append_memory(server *s, info_buffer *info)
{
    memory_usage usage = kvs_memory_usage(s);
    double percent_of_peak = usage.peak ? 100.0 * (double)usage.used / (double)usage.peak : 0.0;
    char policy[PARAMETER_TEXT_MAX];
    int policy_index = kvs_parameter_find((fc_slice){"maxmemory-policy", 16});
    kvs_parameter_get(s, (uint32_t)policy_index, policy);

    append_bytes(info, "used_memory", usage.used);
    append_bytes(info, "used_memory_rss", usage.resident);
    append_bytes(info, "used_memory_peak", usage.peak);
    append_bytes(info, "total_system_memory", usage.system);
    append_bytes(info, "maxmemory", s->settings.memory_bytes);
    kvs_info_append(info, "used_memory_peak_perc:%.2f%%\r\n", percent_of_peak);
    append_number(info, "used_memory_overhead", 0);
    append_number(info, "used_memory_startup", 0);
    append_number(info, "used_memory_dataset", usage.used);
    append_text(info, "maxmemory_policy", policy);
    kvs_info_append(info, "mem_fragmentation_ratio:%.2f\r\n", usage.ratio);
    kvs_info_append(info, "mem_fragmentation_bytes:%lld\r\n", (long long)(usage.resident - usage.used));
    append_text(info, "mem_allocator", "libc");
    append_number(info, "active_defrag_running", 0);
}

/* Appends the section "Persistence", in which snapshots stand for Redis's RDB files and the log for its AOF. */
static void append_persistence(server *s, info_buffer *info)
{
    uint64_t changes = 0;
    bool has_log = false;
    bool is_expiry_paused = false;
    FOR_SHARDS (s, sh) {
        is_expiry_paused |= fc_keyspace_paused_until(sh->keyspace) > kvs_clock_ms(s);
        changes += sh->applied - sh->snapshot.applied;
        has_log |= sh->log != NULL;
    }
    const char *snapshot_status = s->stats.snapshot_error ? "err" : "ok";

    append_number(info, "loading", 0);
    append_number(info, "async_loading", 0);
    append_number(info, "rdb_changes_since_last_save", changes);
    append_number(info, "rdb_bgsave_in_progress", s->snapshots.writer != NULL);
    append_number(info, "rdb_last_save_time", s->stats.last_snapshot_ms / 1000);
    append_text(info, "rdb_last_bgsave_status", snapshot_status);
    append_number(info, "aof_enabled", has_log);
    append_text(info, "aof_last_write_status", s->stats.error ? "err" : "ok");
    append_number(info, "rdb_saves", s->stats.snapshots_created);
    append_number(info, "aof_rewrite_in_progress", 0);
    append_number(info, "aof_rewrite_scheduled", 0);
    append_text(info, "aof_last_bgrewrite_status", snapshot_status);
    append_number(info, "expiry_paused", is_expiry_paused);
}

/* A keyspace's counters start at 0 again when it is replaced by a snapshot. */
static uint64_t since_reset(uint64_t count, uint64_t at_reset) { return count >= at_reset ? count - at_reset : count; }

static void append_stats(server *s, info_buffer *info)
{
    fc_keyspace_stats keyspace = fc_kvserver_stats(s).keyspace;
    const fc_keyspace_stats *at_reset = &s->keyspace_at_reset;

    kvs_info_append(info, "instantaneous_input_kbps:%.2f\r\n", (double)s->rates.bytes_in_per_second / 1024);
    kvs_info_append(info, "instantaneous_output_kbps:%.2f\r\n", (double)s->rates.bytes_out_per_second / 1024);
    append_number(info, "total_connections_received", s->stats.connections);
    append_number(info, "total_commands_processed", s->stats.commands);
    append_number(info, "instantaneous_ops_per_sec", s->rates.commands_per_second);
    append_number(info, "total_net_input_bytes", s->stats.bytes_in);
    append_number(info, "total_net_output_bytes", s->stats.bytes_out);
    append_number(info, "rejected_connections", s->stats.refused);
    append_number(info, "total_error_replies", s->stats.errors);
    append_number(info, "client_output_buffer_limit_disconnections", s->stats.too_slow);
    append_number(info, "expired_keys", since_reset(keyspace.expired, at_reset->expired));
    append_number(info, "evicted_keys", since_reset(keyspace.evicted, at_reset->evicted));
    append_number(info, "keyspace_hits", since_reset(keyspace.hits, at_reset->hits));
    append_number(info, "keyspace_misses", since_reset(keyspace.misses, at_reset->misses));
    append_number(info, "pubsub_channels", s->registries[CHANNELS].count);
    append_number(info, "pubsub_patterns", s->registries[PATTERNS].count);
    append_number(info, "pubsubshard_channels", s->registries[SHARD_CHANNELS].count);
}

static void append_commandstats(server *s, info_buffer *info)
{
    for (uint32_t i = 0; i < COUNTED_COMMANDS; i++) {
        const command_count *count = &s->counts.commands[i];
        if (!count->received)
            continue;
        uint64_t calls = count->received - count->rejected;
        double us_per_call = calls ? (double)count->took_us / (double)calls : 0.0;
        kvs_info_append(info,
                        "cmdstat_%s:calls=%llu,usec=%llu,usec_per_call=%.2f,rejected_calls=%llu,failed_calls=%llu\r\n",
                        count->command->name, (unsigned long long)calls, (unsigned long long)count->took_us,
                        us_per_call, (unsigned long long)count->rejected, (unsigned long long)count->failed);
    }
}

static void append_errorstats(server *s, info_buffer *info)
{
    for (const error_count *e = s->counts.errors; e < s->counts.errors + COUNTED_ERRORS && e->count; e++)
        kvs_info_append(info, "errorstat_%s:count=%llu\r\n", e->code, (unsigned long long)e->count);
}

static void append_cpu(server *s, info_buffer *info)
{
    struct rusage used;
    getrusage(RUSAGE_SELF, &used);
    kvs_info_append(info, "used_cpu_sys:%ld.%06ld\r\nused_cpu_user:%ld.%06ld\r\n", (long)used.ru_stime.tv_sec,
                    (long)used.ru_stime.tv_usec, (long)used.ru_utime.tv_sec, (long)used.ru_utime.tv_usec);
}

static void append_cluster(server *s, info_buffer *info)
{
    kvs_info_append(info, "cluster_enabled:%d\r\n", s->topology->cluster_enabled);
}

static void append_modules(server *s, info_buffer *info) {}

static void append_keyspace(server *s, info_buffer *info)
{
    for (uint8_t db = 0; db < FC_DATABASES; db++) {
        unsigned long long keys = 0;
        unsigned long long expires = 0;
        FOR_SHARDS (s, sh)
            if (!sh->is_metadata) {
                fc_keyspace_stats stats = fc_keyspace_database_stats(sh->keyspace, db);
                keys += stats.keys;
                expires += stats.expires;
            }
        if (keys)
            kvs_info_append(info, "db%u:keys=%llu,expires=%llu,avg_ttl=0\r\n", db, keys, expires);
    }
}

/* Returns whether the arguments of INFO ask for a section. */
static bool is_selected(const char *section, bool is_default, const fc_slice *args, uint32_t argc)
{
    if (argc == 1)
        return is_default;
    for (uint32_t i = 1; i < argc; i++) {
        if (arg_is(args[i], section) || arg_is(args[i], "all") || arg_is(args[i], "everything"))
            return true;
        if (is_default && arg_is(args[i], "default"))
            return true;
    }
    return false;
}

static void put_info(client *c, const fc_slice *args, uint32_t argc)
{
    static const struct {
        const char *name;
        void (*append)(server *s, info_buffer *info);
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
    info_buffer info;
    info.n = 0;
    for (size_t i = 0; i < FC_ARRAY_LEN(sections); i++) {
        if (!is_selected(sections[i].name, !sections[i].by_name, args, argc))
            continue;
        kvs_info_append(&info, "%s# %s\r\n", info.n ? "\r\n" : "", sections[i].name);
        sections[i].append(c->s, &info);
    }
    fc_resp_put_verbatim(&c->s->out, "txt", info.p, info.n);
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
     .run = put_info},
    {COMMAND("time", 1, "server", "2.6.0", "Returns the server's time.", ANY_STATE | FAST, 0), .c.tips = VARIES,
     .flags = CMD_BATCHABLE, .run = put_time},
    {.c = {0}},
};

feature kvs_info_feature = {
    .commands = commands,
};

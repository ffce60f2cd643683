/* INFO, and the other commands by which operators and test suites look at a server. */
#include <stdarg.h>
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/time.h>
#include <sys/utsname.h>
#include <unistd.h>

#include "kv/server/internal.h"

void text_say(text *t, const char *format, ...)
{
    va_list values;
    va_start(values, format);
    int n = vsnprintf(t->p + t->n, sizeof t->p - t->n, format, values);
    va_end(values);
    t->n = t->n + (size_t)n < sizeof t->p ? t->n + (size_t)n : sizeof t->p - 1;
}

static void say_bytes(text *t, const char *name, uint64_t bytes)
{
    static const char units[] = "BKMGTP";
    double shown = (double)bytes;
    int unit = 0;
    for (; shown >= 1024 && unit < 5; unit++)
        shown /= 1024;
    text_say(t, "%s:%llu\r\n%s_human:%.2f%c\r\n", name, (unsigned long long)bytes, name, shown, units[unit]);
}

static void say_server(server *s, text *t)
{
    struct utsname os;
    char program[512];
    ssize_t n = readlink("/proc/self/exe", program, sizeof program);
    uint64_t up_s = (fc_loop_now_ms(s->loop) - s->started_ms) / 1000;
    uname(&os);
    text_say(
        t, "redis_version:" KV_VERSION "\r\nredis_mode:%s\r\nserver_name:fastcore\r\nos:%s %s %s\r\narch_bits:%zu\r\n",
        s->host ? "cluster" : "standalone", os.sysname, os.release, os.machine, 8 * sizeof(void *));
    text_say(t,
             "process_id:%d\r\nrun_id:%s\r\ntcp_port:%u\r\nserver_time_usec:%llu\r\nuptime_in_seconds:%llu\r\n"
             "uptime_in_days:%llu\r\nhz:%u\r\nconfigured_hz:%u\r\nmultiplexing_api:epoll\r\nexecutable:%.*s\r\n"
             "config_file:\r\n",
             getpid(), s->node, s->settings.port, (unsigned long long)(fc_wall_ns() / 1000), (unsigned long long)up_s,
             (unsigned long long)up_s / 86400, 1000 / KEEP_HOUSE_MS, 1000 / KEEP_HOUSE_MS, n > 0 ? (int)n : 0, program);
}

static void say_clients(server *s, text *t)
{
    text_say(t, "connected_clients:%u\r\nmaxclients:%u\r\nblocked_clients:%u\r\npubsub_clients:%u\r\n",
             s->stats.clients, s->settings.clients_max, s->stats.blocked, s->stats.subscribers);
}

static void say_memory(server *s, text *t)
{
    memory_use m = memory_use_of(s);
    say_bytes(t, "used_memory", m.used);
    say_bytes(t, "used_memory_rss", m.resident);
    say_bytes(t, "used_memory_peak", m.peak);
    say_bytes(t, "total_system_memory", m.system);
    say_bytes(t, "maxmemory", s->settings.memory_bytes);
    text_say(t,
             "used_memory_peak_perc:%.2f%%\r\nmaxmemory_policy:noeviction\r\nmem_fragmentation_ratio:%.2f\r\n"
             "mem_allocator:libc\r\n",
             m.peak ? 100.0 * (double)m.used / (double)m.peak : 0.0, m.ratio);
}

static void say_persistence(server *s, text *t)
{
    uint64_t changes = 0;
    bool logged = false;
    FOR_SHARDS(s, sh)
    {
        changes += sh->applied - sh->copied.applied;
        logged |= sh->log != NULL;
    }
    text_say(t,
             "loading:0\r\nasync_loading:0\r\nrdb_changes_since_last_save:%llu\r\nrdb_bgsave_in_progress:%d\r\n"
             "rdb_last_save_time:%llu\r\n"
             "rdb_last_bgsave_status:%s\r\naof_enabled:%d\r\naof_last_write_status:%s\r\n",
             (unsigned long long)changes, s->copying != NULL, (unsigned long long)s->stats.last_copy_ms / 1000,
             s->stats.copy_error ? "err" : "ok", logged, s->stats.error ? "err" : "ok");
}

static void say_stats(server *s, text *t)
{
    const fc_kv_stats *n = &s->stats;
    fc_keyspace_stats k = fc_kvserver_stats(s).keyspace;
    text_say(t,
             "total_connections_received:%llu\r\ntotal_commands_processed:%llu\r\ninstantaneous_ops_per_sec:%llu\r\n"
             "total_net_input_bytes:%llu\r\ntotal_net_output_bytes:%llu\r\nrejected_connections:%llu\r\n"
             "total_error_replies:%llu\r\nclient_output_buffer_limit_disconnections:%llu\r\n",
             (unsigned long long)n->connections, (unsigned long long)n->commands,
             (unsigned long long)s->commands_a_second, (unsigned long long)n->bytes_in,
             (unsigned long long)n->bytes_out, (unsigned long long)n->refused, (unsigned long long)n->errors,
             (unsigned long long)n->too_slow);
    text_say(
        t,
        "expired_keys:%llu\r\nevicted_keys:0\r\nkeyspace_hits:%llu\r\nkeyspace_misses:%llu\r\npubsub_channels:%u\r\n"
        "pubsub_patterns:%u\r\npubsubshard_channels:%u\r\n",
        (unsigned long long)k.expired, (unsigned long long)k.hits, (unsigned long long)k.misses,
        s->rosters[CHANNELS].count, s->rosters[PATTERNS].count, s->rosters[SHARD_CHANNELS].count);
}

/* Entries that have been decided here, of all groups. */
static uint64_t offset_of(const server *s)
{
    uint64_t entries = 0;
    FOR_SHARDS(s, sh)
    entries += sh->decided;
    return entries;
}

/* As Redis sees roles: whoever answers for some keys is a master. The others follow whoever leads most. */
typedef struct roles {
    const node_view *all, *master;
    uint32_t count, online; /* other nodes that are connected, and keep something */
} roles;

static roles roles_of(server *s)
{
    roles r = {.count = 0};
    r.count = nodes_view(s, &r.all);
    r.master = r.all;
    for (uint32_t i = 1; i < r.count; i++) {
        r.online += r.all[i].up && r.all[i].holds;
        if (!r.all[0].leads && r.all[i].leads > r.master->leads)
            r.master = &r.all[i];
    }
    return r;
}

static void say_replication(server *s, text *t)
{
    roles r = roles_of(s);
    unsigned long long offset = offset_of(s);
    if (r.all[0].leads) {
        text_say(t, "role:master\r\nconnected_slaves:%u\r\n", r.online);
        for (uint32_t i = 1, n = 0; i < r.count; i++)
            if (r.all[i].up && r.all[i].holds)
                text_say(t, "slave%u:ip=%s,port=%u,state=online,offset=%llu,lag=0\r\n", n++, r.all[i].host,
                         r.all[i].port, offset);
    } else {
        text_say(t,
                 "role:slave\r\nmaster_host:%s\r\nmaster_port:%u\r\nmaster_link_status:%s\r\nslave_repl_offset:%llu\r\n"
                 "slave_read_only:1\r\nconnected_slaves:0\r\n",
                 r.master->me ? "" : r.master->host, r.master->me ? 0 : r.master->port,
                 !r.master->me && r.master->up ? "up" : "down", offset);
    }
    text_say(t, "master_replid:%s\r\nmaster_repl_offset:%llu\r\n", s->host ? r.master->name : s->replication_id,
             offset);
}

static void say_cpu(server *s, text *t)
{
    (void)s;
    struct rusage used;
    getrusage(RUSAGE_SELF, &used);
    text_say(t, "used_cpu_sys:%ld.%06ld\r\nused_cpu_user:%ld.%06ld\r\n", (long)used.ru_stime.tv_sec,
             (long)used.ru_stime.tv_usec, (long)used.ru_utime.tv_sec, (long)used.ru_utime.tv_usec);
}

static void say_cluster(server *s, text *t) { text_say(t, "cluster_enabled:%d\r\n", s->host != NULL); }

static void say_modules(server *s, text *t) { (void)s, (void)t; }

static void say_keyspace(server *s, text *t)
{
    fc_keyspace_stats k = fc_kvserver_stats(s).keyspace;
    if (k.keys)
        text_say(t, "db0:keys=%llu,expires=%llu,avg_ttl=0\r\n", (unsigned long long)k.keys,
                 (unsigned long long)k.expires);
}

static void info(client *c, const fc_slice *args, uint32_t argc)
{
    static const struct {
        const char *name;
        void (*say)(server *s, text *t);
        bool by_name; /* or with `all`: it is long */
    } sections[] = {
        {"Server", say_server, false},
        {"Clients", say_clients, false},
        {"Memory", say_memory, false},
        {"Persistence", say_persistence, false},
        {"Stats", say_stats, false},
        {"Replication", say_replication, false},
        {"CPU", say_cpu, false},
        {"Modules", say_modules, false},
        {"Commandstats", say_commandstats, true},
        {"Errorstats", say_errorstats, false},
        {"Cluster", say_cluster, false},
        {"Keyspace", say_keyspace, false},
    };
    text t;
    t.n = 0;
    for (size_t i = 0; i < FC_ARRAY_LEN(sections); i++) {
        bool asked = argc == 1 && !sections[i].by_name;
        for (uint32_t j = 1; j < argc; j++)
            asked |= arg_is(args[j], sections[i].name) || arg_is(args[j], "all") || arg_is(args[j], "everything") ||
                     (arg_is(args[j], "default") && !sections[i].by_name);
        if (!asked)
            continue;
        text_say(&t, "%s# %s\r\n", t.n ? "\r\n" : "", sections[i].name);
        sections[i].say(c->s, &t);
    }
    fc_resp_put_verbatim(&c->s->out, "txt", t.p, t.n);
}

static void put_time(client *c, const fc_slice *args, uint32_t argc)
{
    (void)args, (void)argc;
    char digits[24];
    uint64_t now_us = server_clock_us(c->s);
    fc_resp_put_aggregate(&c->s->out, FC_RESP_ARRAY, 2);
    fc_resp_put_blob(&c->s->out, digits, fc_resp_format_integer(digits, (int64_t)(now_us / 1000000)));
    fc_resp_put_blob(&c->s->out, digits, fc_resp_format_integer(digits, (int64_t)(now_us % 1000000)));
}

/* What was written before is on this node's disk, and on those of most others: the command ran only after that. */
static void wait_replicas(client *c, const fc_slice *args, uint32_t argc)
{
    (void)argc;
    int64_t replicas, timeout;
    if (!arg_number(args[1], &replicas) || !arg_number(args[2], &timeout))
        PUT_ERROR(&c->s->out, "ERR value is not an integer or out of range");
    else if (timeout < 0)
        PUT_ERROR(&c->s->out, "ERR timeout is negative");
    else
        put_wait_reply(c);
    replicas_waited(c);
}

static void put_replicas(server *s, const roles *r)
{
    fc_resp_out *out = &s->out;
    char digits[FC_RESP_INTEGER_MAX];
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, r->online);
    for (uint32_t i = 1; i < r->count; i++) {
        if (!r->all[i].up || !r->all[i].holds)
            continue;
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 3);
        answer_text(out, r->all[i].host);
        fc_resp_put_blob(out, digits, fc_resp_format_integer(digits, r->all[i].port));
        fc_resp_put_blob(out, digits, fc_resp_format_integer(digits, (int64_t)offset_of(s)));
    }
}

static void role(client *c, const fc_slice *args, uint32_t argc)
{
    (void)args, (void)argc;
    server *s = c->s;
    fc_resp_out *out = &s->out;
    roles r = roles_of(s);
    if (r.all[0].leads) {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 3);
        PUT_TEXT(out, "master");
        fc_resp_put_integer(out, (int64_t)offset_of(s));
        put_replicas(s, &r);
        return;
    }
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 5);
    PUT_TEXT(out, "slave");
    answer_text(out, r.master->me ? "" : r.master->host);
    fc_resp_put_integer(out, r.master->me ? 0 : r.master->port);
    answer_text(out, r.master->me ? "connect" : "connected");
    fc_resp_put_integer(out, (int64_t)offset_of(s));
}

static void last_save(client *c, const fc_slice *args, uint32_t argc)
{
    (void)args, (void)argc;
    fc_resp_put_integer(&c->s->out, (int64_t)(c->s->stats.last_copy_ms / 1000));
}

static void background_save(client *c, const fc_slice *args, uint32_t argc)
{
    (void)args, (void)argc;
    FOR_SHARDS(c->s, sh)
    sh->copy_asked = true; /* not at once: this may be the middle of an entry, and a copy is of what was after one */
    PUT_RAW(&c->s->out, "+Background saving started\r\n");
}

/* Copies are made while commands go on: only who has asked waits for them. */
static bool copies_are_made(client *c, const fc_slice *args)
{
    server *s = c->s;
    (void)args;
    FOR_SHARDS(s, sh)
    sh->copy_asked |= !c->saves;
    if (!c->saves)
        c->copy_failures = s->copy_failures;
    c->saves = true;
    if (copies_failed_for(c))
        return false;
    FOR_SHARDS(s, sh)
    if (sh->copy_asked && !sh->astray && (!s->host || sh->replica.group))
        return true;
    return s->copying != NULL;
}

static void save(client *c, const fc_slice *args, uint32_t argc)
{
    (void)args, (void)argc;
    if (!c->saves)
        PUT_ERROR(&c->s->out, "ERR Command not allowed inside a transaction");
    else if (c->s->stats.copy_error)
        PUT_ERROR(&c->s->out, "ERR the copy could not be written: see the server's log");
    else
        PUT_OK(&c->s->out);
    c->saves = false;
}

static void latency(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    if ((arg_is(args[1], "latest") && argc == 2) || (arg_is(args[1], "history") && argc == 3))
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
    else if (arg_is(args[1], "reset"))
        fc_resp_put_integer(out, 0);
    else if (arg_is(args[1], "histogram"))
        fc_resp_put_aggregate(out, FC_RESP_MAP, 0);
    else if (arg_is(args[1], "doctor") && argc == 2)
        PUT_TEXT(out, "See SLOWLOG GET, and /metrics of the control plane.");
    else
        answer_no_such_form(c, args);
}

/* What suites say before they test something else. Nothing here can harm: Redis refuses DEBUG unless it is told not to.
 */
static void debug(client *c, const fc_slice *args, uint32_t argc)
{
    if ((arg_is(args[1], "set-active-expire") && argc == 3) || arg_is(args[1], "log") || arg_is(args[1], "jmap"))
        PUT_OK(&c->s->out);
    else
        answer_no_such_form(c, args);
}

#define OWN(words, count, text, version) \
    .c = {.name = words, .arity = count, .summary = text, .group = "server", .since = version}

const own_command operating_commands[] = {
    {OWN("info", -1, "Tells of the server.", "1.0.0"), .c.syntax = "[section...]", .run = info},
    {OWN("time", 1, "Returns the server's time.", "2.6.0"), .run = put_time},
    {OWN("wait", 3, "Waits for replicas.", "3.0.0"), .c.syntax = "numreplicas timeout", .run = wait_replicas,
     .waits = replicas_lag},
    {OWN("role", 1, "Tells whether this is a master.", "2.8.12"), .run = role},
    {OWN("lastsave", 1, "Returns when the last copy was made.", "1.0.0"), .run = last_save},
    {OWN("bgsave", -1, "Begins a copy of all keys.", "1.0.0"), .c.syntax = "[SCHEDULE]", .run = background_save},
    {OWN("save", 1, "Makes a copy of all keys.", "1.0.0"), .run = save, .waits = copies_are_made},
    {OWN("bgrewriteaof", 1, "Begins a copy, after which the log is cut.", "1.0.0"), .run = background_save},
    {OWN("latency", -2, "Tells of delays.", "2.8.13"), .run = latency,
     .forms = "DOCTOR\nHISTOGRAM [command...]\nHISTORY event\nLATEST\nRESET [event...]"},
    {OWN("debug", -2, "For test suites.", "1.0.0"), .run = debug,
     .forms = "JMAP\nLOG message\nSET-ACTIVE-EXPIRE (0|1)"},
    {.c = {0}},
};

/* CONFIG: the Redis parameters that have an equivalent in this server. */
#include <stdio.h>
#include <string.h>

#include "admin.h"
#include "fc/base/glob.h"
#include "fc/net/accept.h"
#include "kv/server/dispatch.h"
#include "kv/server/reply.h"
#include "kv/server/server.h"

typedef struct option {
    const char *name;
    int64_t (*get)(const fc_kv_settings *settings);
    bool (*set)(server *s, int64_t value); /* NULL if the parameter is immutable. */
    const char *text;                      /* The value of a parameter that has no getter. */
} option;

static int64_t get_port(const fc_kv_settings *o) { return o->port; }
static int64_t get_clients(const fc_kv_settings *o) { return o->clients_max; }
static int64_t get_memory(const fc_kv_settings *o) { return (int64_t)o->memory_bytes; }
static int64_t get_bulk(const fc_kv_settings *o) { return o->request_bytes; }
static int64_t get_timeout(const fc_kv_settings *o) { return o->idle_ms / 1000; }
static int64_t get_slow_us(const fc_kv_settings *o)
{
    return o->slowlog_threshold_us == UINT32_MAX ? -1 : (int64_t)o->slowlog_threshold_us;
}
static int64_t get_slowlog_max_len(const fc_kv_settings *o) { return o->slowlog_max_len; }

static int64_t get_busy_ms(const fc_kv_settings *o) { return o->script_busy_ms; }

static bool set_busy_ms(server *s, int64_t v)
{
    if (v < 0 || v > UINT32_MAX)
        return false;
    s->settings.script_busy_ms = (uint32_t)v;
    return true;
}

static bool set_clients(server *s, int64_t v)
{
    if (v < 1 || v > 1000000 || v > fc_fd_clients_max(false))
        return false;
    s->settings.clients_max = (uint32_t)v;
    return true;
}

static bool set_timeout(server *s, int64_t v)
{
    if (v < 0 || v > 1000000)
        return false;
    s->settings.idle_ms = (uint32_t)v * 1000;
    for (client *c = s->clients; v && c; c = c->next)
        fc_conn_deadline(&c->conn, fc_loop_now_ms(s->loop) + s->settings.idle_ms);
    return true;
}

static bool set_slow_us(server *s, int64_t v)
{
    s->settings.slowlog_threshold_us = v < 0 || v > UINT32_MAX ? UINT32_MAX : (uint32_t)v;
    return true;
}

static bool set_slowlog_max_len(server *s, int64_t v)
{
    if (v < 0 || v > 100000)
        return false;
    kvs_slowlog_clear(s);
    s->settings.slowlog_max_len = (uint32_t)v;
    return true;
}

static const option options[] = {
    {"port", get_port, NULL, NULL},
    {"maxclients", get_clients, set_clients, NULL},
    {"maxmemory", get_memory, NULL, NULL},
    {"maxmemory-policy", NULL, NULL, "noeviction"},
    {"proto-max-bulk-len", get_bulk, NULL, NULL},
    {"timeout", get_timeout, set_timeout, NULL},
    {"slowlog-log-slower-than", get_slow_us, set_slow_us, NULL},
    {"slowlog-max-len", get_slowlog_max_len, set_slowlog_max_len, NULL},
    {"busy-reply-threshold", get_busy_ms, set_busy_ms, NULL},
    {"lua-time-limit", get_busy_ms, set_busy_ms, NULL},
    {"databases", NULL, NULL, "1"},
    {"save", NULL, NULL, ""},
    {"appendonly", NULL, NULL, "yes"},
    {"appendfsync", NULL, NULL, "always"},
    {"cluster-enabled", NULL, NULL, "yes"},
    {"notify-keyspace-events", NULL, NULL, ""},
};

static bool is_on(const server *s, const char *name)
{
    return !strcmp(name, "appendonly") ? s->host || s->standalone->log : strcmp(name, "cluster-enabled") || is_sharded(s);
}

static const char *text_of(const server *s, const option *o, char buffer[32])
{
    if (!o->get)
        return is_on(s, o->name) ? o->text : "no";
    snprintf(buffer, 32, "%lld", (long long)o->get(&s->settings));
    return buffer;
}

static bool matches_any(const option *o, const fc_slice *patterns, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++)
        if (fc_glob(patterns[i], (fc_slice){o->name, strlen(o->name)}, true))
            return true;
    return false;
}

static void get(server *s, const fc_slice *patterns, uint32_t count)
{
    char buffer[32];
    uint32_t found = 0;
    for (size_t i = 0; i < FC_ARRAY_LEN(options); i++)
        found += matches_any(&options[i], patterns, count);
    fc_resp_put_aggregate(&s->out, FC_RESP_MAP, found);
    for (size_t i = 0; i < FC_ARRAY_LEN(options); i++)
        if (matches_any(&options[i], patterns, count))
            put_text_field(&s->out, options[i].name, text_of(s, &options[i], buffer));
}

/* Sets a parameter, or replies with an error and returns false. An immutable parameter may be set to its current value,
 * which client test suites do. */
static bool set_one(server *s, fc_slice name, fc_slice text)
{
    char buffer[32];
    int64_t value;
    const char *reason = "can't set immutable config";
    const option *o = options, *end = options + FC_ARRAY_LEN(options);
    while (o < end && !arg_is(name, o->name))
        o++;
    if (o == end) {
        kvs_reply_error(&s->out, "ERR Unknown option or number of arguments for CONFIG SET - '%.*s'",
                        (int)(name.n < 128 ? name.n : 128), name.p);
        return false;
    }
    if (arg_is(text, text_of(s, o, buffer)))
        return true;
    if (o->set) {
        if (arg_number(text, &value) && o->set(s, value))
            return true;
        reason = "argument couldn't be parsed into an integer, or is out of range";
        if (o->set == set_clients)
            reason = "argument must be a positive integer that fits the limit on open files (ulimit -Hn)";
    }
    kvs_reply_error(&s->out, "ERR CONFIG SET failed (possibly related to argument '%s') - %s", o->name, reason);
    return false;
}

static void config(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    if (arg_is(args[1], "get") && argc > 2) {
        get(s, args + 2, argc - 2);
    } else if (arg_is(args[1], "set") && argc > 3 && argc % 2 == 0) {
        for (uint32_t i = 2; i < argc; i += 2)
            if (!set_one(s, args[i], args[i + 1]))
                return;
        PUT_OK(&s->out);
    } else if (arg_is(args[1], "resetstat") && argc == 2) {
        kvs_reset_stats(s);
        PUT_OK(&s->out);
    } else if (arg_is(args[1], "rewrite") && argc == 2) {
        PUT_ERROR(&s->out, "ERR The server is running without a config file");
    } else {
        kvs_reply_subcommand_error(c, args);
    }
}

const server_command kvs_config_commands[] = {
    {COMMAND("config", -2, "server", "2.0.0", "Gets or sets configuration parameters."), .run = config,
     .subcommands = "GET parameter...\nSET (parameter value)...\nRESETSTAT\nREWRITE"},
    {.c = {0}},
};

/* The CONFIG parameters that change the server's behaviour. */
#include "fc/net/accept.h"
#include "kv/server/commands/admin.h"
#include "kv/server/reply.h"
#include "parameter.h"

/* Defines the accessors get_NAME and set_NAME for the field `name` of fc_kv_settings. */
#define ACCESSORS(name)                                                              \
    static int64_t get_##name(const server *s) { return (int64_t)s->settings.name; } \
    static void set_##name(server *s, int64_t value) { s->settings.name = (__typeof__(s->settings.name))value; }
#define SETTING(name) .get = get_##name, .set = set_##name

ACCESSORS(script_busy_ms)

static int64_t get_clients(const server *s) { return s->settings.clients_max; }

static const char *check_clients(const server *s, fc_slice text, char value[PARAMETER_TEXT_MAX])
{
    (void)s, (void)text;
    return atoll(value) > fc_fd_clients_max(false) ? "argument must fit the limit on open files (ulimit -Hn)" : NULL;
}

/* The value was checked on one node, and this one may have a lower limit on open files. */
static void set_clients(server *s, int64_t value)
{
    int64_t max = fc_fd_clients_max(false);
    s->settings.clients_max = (uint32_t)(value < max ? value : max);
}

static int64_t get_timeout(const server *s) { return s->settings.idle_ms / 1000; }

static void set_timeout(server *s, int64_t value)
{
    s->settings.idle_ms = (uint32_t)value * 1000;
    for (client *c = s->clients; value && c; c = c->next)
        if (!c->auth_deadline_ms)
            fc_conn_deadline(&c->conn, fc_loop_now_ms(s->loop) + s->settings.idle_ms);
}

static int64_t get_slowlog_threshold(const server *s)
{
    return s->settings.slowlog_threshold_us == UINT32_MAX ? -1 : (int64_t)s->settings.slowlog_threshold_us;
}

static void set_slowlog_threshold(server *s, int64_t value)
{
    s->settings.slowlog_threshold_us = value < 0 || value > UINT32_MAX ? UINT32_MAX : (uint32_t)value;
}

static int64_t get_slowlog_max_len(const server *s) { return s->settings.slowlog_max_len; }

static void set_slowlog_max_len(server *s, int64_t value)
{
    kvs_slowlog_clear(s);
    s->settings.slowlog_max_len = (uint32_t)value;
}

const parameter kvs_active_parameters[] = {
    {"busy-reply-threshold", "lua-time-limit", INTEGER(0, UINT32_MAX), SETTING(script_busy_ms)},
    {"maxclients", NULL, INTEGER(1, UINT32_MAX), .get = get_clients, .set = set_clients, .check = check_clients},
    {"slowlog-log-slower-than", NULL, INTEGER(-1, INT64_MAX), .get = get_slowlog_threshold,
     .set = set_slowlog_threshold},
    {"slowlog-max-len", NULL, INTEGER(0, 100000), .get = get_slowlog_max_len, .set = set_slowlog_max_len},
    {"timeout", NULL, INTEGER(0, UINT32_MAX / 1000), .get = get_timeout, .set = set_timeout},
    {.name = NULL},
};

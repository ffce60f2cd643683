/* The CONFIG parameters that change the server's behaviour. */
#include <inttypes.h>
#include <stdio.h>

#include "fc/net/accept.h"
#include "kv/core/eviction.h"
#include "kv/core/reply.h"
#include "kv/core/timing.h"
#include "kv/features/acl/acl.h"
#include "kv/features/latency.h"
#include "kv/features/notifications.h"
#include "kv/features/slowlog.h"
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
    return atoll(value) > fc_fd_clients_max(false) ? "argument must fit the limit on open files (ulimit -Hn)" : NULL;
}

/* The value was checked on one node, and this one may have a lower limit on open files. */
static void set_clients(server *s, int64_t value)
{
    int64_t max = fc_fd_clients_max(false);
    s->settings.clients_max = (uint32_t)(value < max ? value : max);
}

static int64_t get_timeout(const server *s) { return ((int64_t)s->settings.idle_ms + 999) / 1000; }

static void set_timeout(server *s, int64_t value)
{
    s->settings.idle_ms = (uint32_t)value * 1000;
    for (client *c = s->connections.first; value && c; c = c->next)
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
    kvs_update_timing(s);
}

static int64_t get_slowlog_max_len(const server *s) { return s->settings.slowlog_max_len; }

static void set_slowlog_max_len(server *s, int64_t value) { kvs_slowlog_resize(s, (uint32_t)value); }

static int64_t get_latency_threshold(const server *s) { return latency_of(s)->threshold_ms; }

static void set_latency_threshold(server *s, int64_t value)
{
    latency_of(s)->threshold_ms = (uint32_t)value;
    kvs_update_timing(s);
}

static int64_t get_latency_tracking(const server *s) { return latency_of(s)->tracking; }

static void set_latency_tracking(server *s, int64_t value)
{
    latency_of(s)->tracking = value;
    kvs_update_timing(s);
}

static int64_t get_keepalive(const server *s) { return s->connections.keepalive_s; }
static void set_keepalive(server *s, int64_t value) { s->connections.keepalive_s = (uint32_t)value; }

static const char *check_notifications(const server *s, fc_slice text, char value[PARAMETER_TEXT_MAX])
{
    uint32_t bits;
    if (!kvs_notifications_parse(text, &bits))
        return "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.";
    kvs_notifications_format(bits, value);
    return NULL;
}

static void get_notifications(const server *s, char value[PARAMETER_TEXT_MAX])
{
    kvs_notifications_format(kvs_notifications_get(s), value);
}

/* --- access control ----------------------------------------------------------------------------------------------- */

/* The value is a position in "allchannels, resetchannels". */
static int64_t get_all_channels(const server *s) { return !acl_of(s)->all_channels; }
static void set_all_channels(server *s, int64_t value) { acl_of(s)->all_channels = !value; }
static int64_t get_protected_mode(const server *s) { return acl_of(s)->protected_mode; }
static void set_protected_mode(server *s, int64_t value) { acl_of(s)->protected_mode = value; }
static int64_t get_acl_log_max(const server *s) { return acl_of(s)->log_max; }

static void set_acl_log_max(server *s, int64_t value)
{
    acl_of(s)->log_max = (uint32_t)value;
    kvs_acl_log_trim(s, acl_of(s)->log_max);
}

/* The password is not stored, so this reports its hash, as the ACL rule "#<hash>". */
static void get_password(const server *s, char value[PARAMETER_TEXT_MAX])
{
    fc_slice hashes = list_text(&acl_of(s)->default_user->rules.passwords);
    if (hashes.n)
        snprintf(value, PARAMETER_TEXT_MAX, "#%.*s", (int)PASSWORD_HASH_BYTES, hashes.p);
    else
        value[0] = 0;
}

/* Writes the stored form of a new password to `value`: "#" and its hash, or an empty string if there is none. The
 * current result of CONFIG GET stays as it is, because tools write it back. Any password is valid. */
static const char *check_password(const server *s, fc_slice text, char value[PARAMETER_TEXT_MAX])
{
    get_password(s, value);
    if (fc_slice_equal(text, (fc_slice){value, strlen(value)}))
        return NULL;
    value[0] = text.n ? '#' : '\0'; /* For an empty password, this makes the string empty despite the hash. */
    kvs_hash_password(text, value + 1);
    value[1 + PASSWORD_HASH_BYTES] = 0;
    return NULL;
}

/* --- client-output-buffer-limit ----------------------------------------------------------------------------------- */

static const char *const CLASS_NAMES[CLIENT_CLASSES] = {"normal", "slave", "pubsub"};

/* Returns the class of clients with this name, or CLIENT_CLASSES if there is none. */
static int find_client_class(fc_slice name)
{
    if (arg_is(name, "replica")) /* CLASS_NAMES has its older name, "slave". */
        return CLASS_REPLICA;
    for (int i = 0; i < CLIENT_CLASSES; i++)
        if (arg_is(name, CLASS_NAMES[i]))
            return i;
    return CLIENT_CLASSES;
}

/* Updates the classes that `text` names. Returns the reason why it is invalid, or NULL. */
static const char *parse_output_limits(fc_slice text, output_limit limits[CLIENT_CLASSES])
{
    fc_slice name;
    while (kvs_next_word(&text, &name)) {
        fc_slice hard, soft, seconds;
        if (!kvs_next_word(&text, &hard) || !kvs_next_word(&text, &soft) || !kvs_next_word(&text, &seconds))
            return "Wrong number of arguments in buffer limit configuration.";
        int client_class = find_client_class(name);
        if (client_class == CLIENT_CLASSES)
            return "Invalid client class specified in buffer limit configuration.";
        int64_t hard_bytes, soft_bytes, soft_s;
        bool has_sizes = kvs_parse_memory(hard, &hard_bytes) && kvs_parse_memory(soft, &soft_bytes);
        if (!has_sizes || !arg_number(seconds, &soft_s) || soft_s < 0)
            return "Error in hard, soft or soft_seconds setting in buffer limit configuration.";
        limits[client_class] = (output_limit){(uint64_t)hard_bytes, (uint64_t)soft_bytes, (uint64_t)soft_s};
    }
    return NULL;
}

static void format_output_limits(const output_limit limits[CLIENT_CLASSES], char value[PARAMETER_TEXT_MAX])
{
    size_t length = 0;
    for (size_t i = 0; i < CLIENT_CLASSES; i++) {
        const char *separator = i ? " " : "";
        length += (size_t)snprintf(value + length, PARAMETER_TEXT_MAX - length, "%s%s %" PRIu64 " %" PRIu64 " %" PRIu64,
                                   separator, CLASS_NAMES[i], limits[i].hard, limits[i].soft, limits[i].soft_s);
    }
}

static void get_output_limits(const server *s, char value[PARAMETER_TEXT_MAX])
{
    format_output_limits(s->connections.output_limits, value);
}

static void set_output_limits(server *s, const char *value)
{
    parse_output_limits((fc_slice){value, strlen(value)}, s->connections.output_limits);
}

/* Writes the limits of all classes to `value`, with those that `text` names replaced. Returns the reason why `text` is
 * invalid, or NULL. */
static const char *check_output_limits(const server *s, fc_slice text, char value[PARAMETER_TEXT_MAX])
{
    output_limit limits[CLIENT_CLASSES];
    memcpy(limits, s->connections.output_limits, sizeof limits);
    const char *reason = parse_output_limits(text, limits);
    format_output_limits(limits, value);
    return reason;
}

/* --- eviction ----------------------------------------------------------------------------------------------------- */

/* Like ACCESSORS, for a setting that affects eviction. */
#define EVICTION_ACCESSORS(name, field)                                               \
    static int64_t get_##name(const server *s) { return (int64_t)s->settings.field; } \
    static void set_##name(server *s, int64_t value)                                  \
    {                                                                                 \
        s->settings.field = (__typeof__(s->settings.field))value;                     \
        kvs_eviction_reset(s);                                                        \
    }

EVICTION_ACCESSORS(memory, memory_bytes)
EVICTION_ACCESSORS(samples, eviction.samples)
EVICTION_ACCESSORS(lfu_log_factor, eviction.lfu_log_factor)
EVICTION_ACCESSORS(lfu_decay, eviction.lfu_decay_minutes)

/* Redis lists the policies in the order of fc_eviction_policy, except that noeviction comes last. */
#define POLICIES \
    "volatile-lru, volatile-lfu, volatile-random, volatile-ttl, allkeys-lru, allkeys-lfu, allkeys-random, noeviction"
#define POLICY_COUNT (FC_ALLKEYS_RANDOM + 1)

static int64_t get_policy(const server *s) { return (s->settings.eviction.policy + POLICY_COUNT - 1) % POLICY_COUNT; }

static void set_policy(server *s, int64_t value)
{
    s->settings.eviction.policy = (fc_eviction_policy)((value + 1) % POLICY_COUNT);
    kvs_eviction_reset(s);
}

const parameter kvs_active_parameters[] = {
    {"acl-pubsub-default", NULL, ENUM("allchannels, resetchannels"), .get = get_all_channels, .set = set_all_channels},
    {"acllog-max-len", NULL, INTEGER(0, 100000), .get = get_acl_log_max, .set = set_acl_log_max},
    {"client-output-buffer-limit", NULL, .get_text = get_output_limits, .set_text = set_output_limits,
     .check = check_output_limits},
    {"latency-monitor-threshold", NULL, INTEGER(0, UINT32_MAX), .get = get_latency_threshold,
     .set = set_latency_threshold},
    {"latency-tracking", NULL, BOOLEAN, .get = get_latency_tracking, .set = set_latency_tracking},
    {"protected-mode", NULL, BOOLEAN, .get = get_protected_mode, .set = set_protected_mode},
    {"requirepass", NULL, .get_text = get_password, .check = check_password, .is_password = true},
    {"tcp-keepalive", NULL, INTEGER(0, 32767), .get = get_keepalive, .set = set_keepalive},
    {"busy-reply-threshold", "lua-time-limit", INTEGER(0, UINT32_MAX), SETTING(script_busy_ms)},
    {"lfu-decay-time", NULL, INTEGER(0, INT32_MAX), SETTING(lfu_decay)},
    {"lfu-log-factor", NULL, INTEGER(0, INT32_MAX), SETTING(lfu_log_factor)},
    {"maxmemory", NULL, MEMORY(0, INT64_MAX), SETTING(memory)},
    {"maxmemory-policy", NULL, ENUM(POLICIES), SETTING(policy)},
    {"maxmemory-samples", NULL, INTEGER(1, INT32_MAX), SETTING(samples)},
    {"maxclients", NULL, INTEGER(1, UINT32_MAX), .get = get_clients, .set = set_clients, .check = check_clients},
    {"notify-keyspace-events", NULL, .get_text = get_notifications, .set_text = kvs_notifications_set,
     .check = check_notifications},
    {"slowlog-log-slower-than", NULL, INTEGER(-1, INT64_MAX), .get = get_slowlog_threshold,
     .set = set_slowlog_threshold},
    {"slowlog-max-len", NULL, INTEGER(0, 100000), .get = get_slowlog_max_len, .set = set_slowlog_max_len},
    {"timeout", NULL, INTEGER(0, UINT32_MAX / 1000), .get = get_timeout, .set = set_timeout},
    {.name = NULL},
};

/* MONITOR: sends a line for each command to the clients that asked for them. A monitor that does not keep up is
 * disconnected by the output buffer limit. In replicated mode, a monitor also sees the commands of the other nodes. */
#include <inttypes.h>
#include <stdio.h>

#include "kv/commands/rows.h"
#include "kv/core/client_info.h"
#include "kv/core/clock.h"
#include "kv/core/dispatch.h"
#include "kv/core/reply.h"
#include "kv/core/spec.h"

#define MONITOR_LINE_MAX (1u << 20) /* Longer lines are truncated. */

/* What `admit` tells `after_command`. */
typedef struct current_request {
    bool is_shown; /* Monitors see the request, unless it is rejected. */
    uint64_t rejections_before;
} current_request;

extern feature kvs_monitor_feature;

/* The monitors of other nodes count too. */
static bool has_monitors(const server *s) { return s->registries[MONITORS].count > 0; }

/* Appends a space and the argument in quotes, with the escapes that redis-cli uses. Returns false if the line is full.
 */
static bool add_quoted(fc_grow *line, fc_slice arg)
{
    static const char special[] = "\\\"\n\r\t\a\b";
    static const char letters[] = "\\\"nrtab";
    bool fits = fc_grow_add(line, " \"", 2);
    for (size_t i = 0; fits && i < arg.n; i++) {
        const char *found = memchr(special, arg.p[i], sizeof special - 1);
        char escaped[5] = {arg.p[i]};
        if (found)
            snprintf(escaped, sizeof escaped, "\\%c", letters[found - special]);
        else if (arg.p[i] < ' ' || arg.p[i] > '~')
            snprintf(escaped, sizeof escaped, "\\x%02x", (uint8_t)arg.p[i]);
        fits = line->len < MONITOR_LINE_MAX && fc_grow_add(line, escaped, strlen(escaped));
    }
    if (!fits) { /* Mark the argument as truncated, and close its quote. */
        if (fc_grow_add(line, "...", 3))
            fc_grow_add(line, "\"", 1);
        return false;
    }
    return fc_grow_add(line, "\"", 1) && line->len < MONITOR_LINE_MAX;
}

/* Sends a line to the monitors of this node, and to each other node that has monitors. */
static void send_line(server *s, fc_slice line)
{
    kvs_registry_push(s, MONITORS, ALL_COMMANDS, line);
    const registry_entry *monitors = kvs_registry_find(s, MONITORS, ALL_COMMANDS);
    if (!monitors)
        return;
    for (const remote_clients *r = monitors->remote; r; r = r->next)
        s->topology->send_to_monitors(s, r->node, line);
}

/* Sends monitors the line `+time [db address] "arg"...` for a command. Administrative commands are left out, and
 * secrets are redacted. */
static void show_command(client *c, uint8_t db, bool from_script, const fc_slice *args, uint32_t argc)
{
    if (!has_monitors(c->s))
        return;
    const fc_command *spec = kvs_spec_of(args, argc);
    if (!spec || (spec->flags & FC_COMMAND_ADMIN))
        return;
    char address[CLIENT_ADDRESS_MAX] = "lua";
    if (!from_script)
        kvs_client_address(c, address);
    char head[64 + sizeof address];
    uint64_t now_us = kvs_clock_us(c->s);
    int n = snprintf(head, sizeof head, "+%" PRIu64 ".%06" PRIu64 " [%u %s]", now_us / 1000000, now_us % 1000000, db,
                     address);
    fc_grow line = {.max = 2 * MONITOR_LINE_MAX};
    bool started = fc_grow_add(&line, head, (size_t)n);
    for (uint32_t i = 0; i < argc; i++)
        if (!add_quoted(&line, kvs_is_secret(args, i) ? REDACTED : args[i]))
            break;
    if (started && fc_grow_add(&line, "\r\n", 2))
        send_line(c->s, (fc_slice){line.p, line.len});
    free(line.p);
}

static uint64_t rejections_of(server *s, const fc_command *command)
{
    return command ? count_of(&s->counts, command)->rejected : 0;
}

/* Refuses keyspace commands from a monitor, and notes for after_command whether monitors should see the request. */
static admission admit(client *c, const fc_command *command, fc_slice *args, uint32_t argc)
{
    if (is_monitor(c) && command && command->run) /* Redis treats a monitor as a replica, hence the wording. */
        return refuse_request(c, command, "ERR Replica can't interact with the keyspace", args, argc);
    const server_command *handler = as_server_command(command);
    bool runs_inside_multi = handler && (handler->flags & CMD_NOT_QUEUED);
    bool is_queued = c->multi.commands && !runs_inside_multi; /* EXEC reports it as a nested command. */
    current_request *request = server_state(c->s, &kvs_monitor_feature);
    request->is_shown = !is_queued && kvs_is_known_request(c->s, command, args, argc);
    request->rejections_before = rejections_of(c->s, command); /* A rise tells after_command of a rejection. */
    return ADMIT;
}

/* Shows the request to monitors, unless it was rejected, which a rise in its command's count of rejections reveals. */
static void after_command(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    current_request *request = server_state(c->s, &kvs_monitor_feature);
    bool was_rejected = rejections_of(c->s, command) != request->rejections_before;
    if (request->is_shown && !was_rejected)
        show_command(c, c->db, /*from_script=*/false, args, argc);
    request->is_shown = false;
}

static void stop_monitoring(client *c) { kvs_registry_remove_all(c, MONITORS); }

static void on_remote_clients_changed(server *s, registry_kind kind, fc_slice name)
{
    if (kind == MONITORS)
        kvs_update_active_features(s);
}

static void monitor(client *c, const fc_slice *args, uint32_t argc)
{
    int added = kvs_registry_add(c, MONITORS, ALL_COMMANDS);
    kvs_update_active_features(c->s);
    if (added < 0)
        PUT_ERROR(&c->s->out, "OOM not enough memory to start monitoring");
    else if (added) /* As in Redis, a second MONITOR gets no reply. */
        PUT_OK(&c->s->out);
}

static const server_command commands[] = {
    {COMMAND("monitor", 1, "server", "1.0.0", "Streams every command that the server receives.",
             ADMIN | NOSCRIPT | ANY_STATE | FC_COMMAND_NO_MULTI, 0),
     .run = monitor, .c.unreported = FC_COMMAND_NO_MULTI},
    {.c = {0}},
};

feature kvs_monitor_feature = {
    .commands = commands,
    .server_bytes = sizeof(current_request),
    .client_reset = stop_monitoring,
    .is_in_use = has_monitors,
    .admit = admit,
    .after_command = after_command,
    .nested_command = show_command,
    .remote_clients_changed = on_remote_clients_changed,
};

/* MONITOR: sends a line for each command to the clients that asked for them. A monitor that does not keep up is
 * disconnected by the output buffer limit. In replicated mode, a monitor also sees the commands of the other nodes. */
#include <inttypes.h>
#include <stdio.h>

#include "kv/admin/admin.h"
#include "kv/commands/rows.h"
#include "kv/core/client_info.h"
#include "kv/core/reply.h"
#include "kv/core/spec.h"

#define ALL_COMMANDS ((fc_slice){"", 0}) /* The name under which monitors are registered. */
#define MONITOR_LINE_MAX (1u << 20)      /* Longer lines are truncated. */

/* Appends a space and the argument in quotes, with the escapes that redis-cli uses. Returns false if the line is full.
 */
static bool add_quoted(fc_grow *line, fc_slice arg)
{
    static const char special[] = "\\\"\n\r\t\a\b", letters[] = "\\\"nrtab";
    bool fits = fc_grow_add(line, " \"", 2);
    for (size_t i = 0; fits && i < arg.n; i++) {
        const char *found = memchr(special, arg.p[i], sizeof special - 1);
        char text[5] = {arg.p[i]};
        if (found)
            snprintf(text, sizeof text, "\\%c", letters[found - special]);
        else if (arg.p[i] < ' ' || arg.p[i] > '~')
            snprintf(text, sizeof text, "\\x%02x", (uint8_t)arg.p[i]);
        fits = line->len < MONITOR_LINE_MAX && fc_grow_add(line, text, strlen(text));
    }
    return (fits || fc_grow_add(line, "...", 3)) && fc_grow_add(line, "\"", 1) && fits && line->len < MONITOR_LINE_MAX;
}

void kvs_monitor_deliver(server *s, fc_slice line)
{
    const registry_entry *monitors = kvs_registry_find(s, MONITORS, ALL_COMMANDS);
    for (const membership *m = monitors ? monitors->first : NULL; m; m = m->next)
        kvs_client_push(m->client, line.p, line.n);
}

void kvs_monitor_feed(client *c, uint8_t db, bool from_script, const fc_slice *args, uint32_t argc)
{
    const fc_command *spec = kvs_spec_of(args, argc);
    if (!spec || (spec->flags & FC_COMMAND_ADMIN))
        return;
    char address[CLIENT_ADDRESS_MAX] = "lua", head[64 + sizeof address];
    uint64_t now_us = kvs_clock_us(c->s);
    fc_grow line = {.max = 2 * MONITOR_LINE_MAX};
    if (!from_script)
        kvs_client_address(c, address);
    int n = snprintf(head, sizeof head, "+%" PRIu64 ".%06" PRIu64 " [%u %s]", now_us / 1000000, now_us % 1000000, db,
                     address);
    bool started = fc_grow_add(&line, head, (size_t)n);
    for (uint32_t i = 0; i < argc && add_quoted(&line, kvs_is_secret(args, i) ? REDACTED : args[i]); i++) {
    }
    if (started && fc_grow_add(&line, "\r\n", 2)) {
        const registry_entry *monitors = kvs_registry_find(c->s, MONITORS, ALL_COMMANDS);
        kvs_monitor_deliver(c->s, (fc_slice){line.p, line.len});
        for (const remote_clients *r = monitors ? monitors->remote : NULL; r; r = r->next)
            kvs_peers_send(c->s, PEER_MONITOR, r->node, (fc_slice){line.p, line.len});
    }
    free(line.p);
}

void kvs_monitor_end(client *c) { kvs_registry_remove_all(c, MONITORS); }

static void monitor(client *c, const fc_slice *args, uint32_t argc)
{
    int added = kvs_registry_add(c, MONITORS, ALL_COMMANDS);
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
};

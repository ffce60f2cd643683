/* Server commands that go through the log, so that every node executes them (CMD_BROADCAST). */
#pragma once

#include "server.h"

/* Returns whether every node executes the server command, by replaying it from the log. */
static inline bool is_broadcast(const server *s, const server_command *handler)
{
    return s->topology->logs_broadcasts && (handler->flags & CMD_BROADCAST);
}
/* Returns whether the command is a PUBLISH or SPUBLISH that may go through the log. SCRIPT runs like a script instead.
 */
static inline bool is_loggable_publish(const server *s, const fc_command *c)
{
    return !c->run && is_broadcast(s, as_server_command(c)) && !(c->flags & FC_COMMAND_SCRIPT);
}
/* Returns whether a command goes into the log. A message does only as part of a transaction, or to keep its order. */
static inline bool is_logged_for(const client *c, const fc_command *command)
{
    return is_logged(command) ||
           (is_loggable_publish(c->s, command) && (c->multi.commands || c->pipeline.logs_messages));
}

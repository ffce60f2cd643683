/* Server commands and their subcommands. */
#pragma once

#include "server.h"

/* Runs a server command now. Replies to HELP itself, and to a subcommand that is unknown or has the wrong arity. */
void kvs_run_handler(client *c, const server_command *handler, const fc_slice *args, uint32_t argc);
/* Returns whether the request is the HELP subcommand of a command that has subcommands. */
bool kvs_is_help(const server_command *handler, const fc_slice *args, uint32_t argc);
/* Returns whether the request names an unknown subcommand, or gives a subcommand the wrong number of arguments. */
bool kvs_has_invalid_subcommand(const fc_slice *args, uint32_t argc);
/* Replies that the subcommand is unknown or has the wrong number of arguments. */
void kvs_reply_subcommand_error(client *c, const fc_slice *args);

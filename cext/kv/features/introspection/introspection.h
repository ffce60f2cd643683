/* The descriptions of commands that COMMAND and ACL CAT reply with. */
#pragma once

#include "kv/core/server.h"

/* Writes an fc_command.syntax string as the `arguments` array of COMMAND DOCS. */
void kvs_put_arguments(fc_resp_out *out, fc_slice syntax);

/* Replies with the names of the commands and subcommands that are in one of the ACL `categories` and match `pattern`.
 */
void kvs_put_command_names(server *s, uint32_t categories, fc_slice pattern);

/* Writes the reply to COMMAND DOCS without arguments. */
void kvs_put_command_docs(fc_resp_out *out);

/* The settings that are in effect on this node: its configured parameters and users, combined with the replicated
 * overrides (overrides.h).
 *
 * To tell which of the two changed later, the node keeps its configured settings in the file `configured` of its data
 * directory, each with the time of the start at which it first had its current value. The file is created once the
 * first override exists. */
#pragma once

#include "kv/core/server.h"
#include "overrides.h"

#define SHARDED_USERS_ERROR                                                                                          \
    "ERR A sharded cluster does not replicate users or passwords. Define them in `acl_file` on every node, and run " \
    "ACL LOAD on each"

/* Applies the overrides if they have changed. This may disconnect clients. */
void kvs_config_refresh(server *s);
/* Returns the configured state of a setting; its value is empty if it has none. */
setting kvs_config_configured(const server *s, setting_kind kind, fc_slice name);
/* Reads the ACL file again, without counting its differences as edits that replace overrides. Returns false after
 * writing the reason to `error`. */
bool kvs_config_reload_users(server *s, fc_kv_diagnostic *error);

/* As in Redis Cluster, a sharded cluster has only database 0. */
#pragma once

#include "kv/core/server.h"

/* Implements topology.select_error. */
const char *kvs_find_select_error(fc_slice number);
/* Returns the error for a keyspace command that needs a second database, or NULL. */
const char *kvs_find_database_error(const fc_command *command, const fc_slice *args, uint32_t argc);

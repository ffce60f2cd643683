/* A change of the replicated settings, as the log records it. The core does not interpret its steps. */
#pragma once

#include "fc/base/grow.h"
#include "fc/kv/keyspace.h"

#define CHANGE_ERROR_MAX 512u

/* The argument of kvs_change_command: steps that take effect together or not at all. */
typedef struct change {
    fc_grow steps;
    char error[CHANGE_ERROR_MAX]; /* The reply if the request is invalid; otherwise empty. */
} change;

/* Its arguments are the steps, and the client's command and subcommand, whose permission it requires. It is in no
 * command table, so clients and scripts cannot call it. */
extern const fc_command kvs_change_command;

/* Blocking commands such as BLPOP: a client waits on keys, and its command is retried when they get data. */
#pragma once

#include "kv/core/server.h"

/* Returns whether a retry of the client's blocking command is already in the log and will probably find data. */
bool kvs_is_being_served(const client *c);

/* Pauses of all commands on keys, or of writes. The housekeeping timer resumes the waiting clients. */
#pragma once

#include "server.h"

/* Returns whether a command on keys must wait because of CLIENT PAUSE or fc_kvserver_hold_writes. */
bool kvs_is_paused(server *s, bool writes);
/* Delays writes, or `all` commands on keys, for `ms`. Overlapping pauses use the later end and the stricter mode. */
void kvs_pause(server *s, uint64_t ms, bool all);
/* Ends the pause that kvs_pause began. */
void kvs_unpause(server *s);

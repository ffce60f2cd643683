/* Timed pauses, which CLIENT PAUSE and SHUTDOWN share. */
#ifndef FC_KV_SERVER_COMMANDS_CLIENT_PAUSE_H
#define FC_KV_SERVER_COMMANDS_CLIENT_PAUSE_H

#include "kv/server/server.h"

/* Delays writes, or `all` commands on keys, for `ms`. Overlapping pauses use the later deadline and the stricter mode.
 */
void kvs_pause(server *s, uint64_t ms, bool all);

#endif

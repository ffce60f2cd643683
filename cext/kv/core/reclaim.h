/* Background work that frees memory: expiry, lazy freeing, eviction, and returning free pages to the system. */
#pragma once

#include "server.h"

/* Does about a millisecond of work, and schedules more if any remains. Call it periodically. */
void kvs_reclaim_step(server *s);
/* Schedules a step, unless one is scheduled already. */
void kvs_reclaim_soon(server *s);
/* Starts returning the heap's free pages to the system, however few they are. */
void kvs_reclaim_purge(server *s);
void kvs_reclaim_stop(server *s);

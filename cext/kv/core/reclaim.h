/* Background work that frees memory: expiry, lazy freeing, eviction, and returning free pages to the system. */
#pragma once

#include "batch.h"

typedef struct reclaimer {
    fc_timer timer;
    uint32_t next_shard;  /* The shard that the next step serves first. */
    uint64_t peak;        /* The highest memory use since free pages were last returned. */
    uint64_t trim_at_ns;  /* Monotonic time before which free pages are not returned again. */
    void *blocks;         /* Free heap memory whose pages are being returned, as a linked list. */
    uint64_t blocks_left; /* Number of further blocks that may be taken. */
} reclaimer;

/* Does about a millisecond of work, and schedules more if any remains. Call it periodically. */
void kvs_reclaim_step(server *s);
/* Schedules a step, unless one is scheduled already. */
void kvs_reclaim_soon(server *s);
/* Starts returning the heap's free pages to the system, however few they are. */
void kvs_reclaim_purge(server *s);
void kvs_reclaim_stop(server *s);

/* The wall clocks of the other nodes. */
#pragma once

#include "kv/core/server.h"

typedef struct peer_clock {
    int64_t base_ms;     /* Estimate of the peer's wall clock minus the local monotonic clock. */
    int64_t sample_ms;   /* Latest raw measurement of the peer's wall clock minus the local monotonic clock. */
    uint64_t sampled_ms; /* Monotonic time of the peer's last clock message; 0 if there was none. */
} peer_clock;

/* Records the system clock that a peer has just reported. */
void kvs_peer_clock_observe(server *s, peer_clock *peer, uint64_t wall_ms);
/* Implements topology.median_clock_base. */
int64_t kvs_median_clock_base(const server *s, int64_t own_base_ms);

/* The discovery commands of Redis Sentinel. */
#pragma once

#include "kv/topology/cluster/peers.h"

/* The most recent leader whose client address this node knows. */
typedef struct known_master {
    uint64_t id;
    uint64_t seen_ms; /* Loop time at which it was last known to lead and to be reachable. */
    uint16_t port;    /* 0 if there has been none. */
    char host[FC_KV_HOST_MAX];
} known_master;

/* Publishes +switch-master to this node's subscribers if the leader has changed. Called periodically. */
void kvs_sentinel_tick(server *s);

/* LATENCY: the history of latency spikes, and histograms of the commands' durations. Both are off by default, because
 * they need a precise clock. */
#pragma once

#include "kv/core/info_buffer.h"
#include "kv/core/server.h"

/* After a change of `threshold_ms` or `tracking`, call kvs_update_timing. */
typedef struct latency_state {
    struct latency_event *events; /* NULL until the first latency spike. */
    uint32_t threshold_ms;        /* 0 disables the recording of spikes. */
    bool tracking;                /* Whether commands have histograms. */
} latency_state;

extern feature kvs_latency_feature;

static inline latency_state *latency_of(const server *s) { return server_state(s, &kvs_latency_feature); }

void kvs_info_latencystats(server *s, info_buffer *t);

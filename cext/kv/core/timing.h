/* The timing of commands, for their statistics, the reports of slow commands and the time slices of clients. */
#pragma once

#include "server.h"

/* A monotonic clock that is cheap to read and advances in steps of a few milliseconds. */
uint64_t kvs_coarse_ns(void);
/* Returns the time of server.timing.clock. */
uint64_t kvs_timing_ns(const server *s);
/* Starts timing the next command. */
void kvs_start_timing(server *s);
/* Charges the elapsed time to `command`, and returns whether SLOWLOG or LATENCY must record it. */
bool kvs_record_timing(server *s, const fc_command *command, uint64_t *took_us);
/* Records that requests which were read at the monotonic time `since_ns` have been replied to. */
void kvs_record_latency(server *s, uint64_t since_ns, uint32_t requests);

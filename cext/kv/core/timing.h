/* The timing of commands, for their statistics, the reports of slow commands and the time slices of clients. */
#pragma once

#include "server.h"

/* A monotonic clock that is cheap to read and advances in steps of a few milliseconds. */
uint64_t kvs_coarse_ns(void);
/* Returns the time of server.timing.clock. */
uint64_t kvs_timing_ns(const server *s);
/* Starts timing the next command. */
void kvs_start_timing(server *s);
/* Charges the elapsed time to `command`, and returns whether it must be reported as slow. */
bool kvs_record_timing(server *s, const fc_command *command, uint64_t *took_us);
/* Records that requests which were read at the monotonic time `since_ns` have been replied to. */
void kvs_record_latency(server *s, uint64_t since_ns, uint32_t requests);
/* Chooses the clock that times commands, after a change of some feature's `slow_threshold_us`. */
void kvs_update_timing(server *s);
/* Passes a command for which kvs_record_timing returned true to the features. */
void kvs_report_slow_command(client *c, const fc_command *command, const fc_slice *args, uint32_t argc,
                             uint64_t took_us);

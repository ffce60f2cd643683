/* The node's clock. */
#pragma once

#include "server.h"

/* Return the Unix time in milliseconds. This is the system clock or, if that is far from the median of all nodes'
 * clocks, the median. It can move backwards. */
uint64_t kvs_clock_ms(server *s);
/* Return the node's time in microseconds. Unlike kvs_clock_ms, it advances within an event loop iteration. */
uint64_t kvs_clock_us(const server *s);
/* Recompute the median of all nodes' clocks, and log any clock jump. Called periodically. */
void kvs_clock_tick(server *s);
/* Like kvs_clock_tick, after a new node's clock has become known. The change of time is not reported as a jump. */
void kvs_clock_restart(server *s);
/* Log a warning and update the statistics for a wall clock jump of `jump_ms` (negative if backwards). Jumps of up to 5
 * seconds are ignored. */
void kvs_clock_report_jump(server *s, int64_t jump_ms);

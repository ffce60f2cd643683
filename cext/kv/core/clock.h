/* The node's clock (clock.c), and how its time is recorded in the log to expire keys (expiry.c). */
#pragma once

#include "shard.h"

/* --- clock.c ------------------------------------------------------------------------------------------------------ */

typedef struct node_clock {
    uint64_t now_ms;  /* Cached result of kvs_clock_ms. */
    uint64_t read_ns; /* Event loop time at which now_ms was cached. */
    /* Offset from the monotonic clock to this node's wall-clock time, as of the last kvs_clock_tick; 0 if unknown. */
    int64_t base_ms;
    /* Median of all nodes' wall clocks minus the local monotonic clock; 0 if no peer has reported its clock. */
    int64_t cluster_base_ms;
    uint64_t jumped_ms; /* Event loop time of the last reported clock jump. */
} node_clock;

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

/* --- expiry.c ----------------------------------------------------------------------------------------------------- */

/* Set the shard's time, against which TTLs are checked, to the timestamp of the log entry being applied. */
void kvs_shard_set_time(shard *sh, uint64_t now_ms);
/* Return the Unix time in milliseconds against which read commands check TTLs. */
uint64_t kvs_shard_read_time(shard *sh);
/* Return the execution context for a command that is not written to the log, such as a read. */
fc_call kvs_shard_call(shard *sh);
/* Return whether any key's TTL may have ended since the timestamp of the last log entry, so that its expiry is not
 * logged yet. */
bool kvs_shard_may_have_overdue_keys(shard *sh);
/* Return whether the command names a key whose TTL has ended since the timestamp of the last log entry. Such a command
 * must wait for a new entry, which makes the expiry permanent. */
bool kvs_has_overdue_key(shard *sh, uint8_t db, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Append a log entry with the current time if keys are due to expire or the clock has moved back. Called
 * periodically. */
void kvs_shard_log_time(shard *sh);

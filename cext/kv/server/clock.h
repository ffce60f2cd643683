/* The node's clock (clock.c), and how its time is recorded in the log to expire keys (expiry.c). */
#ifndef FC_KV_SERVER_CLOCK_H
#define FC_KV_SERVER_CLOCK_H

#include "shard.h"

/* --- clock.c. A "base" is a wall clock minus this node's monotonic clock, so it is constant until that clock jumps. */

typedef struct peer_clock {
    int64_t base_ms;     /* The current estimate of the peer's base. */
    int64_t sample_ms;   /* the base according to the last message */
    uint64_t sampled_ms; /* loop time of that message; 0: there has been none */
} peer_clock;

typedef struct node_clock {
    uint64_t now_ms;         /* cached result of kvs_clock_ms */
    uint64_t read_ns;        /* loop time at which it was read */
    int64_t base_ms;         /* The base of the clock in use at the last tick; 0 if unknown. */
    int64_t cluster_base_ms; /* The median base of all nodes; 0 if no peer has reported its clock. */
    uint64_t jumped_ms;      /* loop time of the last reported jump */
} node_clock;

/* Return the milliseconds since 1970: the system clock, unless the cluster outvotes it. It can move backwards. */
uint64_t kvs_clock_ms(server *s);
/* Return the node's time in microseconds. Unlike kvs_clock_ms, it advances within an event loop iteration. */
uint64_t kvs_clock_us(const server *s);
/* Update the cluster's time and report jumps. Called periodically. */
void kvs_clock_tick(server *s);
/* Record the system clock that a peer has just reported. */
void kvs_clock_observe_peer(server *s, peer_clock *peer, uint64_t wall_ms);
/* Report a jump of the clock, unless it is too small to matter. */
void kvs_clock_report_jump(server *s, int64_t jump_ms);

/* --- expiry.c ----------------------------------------------------------------------------------------------------- */

/* Apply the timestamp of a log entry. */
void kvs_shard_set_time(shard *sh, uint64_t now_ms);
/* Return the time by which unlogged commands decide whether a key has expired. */
uint64_t kvs_shard_read_time(shard *sh);
/* Return the fc_call of an unlogged command. */
fc_call kvs_shard_call(shard *sh);
/* Return whether any key may have expired by the clock, but not yet by the log. */
bool kvs_shard_may_have_overdue_keys(shard *sh);
/* Return whether the command names a key that has expired by the clock, but not yet by the log. Such a command must run
 * after a new log entry. */
bool kvs_has_overdue_key(shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Log the current time if that expires keys, or if the clock has moved back. Called periodically. */
void kvs_shard_log_time(shard *sh);

#endif

/* clock.h - the time that a node goes by (clock.c), and how it reaches the log (expiry.c). */
#ifndef FC_KV_SERVER_CLOCK_H
#define FC_KV_SERVER_CLOCK_H

#include "shard.h"

/* --- clock.c. A "base" is a wall clock minus this node's monotonic clock, so it is constant until that clock jumps. */

typedef struct peer_clock {
    int64_t base_ms;     /* the estimate */
    int64_t sample_ms;   /* the base according to the last message */
    uint64_t sampled_ms; /* loop time of that message; 0: there has been none */
} peer_clock;

typedef struct node_clock {
    uint64_t now_ms;         /* cached result of server_clock */
    uint64_t read_ns;        /* loop time at which it was read */
    int64_t base_ms;         /* of the time that the node went by at the last tick; 0: unknown */
    int64_t cluster_base_ms; /* the median; 0 if no peer has reported its clock */
    uint64_t jumped_ms;      /* loop time of the last reported jump */
} node_clock;

/* Return the milliseconds since 1970: the system clock, unless the cluster outvotes it. It can move backwards. */
uint64_t server_clock(server *s);
/* Return the same clock in microseconds. Unlike server_clock, it advances within a turn of the event loop. */
uint64_t server_clock_us(const server *s);
/* Update the cluster's time and report jumps. Called periodically. */
void clock_tick(server *s);
/* Record the system clock that a peer has just reported. */
void clock_observe_peer(server *s, peer_clock *peer, uint64_t wall_ms);
/* Report a jump of the clock, unless it is too small to matter. */
void clock_report_jump(server *s, int64_t jump_ms);

/* --- expiry.c */

/* Apply the timestamp of a log entry. */
void shard_set_time(shard *sh, uint64_t now_ms);
/* Return the time by which unlogged commands decide whether a key has expired. */
uint64_t shard_read_time(shard *sh);
/* Return the fc_call of an unlogged command. */
fc_call shard_call(shard *sh);
/* Return whether any key may have expired by the clock, but not yet by the log. */
bool shard_may_have_overdue_keys(shard *sh);
/* Return whether the command names such a key. It must then run after a new log entry. */
bool has_overdue_key(shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc);
/* Log the current time if that expires keys, or if the clock has moved back. Called periodically. */
void shard_log_time(shard *sh);

#endif

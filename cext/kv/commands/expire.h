/* Parsing of expiry arguments. */
#pragma once

#include <stdio.h>

#include "kv/keyspace/entry.h"

typedef enum time_unit { MILLISECONDS = 1, SECONDS = 1000 } time_unit;

/* Converts the expiry argument `text` to Unix milliseconds in *at_ms, which may be in the past. `from_now` means that
 * the argument is a TTL. If it is not an integer or overflows, replies with an error and returns false. */
bool ks_read_expiry(fc_slice text, time_unit unit, bool from_now, const char *command, const fc_call *call,
                    int64_t *at_ms, fc_resp_out *out);
bool ks_reply_bad_expiry(fc_resp_out *out, const char *command);

/* Returns the time from which remaining TTLs count. While expiry is paused, clock_of is behind the wall clock. */
static inline uint64_t ttl_clock_of(const fc_keyspace *k, const fc_call *call)
{
    return call->clock_ms > clock_of(k, call) ? call->clock_ms : clock_of(k, call);
}

enum { NX = 1, XX = 2, GT = 4, LT = 8 };

/* Returns whether the expiry time `at` may replace `current`. 0 means no TTL, which compares as infinite. */
static inline bool ks_meets_conditions(unsigned conditions, int64_t current, int64_t at)
{
    return current == 0
               ? !(conditions & (XX | GT))
               : !(conditions & NX) && !(conditions & GT && at <= current) && !(conditions & LT && at >= current);
}

/* Hybrid logical clocks (Kulkarni et al., "Logical Physical Clocks", 2014).
 *
 * A timestamp is Unix milliseconds times 2^16, plus a logical counter. The clock follows the wall clock, but increases
 * with each use even if the wall clock stops or steps back. A new timestamp exceeds all observed ones, so timestamps
 * respect causality.
 *
 * A timestamp from an untrusted source is rejected if it is later than fc_hlc_latest. While the clock is ahead of the
 * wall clock, it still orders causally related events, but no longer orders concurrent ones by real time.
 *
 * Not thread-safe. */
#pragma once

#include "fc/base/base.h"

#define FC_HLC_MS 65536u /* Logical ticks per millisecond. */
/* Highest valid timestamp (in the year 6429), which keeps the clock from overflowing. */
#define FC_HLC_MAX (UINT64_MAX / 2)
/* Maximum number of logical ticks by which a client's timestamp may exceed the hybrid clock. It matters only while the
 * hybrid clock runs ahead of the wall clock; see fc_hlc_latest. */
#define FC_HLC_LAG (1u << 20)
#define FC_HLC_EFUTURE (-1)

typedef struct fc_hlc {
    uint64_t last;     /* Latest timestamp issued or observed. */
    uint32_t ahead_ms; /* How far an untrusted timestamp may be ahead of the wall clock. */
} fc_hlc;

/* Return the highest timestamp to accept from an untrusted source at Unix time `now_ms`. This is normally `now_ms` plus
 * ahead_ms. If the clock `c` is itself far ahead of `now_ms`, that would reject valid timestamps, so the limit is then
 * FC_HLC_LAG logical ticks past the clock's last timestamp. */
static inline uint64_t fc_hlc_latest(const fc_hlc *c, uint64_t now_ms)
{
    uint64_t latest = (now_ms + c->ahead_ms) * FC_HLC_MS + (FC_HLC_MS - 1);
    if (c->last / FC_HLC_MS > now_ms + 4ull * c->ahead_ms)
        return c->last + FC_HLC_LAG;
    return c->last > latest ? c->last : latest;
}

/* Advance the clock to at least `time`. The value is not validated, so it must come from a trusted source such as the
 * local disk or a peer. */
static inline void fc_hlc_advance(fc_hlc *c, uint64_t time) { c->last = time > c->last ? time : c->last; }

/* Allocate `count` consecutive timestamps and return the first. REQUIRES: count > 0. */
static inline uint64_t fc_hlc_next(fc_hlc *c, uint64_t now_ms, uint32_t count)
{
    uint64_t wall = now_ms * FC_HLC_MS, first = wall > c->last ? wall : c->last + 1;
    c->last = first + count - 1;
    return first;
}

/* Advance the clock to at least `time`, which comes from an untrusted source such as a client. Returns 0, or
 * FC_HLC_EFUTURE if `time` is too far in the future (see fc_hlc_latest). */
static inline int fc_hlc_observe(fc_hlc *c, uint64_t now_ms, uint64_t time)
{
    if (time > fc_hlc_latest(c, now_ms))
        return FC_HLC_EFUTURE;
    fc_hlc_advance(c, time);
    return 0;
}

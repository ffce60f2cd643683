/* Write throttling: slows writers gradually to avoid write stalls. */
#include "store_internal.h"

#define THROTTLE_RATE 200e6   /* Allowed write rate in bytes per second when the backlog reaches a soft limit. */
#define THROTTLE_RATE_MIN 1e6 /* Allowed write rate in bytes per second when the backlog reaches a hard limit. */
#define THROTTLE_MEMORY_SOFT 0.5
#define THROTTLE_LOG_SOFT 0.5

static double overload_ratio(double value, double soft, double hard)
{
    double f = hard > soft ? (value - soft) / (hard - soft) : 0;
    return f < 0 ? 0 : f > 1 ? 1 : f;
}

uint64_t store_normal_debt(const fc_store_keyspace_options *o)
{
    return (uint64_t)o->level0_tables * o->memtable_bytes * (o->level_factor + 2);
}

uint64_t store_write_delay(uint64_t bytes, const store_pressure *p)
{
    double f = overload_ratio(p->memory, THROTTLE_MEMORY_SOFT, 1);
    double log = overload_ratio(p->log, THROTTLE_LOG_SOFT, 1);
    double level0 = overload_ratio(p->level0, p->level0_soft, p->level0_hard);
    double debt = overload_ratio((double)p->debt, (double)p->debt_soft, (double)p->debt_hard);
    f = log > f ? log : f;
    f = level0 > f ? level0 : f;
    f = debt > f ? debt : f;
    if (f <= 0)
        return 0;
    double rate = THROTTLE_RATE * (1 - f) * (1 - f);
    return (uint64_t)((double)bytes * 1e9 / (rate > THROTTLE_RATE_MIN ? rate : THROTTLE_RATE_MIN));
}

#include "timing.h"

#define COARSE_THRESHOLD_US 10000u /* The coarse clock suffices for thresholds of at least this. */

static uint64_t read_clock(clockid_t clock)
{
    struct timespec t;
    clock_gettime(clock, &t);
    return (uint64_t)t.tv_sec * FC_NS_PER_S + (uint64_t)t.tv_nsec;
}

uint64_t kvs_coarse_ns(void) { return read_clock(CLOCK_MONOTONIC_COARSE); }
uint64_t kvs_timing_ns(const server *s) { return read_clock(s->timing.clock); }
void kvs_start_timing(server *s) { s->timing.last_ns = kvs_timing_ns(s); }

/* Charges the time since the last measurement to `command`, sets *took_us to it, and returns whether the command must
 * be reported as slow. The default clock advances only every few milliseconds, so usually no time has passed. */
bool kvs_record_timing(server *s, const fc_command *command, uint64_t *took_us)
{
    uint64_t now = kvs_timing_ns(s);
    if (FC_LIKELY(now <= s->timing.last_ns) || !command)
        return false;
    *took_us = (now - s->timing.last_ns) / FC_NS_PER_US;
    s->timing.last_ns = now;
    count_of(&s->counts, command)->took_us += *took_us;
    return *took_us >= s->timing.reported_us;
}

void kvs_record_latency(server *s, uint64_t since_ns, uint32_t requests)
{
    if (requests)
        fc_hist_record_many(FC_WAL_SYNC_US, s->timing.request_us, (fc_monotonic_ns() - since_ns) / FC_NS_PER_US + 1,
                            requests);
}

const uint64_t *fc_kvserver_request_times(const fc_kvserver *s) { return s->timing.request_us; }

/* Finds the lowest threshold at which a feature wants slow commands reported, and uses the cheap coarse clock unless
 * that threshold needs a precise one. */
void kvs_update_timing(server *s)
{
    uint64_t lowest_us = UINT64_MAX;
    FOR_HOOKS (f, kvs_features, slow_threshold_us) {
        uint64_t threshold_us = (*f)->slow_threshold_us(s);
        if (threshold_us < lowest_us)
            lowest_us = threshold_us;
    }
    s->timing.reported_us = lowest_us;
    s->timing.clock = lowest_us < COARSE_THRESHOLD_US ? CLOCK_MONOTONIC : CLOCK_MONOTONIC_COARSE;
    kvs_start_timing(s);
}

void kvs_report_slow_command(client *c, const fc_command *command, const fc_slice *args, uint32_t argc,
                             uint64_t took_us)
{
    if (command != &kvs_change_command) /* The client's own request is reported instead. */
        RUN_HOOK(slow_command, c, command, args, argc, took_us);
}

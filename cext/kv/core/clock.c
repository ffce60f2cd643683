/* The node's clock, cross-checked against its peers.
 *
 * A leader whose clock is a day ahead would expire keys a day early. Nodes therefore exchange their clocks, and a node
 * that is far from the median uses the median. With an even number of clocks, the earlier of the middle two is used,
 * because expiring a key late loses no data, whereas expiring it early does. */
#include <stdlib.h>

#include "clock.h"
#include "fc/base/event.h"
#include "server.h"

/* Clock differences below this are ignored, because they may be caused by delayed messages. */
#define TOLERANCE_MS 5000
#define JUMP_SHOWN_MS 3600000u /* How long the statistics report a clock jump. */
#define SAMPLE_MS_MAX 250

static int64_t wall_ms(void) { return (int64_t)(fc_wall_ns() / FC_NS_PER_MS); }
static int64_t monotonic_ms(void) { return (int64_t)(fc_monotonic_ns() / FC_NS_PER_MS); }

/* Returns the Unix time in microseconds: the system clock or, if that is far from the cluster's median, the median. */
uint64_t kvs_clock_us(const server *s)
{
    int64_t own_us = (int64_t)(fc_wall_ns() / FC_NS_PER_US);
    if (!s->clock.cluster_base_ms) /* No peer has reported its clock. */
        return (uint64_t)own_us;
    /* The base is the offset from this node's monotonic clock to the median of all nodes' wall clocks. */
    int64_t cluster_us = s->clock.cluster_base_ms * 1000 + (int64_t)(fc_monotonic_ns() / FC_NS_PER_US);
    bool is_wrong = llabs(own_us - cluster_us) > TOLERANCE_MS * 1000;
    return (uint64_t)(is_wrong ? cluster_us : own_us);
}

/* The clock is read only once per event loop iteration. */
uint64_t kvs_clock_ms(server *s)
{
    node_clock *c = &s->clock;
    if (c->read_ns != s->loop->now_ns) {
        c->read_ns = s->loop->now_ns;
        c->now_ms = kvs_clock_us(s) / 1000;
    }
    return c->now_ms;
}

void kvs_clock_report_jump(server *s, int64_t jump_ms)
{
    uint64_t now_ms = fc_loop_now_ms(s->loop);
    /* The periodic timer and every shard may all detect the same clock jump. Report it only once. */
    bool repeated =
        now_ms < s->clock.jumped_ms + TOLERANCE_MS && llabs(jump_ms - s->stats.clock_jump_ms) <= TOLERANCE_MS;
    if (llabs(jump_ms) <= TOLERANCE_MS || repeated)
        return;
    s->clock.jumped_ms = now_ms;
    s->stats.clock_jumps++;
    s->stats.clock_jump_ms = jump_ms;
    fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP,
                 "the clock jumped %s by %lld s, which can make existing keys expire %s",
                 jump_ms < 0 ? "back" : "forward", llabs(jump_ms) / 1000, jump_ms < 0 ? "late" : "early");
}

/* Records by how much the system clock differs from the cluster's, and logs when such a difference begins or ends. */
static void report_error(server *s, int64_t error_ms)
{
    if (error_ms && !s->stats.clock_error_ms)
        fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP,
                     "the system clock is %lld s %s the other nodes; using the cluster's time until it is corrected",
                     llabs(error_ms) / 1000, error_ms < 0 ? "behind" : "ahead of");
    else if (!error_ms && s->stats.clock_error_ms)
        fc_event_log(FC_EVENT_INFO, FC_EVENT_NO_GROUP, "the system clock agrees with the other nodes again");
    s->stats.clock_error_ms = error_ms;
}

/* Compares the system clock with the cluster's median and with its own last reading, and reports errors and jumps. A
 * "base" is a wall clock minus the monotonic clock, which stays constant unless that wall clock is set. */
void kvs_clock_tick(server *s)
{
    node_clock *clock = &s->clock;
    int64_t before_ms = monotonic_ms();
    int64_t own_base_ms = wall_ms() - before_ms;
    /* Discard the sample if the process was paused between reading the two clocks. */
    if (monotonic_ms() - before_ms > SAMPLE_MS_MAX)
        return;
    if (s->topology->median_clock_base)
        clock->cluster_base_ms = s->topology->median_clock_base(s, own_base_ms);

    int64_t error_ms = 0;
    if (clock->cluster_base_ms && llabs(own_base_ms - clock->cluster_base_ms) > TOLERANCE_MS)
        error_ms = own_base_ms - clock->cluster_base_ms;
    int64_t corrected_base_ms = own_base_ms - error_ms;
    if (clock->base_ms) /* It is 0 if there is no earlier reading to compare with. */
        kvs_clock_report_jump(s, corrected_base_ms - clock->base_ms);
    clock->base_ms = corrected_base_ms;
    report_error(s, error_ms);
    if (fc_loop_now_ms(s->loop) > clock->jumped_ms + JUMP_SHOWN_MS)
        s->stats.clock_jump_ms = 0;
}

void kvs_clock_restart(server *s)
{
    s->clock.base_ms = 0;
    s->clock.read_ns = 0;
    kvs_clock_tick(s);
}

#include <inttypes.h>

#include "kv/commands/rows.h"
#include "kv/core/clock.h"
#include "kv/core/info_buffer.h"
#include "kv/core/reply.h"
#include "kv/core/spec.h"
#include "latency.h"

#define SAMPLES_MAX 160u
#define GRAPH_WIDTH 50u

static const char *const EVENTS[] = {"command", "fast-command"};

typedef struct latency_event {
    struct latency_sample {
        uint64_t at_s, ms;
    } samples[SAMPLES_MAX]; /* The longest duration of each second with a spike, oldest first. */
    uint32_t count;
    uint64_t max_ms;
} latency_event;

/* --- recording ---------------------------------------------------------------------------------------------------- */

/* Returns the duration from which commands are reported to `record`: 0 if histograms need all of them, and UINT64_MAX
 * if none is needed. */
static uint64_t threshold_us(const server *s)
{
    const latency_state *latency = latency_of(s);
    if (latency->tracking)
        return 0;
    return latency->threshold_ms ? latency->threshold_ms * 1000ull : UINT64_MAX;
}

/* Records a latency spike. An event keeps the longest spike of each second, and drops its oldest sample when it is
 * full. */
static void add_spike(server *s, const fc_command *command, uint64_t ms)
{
    const fc_command *spec = kvs_spec_find((fc_slice){command->name, strlen(command->name)});
    latency_state *state = latency_of(s);
    if (!state->events)
        state->events = calloc(FC_ARRAY_LEN(EVENTS), sizeof *state->events);
    if (!state->events)
        return;
    bool is_fast = spec && (spec->flags & FC_COMMAND_FAST);
    latency_event *event = &state->events[is_fast ? 1 : 0]; /* In EVENTS, "fast-command" or "command". */
    uint64_t now_s = kvs_clock_ms(s) / 1000;
    if (!event->count || event->samples[event->count - 1].at_s != now_s) {
        if (event->count == SAMPLES_MAX) {
            event->count--;
            memmove(event->samples, event->samples + 1, event->count * sizeof *event->samples);
        }
        event->samples[event->count++] = (struct latency_sample){now_s, 0};
    }
    struct latency_sample *latest = &event->samples[event->count - 1];
    if (latest->ms < ms)
        latest->ms = ms;
    if (event->max_ms < ms)
        event->max_ms = ms;
}

/* Records a command's duration as a spike if it reaches the threshold, and in the command's histogram if tracking is
 * on. */
static void record(client *c, const fc_command *command, const fc_slice *args, uint32_t argc, uint64_t took_us)
{
    server *s = c->s;
    if (latency_of(s)->threshold_ms && took_us / 1000 >= latency_of(s)->threshold_ms)
        add_spike(s, command, took_us / 1000);
    command_count *counts = count_of(&s->counts, command);
    if (!latency_of(s)->tracking)
        return;
    if (!counts->histogram)
        counts->histogram = calloc(HISTOGRAM_BUCKETS, sizeof *counts->histogram);
    if (!counts->histogram)
        return;
    /* Bucket i counts the durations up to 2^i microseconds. */
    uint32_t bucket = 0;
    while (bucket < HISTOGRAM_BUCKETS - 1 && took_us > 1ull << bucket)
        bucket++;
    counts->histogram[bucket]++;
}

/* --- histograms --------------------------------------------------------------------------------------------------- */

static uint64_t total_of(const uint64_t *histogram)
{
    uint64_t total = 0;
    for (uint32_t i = 0; i < HISTOGRAM_BUCKETS; i++)
        total += histogram[i];
    return total;
}

/* Returns the upper bound of the bucket that contains the given fraction of the calls. */
static double percentile_us(const uint64_t *histogram, double fraction)
{
    double wanted = fraction * (double)total_of(histogram);
    uint32_t bucket = 0;
    uint64_t seen = histogram[0];
    while ((double)seen < wanted) {
        bucket++;
        seen += histogram[bucket];
    }
    return (double)(1ull << bucket); /* Bucket i counts the durations up to 2^i microseconds. */
}

void kvs_info_latencystats(server *s, info_buffer *t)
{
    for (const command_count *counts = s->counts.commands; counts < s->counts.commands + COUNTED_COMMANDS; counts++)
        if (counts->histogram)
            kvs_info_append(t, "latency_percentiles_usec_%s:p50=%.3f,p99=%.3f,p99.9=%.3f\r\n", counts->command->name,
                            percentile_us(counts->histogram, 0.5), percentile_us(counts->histogram, 0.99),
                            percentile_us(counts->histogram, 0.999));
}

/* Returns whether `name` is among `names`. An empty list stands for all names. */
static bool is_named(const char *name, const fc_slice *names, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++)
        if (arg_is(names[i], name))
            return true;
    return count == 0;
}

/* Writes one command's entry of LATENCY HISTOGRAM. Each bucket that is not empty appears under its upper bound in
 * microseconds. */
static void put_histogram(fc_resp_out *out, const uint64_t *histogram)
{
    uint64_t used_buckets = 0;
    for (uint32_t i = 0; i < HISTOGRAM_BUCKETS; i++)
        used_buckets += histogram[i] > 0;
    fc_resp_put_aggregate(out, FC_RESP_MAP, 2);
    put_integer_field(out, "calls", (int64_t)total_of(histogram));
    PUT_TEXT(out, "histogram_usec");
    fc_resp_put_aggregate(out, FC_RESP_MAP, used_buckets);
    uint64_t seen = 0; /* The counts in the reply are cumulative. */
    for (uint32_t i = 0; i < HISTOGRAM_BUCKETS; i++)
        if (histogram[i]) {
            seen += histogram[i];
            fc_resp_put_integer(out, (int64_t)1 << i);
            fc_resp_put_integer(out, (int64_t)seen);
        }
}

static void put_histograms(server *s, const fc_slice *names, uint32_t count)
{
    const command_count *chosen[COUNTED_COMMANDS];
    uint32_t found = 0;
    for (const command_count *counts = s->counts.commands; counts < s->counts.commands + COUNTED_COMMANDS; counts++)
        if (counts->histogram && is_named(counts->command->name, names, count))
            chosen[found++] = counts;
    fc_resp_put_aggregate(&s->out, FC_RESP_MAP, found);
    for (uint32_t i = 0; i < found; i++) {
        kvs_reply_text(&s->out, chosen[i]->command->name);
        put_histogram(&s->out, chosen[i]->histogram);
    }
}

/* --- spikes ------------------------------------------------------------------------------------------------------- */

/* Returns the event with this position in EVENTS, or NULL if it has no samples. */
static latency_event *event_at(const server *s, size_t i)
{
    latency_event *events = latency_of(s)->events;
    if (!events || i >= FC_ARRAY_LEN(EVENTS) || events[i].count == 0)
        return NULL;
    return &events[i];
}

static const latency_event *find_event(const server *s, fc_slice name)
{
    size_t i = 0;
    while (i < FC_ARRAY_LEN(EVENTS) && !arg_is(name, EVENTS[i]))
        i++;
    return event_at(s, i);
}

static void put_sample(fc_resp_out *out, struct latency_sample sample)
{
    fc_resp_put_integer(out, (int64_t)sample.at_s);
    fc_resp_put_integer(out, (int64_t)sample.ms);
}

/* Replies to LATENCY LATEST: for each event, its name, the time and duration of its last spike, and its longest
 * duration. */
static void put_latest(server *s)
{
    uint32_t count = 0;
    for (size_t i = 0; i < FC_ARRAY_LEN(EVENTS); i++)
        count += event_at(s, i) != NULL;
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, count);
    for (size_t i = 0; i < FC_ARRAY_LEN(EVENTS); i++) {
        const latency_event *e = event_at(s, i);
        if (!e)
            continue;
        fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, 4);
        kvs_reply_text(&s->out, EVENTS[i]);
        put_sample(&s->out, e->samples[e->count - 1]);
        fc_resp_put_integer(&s->out, (int64_t)e->max_ms);
    }
}

static void put_history(fc_resp_out *out, const latency_event *e)
{
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, e ? e->count : 0);
    for (uint32_t i = 0; e && i < e->count; i++) {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
        put_sample(out, e->samples[i]);
    }
}

/* Replies to LATENCY GRAPH with one bar per sample, scaled to the event's longest duration. */
static void put_graph(server *s, fc_slice name)
{
    const latency_event *e = find_event(s, name);
    if (!e) {
        kvs_reply_error(&s->out, "ERR No samples available for event '%.*s'", (int)(name.n < 128 ? name.n : 128),
                        name.p);
        return;
    }
    info_buffer text;
    char bar[GRAPH_WIDTH];
    text.n = 0;
    memset(bar, '#', sizeof bar);
    kvs_info_append(&text, "%.*s (all time high %" PRIu64 " ms)\n", (int)name.n, name.p, e->max_ms);
    for (uint32_t i = 0; i < e->count; i++) {
        const struct latency_sample *sample = &e->samples[i];
        int64_t age_s = (int64_t)(kvs_clock_ms(s) / 1000 - sample->at_s);
        int width = (int)(sample->ms * GRAPH_WIDTH / e->max_ms);
        kvs_info_append(&text, "%8" PRId64 " s ago %8" PRIu64 " ms %.*s\n", age_s, sample->ms, width, bar);
    }
    fc_resp_put_verbatim(&s->out, "txt", text.p, text.n);
}

static void put_advice(server *s)
{
    info_buffer text;
    text.n = 0;
    for (size_t i = 0; i < FC_ARRAY_LEN(EVENTS); i++)
        if (event_at(s, i))
            kvs_info_append(&text, "%s: %u latency spikes, the longest of %" PRIu64 " ms.\n", EVENTS[i],
                            latency_of(s)->events[i].count, latency_of(s)->events[i].max_ms);
    const char *advice;
    if (text.n > 0)
        advice = "SLOWLOG GET shows the slow commands. The control plane's /metrics show the disk's latency.";
    else if (latency_of(s)->threshold_ms)
        advice = "No latency spike was observed.";
    else
        advice = "Latency monitoring is disabled. Enable it with CONFIG SET latency-monitor-threshold <ms>.";
    kvs_info_append(&text, "%s\n", advice);
    fc_resp_put_verbatim(&s->out, "txt", text.p, text.n);
}

static void reset(server *s, const fc_slice *names, uint32_t count)
{
    int64_t cleared = 0;
    for (size_t i = 0; i < FC_ARRAY_LEN(EVENTS); i++) {
        latency_event *e = event_at(s, i);
        if (e && is_named(EVENTS[i], names, count)) {
            e->count = 0;
            e->max_ms = 0;
            cleared++;
        }
    }
    fc_resp_put_integer(&s->out, cleared);
}

static void latency(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    if (arg_is(args[1], "latest"))
        put_latest(s);
    else if (arg_is(args[1], "history"))
        put_history(&s->out, find_event(s, args[2]));
    else if (arg_is(args[1], "graph"))
        put_graph(s, args[2]);
    else if (arg_is(args[1], "reset"))
        reset(s, args + 2, argc - 2);
    else if (arg_is(args[1], "histogram"))
        put_histograms(s, args + 2, argc - 2);
    else /* DOCTOR */
        put_advice(s);
}

static const fc_command latency_subcommands[] = {
    {SUBCOMMAND("latency|doctor", 2, "", ADMIN | NOSCRIPT | ANY_STATE, 0),
     .tips = VARIES REQUEST("all_nodes") RESPONSE("special")},
    {SUBCOMMAND("latency|graph", 3, "event", ADMIN | NOSCRIPT | ANY_STATE, 0),
     .tips = VARIES REQUEST("all_nodes") RESPONSE("special")},
    {SUBCOMMAND("latency|help", 2, "", ANY_STATE, 0)},
    {SUBCOMMAND("latency|histogram", -2, "[command...]", ADMIN | NOSCRIPT | ANY_STATE, 0),
     .tips = VARIES REQUEST("all_nodes") RESPONSE("special")},
    {SUBCOMMAND("latency|history", 3, "event", ADMIN | NOSCRIPT | ANY_STATE, 0),
     .tips = VARIES REQUEST("all_nodes") RESPONSE("special")},
    {SUBCOMMAND("latency|latest", 2, "", ADMIN | NOSCRIPT | ANY_STATE, 0),
     .tips = VARIES REQUEST("all_nodes") RESPONSE("special")},
    {SUBCOMMAND("latency|reset", -2, "[event...]", ADMIN | NOSCRIPT | ANY_STATE, 0),
     .tips = REQUEST("all_nodes") RESPONSE("all_succeeded")},
    {0},
};

static const server_command commands[] = {
    {COMMAND("latency", -2, "server", "2.8.13", "Reports latency spikes and the durations of commands.", 0, 0),
     .flags = CMD_BATCHABLE, .run = latency, .c.subcommands = latency_subcommands},
    {.c = {0}},
};

static void free_events(server *s) { free(latency_of(s)->events); }

feature kvs_latency_feature = {
    .commands = commands,
    .server_bytes = sizeof(latency_state),
    .slow_threshold_us = threshold_us,
    .slow_command = record,
    .free = free_events,
};

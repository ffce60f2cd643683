/* Adaptive concurrency limit: estimates from latency how many concurrent requests a server can handle.
 *
 * Combines Gradient2 from Netflix's concurrency-limits with the headroom and probing of Envoy's adaptive concurrency
 * filter. Latencies are averaged over a window. At the end of each window:
 *
 *     gradient = tolerance * baseline / window average, clamped to 0.5 .. 1
 *     limit    = limit * (1 - smoothing) + (limit * gradient + sqrt(limit)) * smoothing, clamped to minimum .. maximum
 *
 * While latency stays near the baseline, the limit grows by its square root, which is the permitted queue length.
 * Rising latency indicates queueing and lowers the limit proportionally. A window with a dropped request has gradient
 * 0.5. A window that used less than half of the limit can lower the limit but not raise it.
 *
 * The baseline is a moving average over `baseline_windows` windows. To recover from overload, it decays by 10% per
 * window while it exceeds twice the window average. Sustained overload would become the baseline and let the limit
 * drift to the maximum. Probing prevents this: every probe_ns, one window runs at the minimum limit and sets the
 * baseline.
 *
 * Invariants
 *   1. Results are deterministic, because time and latency are arguments.
 *   2. minimum <= limit <= maximum for any latencies.
 *
 * Not thread-safe. */
#pragma once

#include "fc/base/base.h"

typedef struct fc_adaptive_options {
    uint32_t initial, minimum, maximum;
    /* Weight of a newly computed concurrency limit when it is averaged with the old one, in (0, 1]. */
    double smoothing;
    /* Latency up to this multiple of the baseline (unloaded) latency does not lower the limit. At least 1. */
    double tolerance;
    /* Number of measurement windows over which the baseline (unloaded) latency is averaged; at least 1. */
    uint32_t baseline_windows;
    uint32_t window_samples; /* Minimum number of requests to measure between two updates of the limit. */
    uint64_t window_ns;      /* Minimum time over which latency is measured between two updates of the limit. */
    /* Interval at which the limit briefly drops to `minimum` to measure the unloaded latency. 0 disables this. */
    uint64_t probe_ns;
} fc_adaptive_options;

/* Default options, based on Netflix's concurrency-limits library. The minimum and maximum differ, because that
 * library's 20 and 200 are meant for Java thread pools. */
#define FC_ADAPTIVE_OPTIONS                         \
    ((fc_adaptive_options){.initial = 20,           \
                           .minimum = 3,            \
                           .maximum = 1000,         \
                           .smoothing = 0.2,        \
                           .tolerance = 1.5,        \
                           .baseline_windows = 600, \
                           .window_samples = 10,    \
                           .window_ns = 1000000000ull})

typedef struct fc_adaptive {
    fc_adaptive_options options;
    double limit, baseline_ns;
    uint32_t inflight;
    /* Number of measurement windows included in the baseline latency so far, capped at baseline_windows. */
    uint32_t windows;
    /* State of the current measurement window. */
    uint64_t begin_ns, sum_ns;
    uint32_t samples, drops, peak;
    bool started;
    /* Set while the limit is held at its minimum to measure the unloaded latency. */
    bool probing;
    uint64_t probed_ns;
} fc_adaptive;

/* Initialize the limiter. Returns false if an option is out of range. */
bool fc_adaptive_init(fc_adaptive *a, const fc_adaptive_options *options);
/* Return the current limit on in-flight requests. */
uint32_t fc_adaptive_limit(const fc_adaptive *a);
/* Admit a request. Returns false if the limit has been reached. */
bool fc_adaptive_acquire(fc_adaptive *a, uint64_t now_ns);
/* Record a finished request. Set `dropped` if it timed out or was refused; its latency is then ignored. */
void fc_adaptive_release(fc_adaptive *a, uint64_t now_ns, uint64_t latency_ns, bool dropped);
/* Release a request without recording a sample, for example after the client disconnected. */
void fc_adaptive_cancel(fc_adaptive *a);

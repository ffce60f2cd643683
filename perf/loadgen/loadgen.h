/* An HTTP/1.1 load generator that repeats one request and counts each outcome exactly once. Not thread-safe.
 *
 * Closed loop (rate 0): a connection sends a request whenever its pipeline has capacity, and latency is measured from
 * then. Open loop: request k is scheduled for start + k / rate and waits for a free connection. Latency is measured
 * from the scheduled time, which avoids coordinated omission (Gil Tene).
 *
 * Each request without a complete response counts as one failure:
 *  - CONNECT: the connection was refused, unreachable or timed out.
 *  - RESET: the connection ended after part of the request was written and before the response began. This also applies
 *    to the oldest request on a new connection that ended before anything was written.
 *  - CUT: the response was truncated.
 *  - TIMEOUT: the response was incomplete timeout_ns after the request was written, or after the previous pipelined
 *    response.
 *  - BAD: the response violates RFC 9112.
 *
 * It is not a failure if the server closes an idle connection. The generator checks for that with MSG_PEEK before
 * writing, and uses a new connection. It does the same for unwritten requests and for those pipelined after a response
 * with `Connection: close`, which the server has not processed (RFC 9112 9.6).
 *
 * Invariants
 *  1. requests = responses + failures + in flight, separately for the warm-up and the measurement.
 *  2. A request counts in the phase in which it started (closed loop) or was scheduled (open loop).
 *  3. Once fc_load_run returns true, no request is in flight and all connections are closed. */
#pragma once

#include "fc/base/hist.h"
#include "fc/proto/http1.h"

struct sockaddr;

/* Latency histogram layout, in nanoseconds: 16 ns steps up to 1 us, then 64 buckets per doubling (1.6% precision) up to
 * 137 s. */
#define FC_LOAD_LATENCY ((fc_hist_layout){.sub = 6, .min_log2 = 10, .max_log2 = 37})
#define FC_LOAD_PIPELINE_MAX 1024u
#define FC_LOAD_ERRNOS 134 /* Size of an array that is indexed by errno. The highest errno on Linux is 133. */

typedef enum fc_load_failure {
    FC_LOAD_CONNECT,
    FC_LOAD_RESET,
    FC_LOAD_CUT,
    FC_LOAD_TIMEOUT,
    FC_LOAD_BAD,
    FC_LOAD_FAILURES
} fc_load_failure;

typedef struct fc_load_options {
    const struct sockaddr *addr;
    uint32_t addr_len;
    uint32_t connections; /* Number of concurrent connections; at least 1. */
    /* Maximum requests in flight per connection, from 1 to FC_LOAD_PIPELINE_MAX. Must be 1 without keep_alive. */
    uint32_t pipeline;
    /* Whether to reuse connections. If false, each request opens its own, and its latency includes connecting. */
    bool keep_alive;
    const char *request; /* The complete HTTP request to send. The generator makes its own copy. */
    size_t request_len;
    fc_http_method method; /* Needed because a response to HEAD has no body. */
    /* Total requests per second. If 0, each connection sends as fast as responses arrive (closed loop). */
    double rate;
    uint64_t requests_max; /* Stop after this many requests, not counting the warm-up; 0 means no limit. */
    uint64_t duration_ns;  /* Length of the measurement; 0 means no limit. */
    uint64_t warmup_ns;
    uint64_t timeout_ns;
    uint64_t connect_timeout_ns;
} fc_load_options;

typedef struct fc_load_counts {
    uint64_t requests, responses, failures[FC_LOAD_FAILURES];
    uint64_t statuses[600];
    uint64_t connect_errnos[FC_LOAD_ERRNOS];      /* FC_LOAD_CONNECT failures by errno. */
    uint64_t bad_errors[FC_HTTP1_BAD_EXPECT + 1]; /* FC_LOAD_BAD failures by fc_http1_error. */
    /* Lowest and highest latency in nanoseconds. latency_min is UINT64_MAX until the first response. */
    uint64_t latency_min, latency_max;
    uint64_t *latency; /* Histogram with layout FC_LOAD_LATENCY. */
} fc_load_counts;

typedef enum fc_load_phase { FC_LOAD_PRIME, FC_LOAD_WARM, FC_LOAD_MEASURE, FC_LOAD_DRAIN, FC_LOAD_DONE } fc_load_phase;

/* Results so far. The measurement window runs from begin_ns for the configured duration, or until the last response if
 * requests_max ends the run. */
typedef struct fc_load_status {
    fc_load_phase phase;
    /* Start and end of the measurement. While it is running, end_ns is the current time. */
    uint64_t begin_ns, end_ns;
    uint64_t window_responses;           /* Responses completed during the measurement period. */
    uint64_t window_bytes;               /* Bytes received during the measurement period, including headers. */
    uint64_t bytes_sent, bytes_received; /* Bytes sent and received during the whole run. */
    uint64_t in_flight;                  /* Requests that have started but not completed or failed. */
    uint64_t unsent;                     /* Fixed-rate mode only: requests that were due but never got a connection. */
    uint64_t opened;                     /* Number of connections established. */
    uint64_t closed_idle;                /* Connections that the server closed between requests. */
    /* Connection attempts that failed before a request was assigned to them, so that no request failed. */
    uint64_t connects_failed;
    uint64_t unsolicited; /* Connections closed because of unsolicited data. */
    const fc_load_counts *warm, *measured;
} fc_load_status;

typedef struct fc_load fc_load;

/* Create a generator. Returns NULL and sets errno to EINVAL (invalid options), ENOMEM or EMFILE on failure. */
fc_load *fc_load_new(const fc_load_options *options);
void fc_load_free(fc_load *load);
/* Generate load for up to `slice_ns`, and return whether the whole run has finished. The first call opens the
 * connections before timing starts, at most 128 at a time so that the listen queue does not overflow. */
bool fc_load_run(fc_load *load, uint64_t slice_ns);
/* Stop immediately and close all connections. Unfinished requests remain counted as in flight. */
void fc_load_stop(fc_load *load);
fc_load_status fc_load_status_now(const fc_load *load);

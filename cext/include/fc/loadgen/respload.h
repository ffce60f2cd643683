/* A RESP load generator that sends GET and SET for random keys to a server or cluster. Not thread-safe.
 *
 * Each client keeps `pipeline` requests in flight (closed loop) and connects to each node that it needs. The slot map
 * is initialized by fc_respload_assign_slots and updated by MOVED replies. The latency of a redirected request is
 * measured from its first attempt.
 *
 * Errors are counted by the first word of the reply or by the kind of connection failure. They are not retried, because
 * the outcome of a write is unknown. The client then backs off briefly, so that a server that rejects everything does
 * not appear fast.
 *
 * Invariants
 *  1. A request is measured if it starts during the measurement phase. Errors are counted in all phases.
 *  2. Once fc_respload_run returns true, no request is in flight and all connections are closed. */
#ifndef FC_LOADGEN_RESPLOAD_H
#define FC_LOADGEN_RESPLOAD_H

#include "fc/base/hist.h"

struct sockaddr;

/* Latency histogram layout, in nanoseconds: 16 ns steps up to 1 us, then 64 buckets per doubling (1.6% precision) up to
 * 137 s. */
#define FC_RESPLOAD_LATENCY ((fc_hist_layout){.sub = 6, .min_log2 = 10, .max_log2 = 37})
#define FC_RESPLOAD_NODES_MAX 64u
#define FC_RESPLOAD_PIPELINE_MAX 4096u
#define FC_RESPLOAD_VALUE_MAX (16u << 20)
/* A key is "key:" followed by its number, which is limited to twelve digits. */
#define FC_RESPLOAD_KEYS_MAX 1000000000000u
#define FC_RESPLOAD_ERRORS_MAX 32u
#define FC_RESPLOAD_WORD_MAX 32u

typedef struct fc_respload_options {
    uint32_t clients;  /* Number of concurrent clients; at least 1. */
    uint32_t pipeline; /* Requests that each client keeps in flight, from 1 to FC_RESPLOAD_PIPELINE_MAX. */
    double reads;      /* Fraction of requests that are GET instead of SET, from 0 to 1. */
    uint64_t keys;     /* Number of distinct keys, from 1 to FC_RESPLOAD_KEYS_MAX. */
    uint32_t value_bytes;
    bool cluster;
    bool fill; /* Whether to write every key once before the measurement starts. */
    /* Commands to send first on each connection, such as AUTH. The generator makes its own copy. */
    fc_slice setup_commands;
    uint32_t setup_replies;
    uint64_t seed;
    uint64_t warmup_ns, duration_ns;
    uint64_t timeout_ns; /* Timeout for connecting and for each reply. */
} fc_respload_options;

typedef enum fc_respload_phase {
    FC_RESPLOAD_FILL,
    FC_RESPLOAD_WARM,
    FC_RESPLOAD_MEASURE,
    FC_RESPLOAD_DRAIN,
    FC_RESPLOAD_DONE
} fc_respload_phase;

typedef struct fc_respload_error {
    /* The first word of an error reply, such as "OOM", or a lower-case name for a kind of connection failure. */
    char word[FC_RESPLOAD_WORD_MAX];
    uint64_t count;
} fc_respload_error;

typedef struct fc_respload_status {
    fc_respload_phase phase;
    uint64_t begin_ns, end_ns; /* Start and end of the measurement. While it is running, end_ns is the current time. */
    uint64_t filled;           /* Keys written to populate the server before the measurement. */
    uint64_t reads, writes;    /* Successful requests. */
    uint64_t missing;          /* Reads of nonexistent keys. */
    uint64_t redirected;       /* MOVED replies in the whole run. */
    uint64_t connections;      /* Number of connections established during the whole run. */
    uint64_t failed;           /* Total number of failed requests; `errors` breaks it down. */
    /* Error counts by kind. Unused entries are zero, and the last entry counts all kinds that did not fit. */
    fc_respload_error errors[FC_RESPLOAD_ERRORS_MAX];
    uint64_t *read_latency, *write_latency; /* Histograms with layout FC_RESPLOAD_LATENCY. */
} fc_respload_status;

typedef struct fc_respload fc_respload;

/* Create a generator. Returns NULL and sets errno to EINVAL (invalid options), ENOMEM or EMFILE on failure. */
fc_respload *fc_respload_new(const fc_respload_options *options);
void fc_respload_free(fc_respload *load);
/* Find or add the node at `addr` and return its index, or -1 if the table is full. The first node initially owns all
 * slots, and must be added before fc_respload_run. */
int fc_respload_node(fc_respload *load, const struct sockaddr *addr, uint32_t addr_len);
/* Route an inclusive range of hash slots to `node`. */
void fc_respload_assign_slots(fc_respload *load, uint32_t first_slot, uint32_t last_slot, int node);
/* Generate load for up to `slice_ns`, and return whether the whole run has finished. */
bool fc_respload_run(fc_respload *load, uint64_t slice_ns);
/* Stop immediately, abandoning requests in flight. */
void fc_respload_stop(fc_respload *load);
fc_respload_status fc_respload_status_now(const fc_respload *load);

#endif

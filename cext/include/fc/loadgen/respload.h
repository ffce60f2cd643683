/* fc/loadgen/respload.h - load for servers that speak RESP: GETs and SETs of keys drawn at random, to one server or a
 * cluster.
 *
 * Each client has so many requests in flight, and sends the next one when one is answered (closed loop). In a cluster a
 * client has a connection to each node it needs. Who has which slot is told by fc_respload_place, and then by MOVED:
 * the request goes on to where it is sent, and its latency counts from the first attempt.
 *
 * Errors are counted by the first word of the answer, or by what happened to the connection, and never tried again:
 * what became of a write is not known then. The client rests for some milliseconds, so that a server that refuses
 * everything counts as refusing, not as quick.
 *
 * Invariants
 *  1. A request belongs to the measured part when it was begun in it. Errors count whenever they happen.
 *  2. After fc_respload_run answered true nothing is in flight and every connection is closed.
 * One generator belongs to one thread.
 */
#ifndef FC_LOADGEN_RESPLOAD_H
#define FC_LOADGEN_RESPLOAD_H

#include "fc/base/hist.h"

struct sockaddr;

/* Latency in nanoseconds: 16 ns steps up to 1 us, then 64 buckets an octave (1.6 %) up to 137 s. */
#define FC_RESPLOAD_LATENCY ((fc_hist_layout){.sub = 6, .min_log2 = 10, .max_log2 = 37})
#define FC_RESPLOAD_NODES_MAX 64u
#define FC_RESPLOAD_PIPELINE_MAX 4096u
#define FC_RESPLOAD_VALUE_MAX (16u << 20)
#define FC_RESPLOAD_KEYS_MAX 1000000000000u /* twelve digits: a key is "key:" and its number */
#define FC_RESPLOAD_ERRORS_MAX 32u
#define FC_RESPLOAD_WORD_MAX 32u

typedef struct fc_respload_options {
    uint32_t clients;  /* at least 1 */
    uint32_t pipeline; /* requests in flight of each client: 1..FC_RESPLOAD_PIPELINE_MAX */
    double reads;      /* share of GETs: 0..1 */
    uint64_t keys;     /* 1..FC_RESPLOAD_KEYS_MAX */
    uint32_t value_bytes;
    bool cluster;
    bool fill;         /* write each key once before the clock starts */
    fc_slice greeting; /* what each connection says first, and how many answers that has; copied */
    uint32_t greetings;
    uint64_t seed;
    uint64_t warmup_ns, duration_ns;
    uint64_t timeout_ns; /* for a connection, and for an answer */
} fc_respload_options;

typedef enum fc_respload_phase {
    FC_RESPLOAD_FILL,
    FC_RESPLOAD_WARM,
    FC_RESPLOAD_MEASURE,
    FC_RESPLOAD_DRAIN,
    FC_RESPLOAD_DONE
} fc_respload_phase;

typedef struct fc_respload_error {
    char word[FC_RESPLOAD_WORD_MAX]; /* "OOM"; in lower case: what happened to a connection */
    uint64_t count;
} fc_respload_error;

typedef struct fc_respload_status {
    fc_respload_phase phase;
    uint64_t begin_ns, end_ns; /* of the measured part; end_ns moves with the clock until it is over */
    uint64_t filled;           /* keys written before it */
    uint64_t reads, writes;    /* answered without an error */
    uint64_t missing;          /* reads of keys that are not there */
    uint64_t redirected;       /* MOVED, in the whole run */
    uint64_t connections;      /* established in the whole run */
    uint64_t failed;           /* sum of `errors` */
    fc_respload_error errors[FC_RESPLOAD_ERRORS_MAX]; /* up to the first without a word; the last one: all others */
    uint64_t *read_latency, *write_latency;           /* cells of FC_RESPLOAD_LATENCY */
} fc_respload_status;

typedef struct fc_respload fc_respload;

/* NULL with errno set: EINVAL for options out of their range, ENOMEM, EMFILE. */
fc_respload *fc_respload_new(const fc_respload_options *options);
void fc_respload_free(fc_respload *load);
/* The number of the node at this address, which is a new one or not; -1: there are FC_RESPLOAD_NODES_MAX. The first one
 * has all slots until it is said otherwise. REQUIRES: one node before the first run. */
int fc_respload_node(fc_respload *load, const struct sockaddr *addr, uint32_t addr_len);
void fc_respload_place(fc_respload *load, uint32_t first_slot, uint32_t last_slot, int node);
/* Run until the load is done or `slice_ns` has passed; true when it is done. */
bool fc_respload_run(fc_respload *load, uint64_t slice_ns);
/* End now, whatever is in flight. */
void fc_respload_stop(fc_respload *load);
fc_respload_status fc_respload_status_now(const fc_respload *load);

#endif

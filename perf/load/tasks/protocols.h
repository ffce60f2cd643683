/* Request encoders and reply parsers for the brokers that load_client.c supports.
 *
 * Each job carries its due time in its arguments, so that the receiver can compute its lateness. */
#pragma once

#include "fc/base/base.h"

#define JOB_BYTES_MAX 256 /* Maximum encoded size of a job. */

enum reply_kind { REPLY_OK, REPLY_JOBS, REPLY_NOTHING, REPLY_ERROR };

typedef struct reply {
    size_t bytes; /* Length of the reply; 0 if it is incomplete. */
    enum reply_kind kind;
    fc_slice text; /* The jobs or the error message. */
} reply;

typedef struct protocol {
    const char *name;
    bool batches; /* Supports several jobs per request. Otherwise `n` is always 1. */
    /* Performs the handshake on a blocking socket. Returns 0, or -1 on failure. */
    int (*handshake)(int fd, uint64_t id);
    /* These three encode a request into `out` and return its length. With delay_ms 0, a job is due immediately. */
    size_t (*push)(char *out, uint64_t id, unsigned n, uint64_t due_us, unsigned delay_ms);
    size_t (*take)(char *out, unsigned n);
    size_t (*finish)(char *out, fc_slice jobs, unsigned *n); /* *n: jobs requested (in), jobs received (out). */
    reply (*read)(fc_slice in);                              /* `in` must be followed by a NUL. */
} protocol;

extern const protocol FAKTORY, BEANSTALKD;

/* Returns the due time of the first job, in Unix microseconds. */
uint64_t due_of(fc_slice jobs);

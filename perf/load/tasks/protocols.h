/* tasks_dialects.h - requests and answers of the brokers that perf/load/tasks/load_client.c loads.
 *
 * A job carries the moment it is due in its arguments, so that whoever gets it knows how late it is. */
#ifndef FC_PERF_LOAD_TASKS_PROTOCOLS_H
#define FC_PERF_LOAD_TASKS_PROTOCOLS_H

#include "fc/base/base.h"

#define JOB_BYTES_MAX 256 /* as a request has it */

enum reply_kind { REPLY_OK, REPLY_JOBS, REPLY_NOTHING, REPLY_ERROR };

typedef struct reply {
    size_t bytes; /* 0: there is more to come */
    enum reply_kind kind;
    fc_slice text; /* of jobs and errors */
} reply;

typedef struct dialect {
    const char *name;
    bool batches; /* many jobs a request; without, n is always 1 */
    /* Says hello on a blocking socket; -1: it was refused. */
    int (*greet)(int fd, uint64_t id);
    /* These write a request and return its length. delay_ms 0: the job is due at once. */
    size_t (*push)(char *out, uint64_t id, unsigned n, uint64_t due_us, unsigned delay_ms);
    size_t (*take)(char *out, unsigned n);
    size_t (*finish)(char *out, fc_slice jobs, unsigned *n); /* in: as take was asked for; out: as many as there are */
    reply (*read)(fc_slice in);                              /* behind whose last byte is a NUL */
} dialect;

extern const dialect FAKTORY, BEANSTALKD;

/* When the first of these jobs was due, in microseconds since 1970. */
uint64_t due_of(fc_slice jobs);

#endif

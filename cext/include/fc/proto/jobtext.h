/* fc/proto/jobtext.h - the text of a plain job, as Faktory's clients push it, and what a broker keeps of it.
 *
 * Nearly all jobs ask for nothing but to be run: a jid, a jobtype, args, perhaps a queue. They are read here, without
 * an object of Python's. One that asks for more (a time, uniqueness, a limit, a chain ...), has anything unusual about
 * it, or is wrong is refused here: fastcore_services/tasks/core/job.py reads it, and says what is wrong. Both make the
 * same of a plain job (tests/tasks/unit/test_intake.py).
 *
 * Thread safety: pure functions.
 */
#ifndef FC_PROTO_JOBTEXT_H
#define FC_PROTO_JOBTEXT_H

#include "fc/base/base.h"

#define FC_JOBTEXT_NAME_MAX 255u

typedef struct fc_jobtext {
    fc_slice jid, jobtype, queue; /* printable ASCII without escapes; queue "default" when it has none */
    fc_slice before, behind;      /* its members before and behind `custom` */
    fc_slice custom;              /* the members of `custom` */
    uint8_t priority;
    int32_t retry;
    uint32_t reserve_seconds;
} fc_jobtext;

/* A JSON object that begins at p, in a text of UTF-8: returns behind it, or NULL for a job that asks for more, or is
 * wrong. Slices point into the text. */
const char *fc_jobtext_read(const char *p, const char *end, fc_jobtext *job);

/* What the store keeps of it: a msgpack array, the first members of fastcore_services.tasks.core.job.Job. now: in
 * milliseconds since 1970, when it came and may run. Room for fc_jobtext_packed_max is the caller's; returns the bytes
 * written. */
size_t fc_jobtext_packed_max(const fc_jobtext *job);
size_t fc_jobtext_pack(const fc_jobtext *job, uint64_t now, char *out);

#endif

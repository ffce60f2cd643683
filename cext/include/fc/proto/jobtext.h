/* A fast path that converts a simple Faktory job from JSON to the broker's storage format, without Python objects.
 *
 * Most jobs have only a jid, a jobtype, args and a queue. Invalid jobs and those that use other features (scheduling,
 * uniqueness, limits, chains) are left to fastcore_services/tasks/core/job.py, which also reports errors. Both paths
 * must produce the same result for a simple job. All functions are thread-safe. */
#pragma once

#include "fc/base/base.h"

#define FC_JOBTEXT_NAME_MAX 255u

typedef struct fc_jobtext {
    fc_slice jid, jobtype, queue; /* Printable ASCII without escapes. The queue defaults to "default". */
    fc_slice before, after;       /* Raw JSON text of the job's members that precede and follow its "custom" member. */
    fc_slice custom;              /* Raw JSON text of the members of the job's "custom" object. */
    bool is_linked;               /* Whether the job has an enqueue token or asks for notices. */
    uint8_t priority;
    int32_t retry;
    uint32_t reserve_seconds;
} fc_jobtext;

/* The names in a job's "custom" object that the broker interprets. The broker declares them, so that this parser cannot
 * overlook a new option. */
typedef struct fc_jobtext_options {
    const fc_slice *names;
    size_t count;
} fc_jobtext_options;

/* Parses the Faktory job in the JSON object at `p`, which must be valid UTF-8. Returns the object's end, or NULL if the
 * job is invalid or needs the full Python parser, as it does with any of `options` but "priority", "notify" and those
 * of an enqueue token. The slices in `job` point into the input. */
const char *fc_jobtext_read(const char *p, const char *end, fc_jobtext_options options, fc_jobtext *job);

/* Returns the buffer size that fc_jobtext_pack needs. */
size_t fc_jobtext_packed_max(const fc_jobtext *job);
/* Encodes the job into `out` in the broker's storage format, and returns the length. The format is a msgpack array in
 * the field order of fastcore_services.tasks.core.job.Job, without the trailing fields that simple jobs do not use.
 * `now` is the enqueue time in Unix milliseconds. */
size_t fc_jobtext_pack(const fc_jobtext *job, uint64_t now, char *out);

#include "fc/proto/jobtext.h"

#include <string.h>

#include "fc/base/bytes.h"
#include "fc/proto/json.h"

/* Defaults and limits for a job's priority, retry count and reservation time. They must match the values in
 * fastcore_services/tasks/core/job.py. */
#define PRIORITY 128
#define RETRIES 25
#define RETRIES_MAX 1000000
#define RESERVE_SECONDS 1800u
#define RESERVE_MIN 60u
#define RESERVE_MAX (366u * 86400u)
/* The limits of an enqueue token, as in fastcore_client/_shared/job_options.py. */
#define TOKEN_MAX 64u
#define TOKEN_SECONDS_MAX (366 * 86400)

typedef enum {
    JID,
    JOBTYPE,
    ARGS,
    QUEUE,
    RETRY,
    RESERVE_FOR,
    CUSTOM,
    FAKTORY_PRIORITY,
    SLOW_PATH,
    USER_DEFINED
} member;

static bool equals(fc_slice name, const char *word)
{
    return name.n == strlen(word) && memcmp(name.p, word, name.n) == 0;
}

static member member_of(fc_slice name)
{
    if (equals(name, "jid"))
        return JID;
    if (equals(name, "args"))
        return ARGS;
    if (equals(name, "jobtype"))
        return JOBTYPE;
    if (equals(name, "queue"))
        return QUEUE;
    if (equals(name, "custom"))
        return CUSTOM;
    if (equals(name, "retry"))
        return RETRY;
    if (equals(name, "reserve_for"))
        return RESERVE_FOR;
    if (equals(name, "priority"))
        return FAKTORY_PRIORITY;
    /* This fast parser does not handle timestamps, `failure` or `state`, so such jobs go to the full JSON parser. The
     * same applies to a field name with an escape sequence, which could spell one of those names. */
    if (equals(name, "at") || equals(name, "created_at") || equals(name, "enqueued_at") || equals(name, "failure") ||
        equals(name, "state") || memchr(name.p, '\\', name.n) != NULL)
        return SLOW_PATH;
    return USER_DEFINED;
}

/* Parses an optionally negative integer of at most 9 digits. */
static bool read_number(fc_slice text, int32_t *number)
{
    size_t sign = text.p[0] == '-';
    if (text.n - sign > 9)
        return false;
    int32_t value = 0;
    for (size_t i = sign; i < text.n; i++) {
        if (text.p[i] < '0' || text.p[i] > '9')
            return false;
        value = value * 10 + (text.p[i] - '0');
    }
    *number = sign ? -value : value;
    return true;
}

/* Trims whitespace and commas from both ends of a sequence of JSON object members. */
static fc_slice trimmed(const char *p, const char *end)
{
    p = fc_json_skip_space(p, end);
    if (p < end && *p == ',')
        p = fc_json_skip_space(p + 1, end);
    while (end > p && (fc_json_skip_space(end - 1, end) == end || end[-1] == ','))
        end--;
    return (fc_slice){p, (size_t)(end - p)};
}

static bool is_option(fc_slice name, fc_jobtext_options options)
{
    for (size_t i = 0; i < options.count; i++)
        if (name.n == options.names[i].n && memcmp(name.p, options.names[i].p, name.n) == 0)
            return true;
    return false;
}

/* Parses a JSON string of 1 to 255 printable ASCII bytes without escapes. */
static bool read_name(fc_slice text, fc_slice *name)
{
    if (text.n < 3 || text.n > FC_JOBTEXT_NAME_MAX + 2 || text.p[0] != '"')
        return false;
    *name = (fc_slice){text.p + 1, text.n - 2};
    for (size_t i = 0; i < name->n; i++)
        if (name->p[i] < 0x20 || name->p[i] > 0x7e || name->p[i] == '\\')
            return false;
    return true;
}

static bool is_enqueue_token(fc_slice text)
{
    fc_slice token;
    return read_name(text, &token) && token.n <= TOKEN_MAX && memchr(token.p, ' ', token.n) == NULL;
}

/* Reads one of the broker's options. Returns false if it is invalid, or needs more at a push than a look at its id. */
static bool read_option(fc_slice name, fc_slice value, fc_jobtext *job)
{
    int32_t seconds;
    if (equals(name, "enqueue_token_ttl"))
        return read_number(value, &seconds) && seconds >= 1 && seconds <= TOKEN_SECONDS_MAX;
    job->is_linked = true;
    if (equals(name, "enqueue_token"))
        return is_enqueue_token(value);
    return equals(name, "notify") && equals(value, "true");
}

/* Reads the options in a job's `custom` JSON object. Returns false if the job needs the full parser, for example
 * because it has the option `unique_for`. */
static bool read_custom(fc_slice text, fc_jobtext_options options, fc_jobtext *job)
{
    if (text.p[0] != '{')
        return false;
    const char *p = text.p + 1, *end = text.p + text.n;
    bool seen = false;
    for (bool first = true;; first = false) {
        fc_slice name, value;
        p = fc_json_member(p, end, first, &name, &value);
        if (value.p == NULL)
            break;
        if (memchr(name.p, '\\', name.n) != NULL)
            return false;
        if (equals(name, "priority")) {
            int32_t number;
            if (seen || value.p[0] == '-' || !read_number(value, &number) || number > 255)
                return false;
            seen = true;
            job->priority = (uint8_t)number;
        } else if (is_option(name, options) && !read_option(name, value, job)) {
            return false;
        }
    }
    job->custom = trimmed(text.p + 1, end - 1);
    return true;
}

/* The broker gives some of these job types a meaning, such as a workflow, and refuses others. */
static bool is_reserved_type(fc_slice jobtype)
{
    static const char prefix[] = "fastcore.";
    return jobtype.n >= strlen(prefix) && memcmp(jobtype.p, prefix, strlen(prefix)) == 0;
}

static bool read_member(member which, fc_slice value, fc_jobtext_options options, fc_jobtext *job)
{
    int32_t number;
    switch (which) {
    case JID:
        return read_name(value, &job->jid);
    case JOBTYPE:
        return read_name(value, &job->jobtype) && !is_reserved_type(job->jobtype);
    case QUEUE:
        return read_name(value, &job->queue);
    case ARGS:
        return value.p[0] == '[';
    case RETRY:
        return read_number(value, &job->retry) && job->retry >= -1 && job->retry <= RETRIES_MAX;
    case RESERVE_FOR:
        if (!read_number(value, &number) || number < 0)
            return false;
        if (number > 0)
            job->reserve_seconds = (uint32_t)number < RESERVE_MIN   ? RESERVE_MIN
                                   : (uint32_t)number > RESERVE_MAX ? RESERVE_MAX
                                                                    : (uint32_t)number;
        return true;
    case CUSTOM:
        return read_custom(value, options, job);
    case FAKTORY_PRIORITY: /* Some Faktory clients send the default with every job. */
        return equals(value, "5");
    case USER_DEFINED:
        return true;
    default:
        return false;
    }
}

const char *fc_jobtext_read(const char *p, const char *end, fc_jobtext_options options, fc_jobtext *job)
{
    *job = (fc_jobtext){
        .queue = {"default", 7}, .priority = PRIORITY, .retry = RETRIES, .reserve_seconds = RESERVE_SECONDS};
    if (p == end || *p != '{')
        return NULL;
    const char *begin = ++p, *custom = NULL, *after = NULL;
    unsigned seen = 0;
    for (bool first = true;; first = false) {
        fc_slice name, value;
        const char *before = p;
        p = fc_json_member(p, end, first, &name, &value);
        if (p == NULL)
            return NULL;
        if (value.p == NULL)
            break;
        member which = member_of(name);
        /* Leave the job to the full JSON parser if this field is unsupported here or is a repeated standard field. JSON
         * parsers differ in which duplicate they keep. */
        if (!read_member(which, value, options, job) || (which != USER_DEFINED && seen >> which & 1))
            return NULL;
        seen |= 1u << which;
        if (which == CUSTOM) {
            custom = before;
            after = p;
        }
    }
    const unsigned needed = 1u << JID | 1u << JOBTYPE | 1u << ARGS;
    if ((seen & needed) != needed)
        return NULL;
    job->before = trimmed(begin, custom == NULL ? p - 1 : custom);
    job->after = custom == NULL ? (fc_slice){p, 0} : trimmed(after, p - 1);
    return p;
}

/* --- msgpack ------------------------------------------------------------------------------------------------------ */

/* A job is encoded as a msgpack array of the first 11 fields of the Python class Job, and of the 12th if it is linked.
 * Its other fields get their default values when it is decoded. */
#define MEMBERS 11
#define MSGPACK_TRUE 0xc3

static char *put_big(char *out, uint8_t head, uint64_t value, size_t bytes)
{
    *out++ = (char)head;
    uint64_t word = fc_be64(value);
    memcpy(out, (const char *)&word + 8 - bytes, bytes);
    return out + bytes;
}

static char *put_number(char *out, int64_t value)
{
    if (value < 128) /* msgpack encodes -32 to 127 in a single byte. Callers never pass a value below -1. */
        *out++ = (char)value;
    else if (value < 256)
        return put_big(out, 0xcc, (uint64_t)value, 1);
    else if (value < 65536)
        return put_big(out, 0xcd, (uint64_t)value, 2);
    else if (value <= UINT32_MAX)
        return put_big(out, 0xce, (uint64_t)value, 4);
    else
        return put_big(out, 0xcf, (uint64_t)value, 8);
    return out;
}

static char *put_bytes(char *out, const char *p, size_t n)
{
    if (n > 0)
        memcpy(out, p, n);
    return out + n;
}

static char *put_text(char *out, fc_slice text)
{
    out = text.n < 32 ? (*out = (char)(0xa0 | text.n), out + 1) : put_big(out, 0xd9, text.n, 1);
    return put_bytes(out, text.p, text.n);
}

static char *put_binary_head(char *out, size_t n)
{
    return n < 256 ? put_big(out, 0xc4, n, 1) : n < 65536 ? put_big(out, 0xc5, n, 2) : put_big(out, 0xc6, n, 4);
}

size_t fc_jobtext_packed_max(const fc_jobtext *job)
{
    return 128 + job->jid.n + job->jobtype.n + job->queue.n + job->before.n + job->after.n + job->custom.n;
}

size_t fc_jobtext_pack(const fc_jobtext *job, uint64_t now, char *out)
{
    char *p = out;
    bool joined = job->before.n > 0 && job->after.n > 0;
    *p++ = (char)(0x90 | (MEMBERS + job->is_linked));
    p = put_text(p, job->jid);
    p = put_text(p, job->jobtype);
    p = put_text(p, job->queue);
    p = put_number(p, job->priority);
    p = put_number(p, (int64_t)now);
    p = put_number(p, job->retry);
    p = put_number(p, job->reserve_seconds);
    p = put_number(p, (int64_t)now);
    p = put_number(p, (int64_t)now);
    p = put_binary_head(p, job->before.n + joined + job->after.n);
    p = put_bytes(p, job->before.p, job->before.n);
    if (joined)
        *p++ = ',';
    p = put_bytes(p, job->after.p, job->after.n);
    p = put_binary_head(p, job->custom.n);
    p = put_bytes(p, job->custom.p, job->custom.n);
    if (job->is_linked)
        *p++ = (char)MSGPACK_TRUE;
    return (size_t)(p - out);
}

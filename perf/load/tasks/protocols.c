/* The Faktory protocol with fastcore's extensions (src/apps/fastcore_services/tasks/PROTOCOL.md), and the beanstalkd
 * protocol. */
#include "protocols.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>

#define WAIT_SECONDS "2" /* Fetch timeout on an empty queue, the same as Faktory's FETCH. */
#define JID "\"jid\":\""
#define JID_BYTES 24
#define TOKEN "\"fencing_token\":"
#define ARGS "\"args\":["

/* Returns the position just after the next occurrence of `text` at or after `from`, or NULL. */
static const char *find_after(fc_slice in, const char *from, const char *text)
{
    const char *found = memmem(from, (size_t)(in.p + in.n - from), text, strlen(text));
    return found ? found + strlen(text) : NULL;
}

uint64_t due_of(fc_slice jobs)
{
    const char *args = find_after(jobs, jobs.p, ARGS);
    return args ? strtoull(args, NULL, 10) : 0;
}

static size_t write_job(char *out, uint64_t id, uint64_t due_us, unsigned delay_ms)
{
    int n = sprintf(out, "{" JID "%0*" PRIx64 "\",\"jobtype\":\"noop\"," ARGS "%" PRIu64 "]", JID_BYTES, id, due_us);
    if (delay_ms) {
        time_t second = (time_t)(due_us / 1000000);
        struct tm t;
        n += (int)strftime(out + n, 32, ",\"at\":\"%FT%T", gmtime_r(&second, &t));
        n += sprintf(out + n, ".%03uZ\"", (unsigned)(due_us / 1000 % 1000));
    }
    out[n] = '}';
    return (size_t)n + 1;
}

/* Returns the position just after the first LF, or NULL if the line is incomplete. */
static const char *line_end(fc_slice in)
{
    const char *lf = memchr(in.p, '\n', in.n);
    return lf ? lf + 1 : NULL;
}

/* Parses a reply whose first line is followed by `n` bytes and CRLF. */
static reply with_body(fc_slice in, const char *body, size_t n)
{
    size_t bytes = (size_t)(body - in.p) + n + 2;
    return (reply){in.n < bytes ? 0 : bytes, REPLY_JOBS, {body, n}};
}

/* --- Faktory --- */

static reply faktory_read(fc_slice in)
{
    const char *end = line_end(in);
    if (!end)
        return (reply){0};
    size_t line = (size_t)(end - in.p);
    if (in.p[0] == '+')
        return (reply){line, REPLY_OK, {0}};
    if (in.p[0] != '$')
        return (reply){line, REPLY_ERROR, {in.p, line - 2}};
    long n = strtol(in.p + 1, NULL, 10);
    if (n < 0)
        return (reply){line, REPLY_NOTHING, {0}};
    reply r = with_body(in, end, (size_t)n);
    if (r.bytes && n == 2) /* "{}" means that all jobs were accepted, and "[]" that there is no job. */
        r.kind = r.text.p[0] == '{' ? REPLY_OK : REPLY_NOTHING;
    return r;
}

static int faktory_handshake(int fd, uint64_t id)
{
    char text[256];
    if (recv(fd, text, sizeof text, 0) < 3 || memcmp(text, "+HI", 3) != 0)
        return -1;
    int n = sprintf(text, "HELLO {\"v\":2,\"wid\":\"load-%" PRIx64 "\",\"fastcore\":1}\r\n", id);
    if (send(fd, text, (size_t)n, 0) != n)
        return -1;
    return recv(fd, text, sizeof text, 0) >= 3 && memcmp(text, "+OK", 3) == 0 ? 0 : -1;
}

static size_t faktory_push(char *out, uint64_t id, unsigned n, uint64_t due_us, unsigned delay_ms)
{
    char *p = out + sprintf(out, n == 1 ? "PUSH " : "PUSHB [");
    for (unsigned i = 0; i < n; i++) {
        p += write_job(p, id + i, due_us, delay_ms);
        *p++ = ',';
    }
    p -= 1;
    return (size_t)(p - out) + (size_t)sprintf(p, n == 1 ? "\r\n" : "]\r\n");
}

static size_t faktory_take(char *out, unsigned n)
{
    return (size_t)(n == 1
                        ? sprintf(out, "FETCH default\r\n")
                        : sprintf(out, "FETCHB {\"n\":%u,\"queues\":[\"default\"],\"wait\":" WAIT_SECONDS "}\r\n", n));
}

/* Each job has one jid and one token in either order, so the k-th jid belongs to the k-th token. */
static size_t faktory_finish(char *out, fc_slice jobs, unsigned *n)
{
    const char *jid = jobs.p, *token = jobs.p;
    if (*n == 1) {
        jid = find_after(jobs, jid, JID);
        return jid ? (size_t)sprintf(out, "ACK {" JID "%.*s\"}\r\n", JID_BYTES, jid) : 0;
    }
    char *p = out + sprintf(out, "REPORT {\"done\":[");
    for (*n = 0; (jid = find_after(jobs, jid, JID)) && (token = find_after(jobs, token, TOKEN)); ++*n)
        p += sprintf(p, "{" JID "%.*s\",\"token\":%" PRIu64 "},", JID_BYTES, jid, (uint64_t)strtoull(token, NULL, 10));
    return *n ? (size_t)(p - 1 - out) + (size_t)sprintf(p - 1, "]}\r\n") : 0;
}

const protocol FAKTORY = {"faktory", true, faktory_handshake, faktory_push, faktory_take, faktory_finish, faktory_read};

/* --- beanstalkd: one job per command, delays in whole seconds --- */

static reply beanstalkd_read(fc_slice in)
{
    const char *end = line_end(in);
    if (!end)
        return (reply){0};
    size_t line = (size_t)(end - in.p), n;
    if (sscanf(in.p, "RESERVED %*u %zu", &n) == 1) {
        reply r = with_body(in, end, n);
        r.text = (fc_slice){in.p, r.bytes}; /* Include the first line, which has the job ID. */
        return r;
    }
    if (strncmp(in.p, "INSERTED", 8) == 0 || strncmp(in.p, "DELETED", 7) == 0)
        return (reply){line, REPLY_OK, {0}};
    return (reply){line, strncmp(in.p, "TIMED_OUT", 9) == 0 ? REPLY_NOTHING : REPLY_ERROR, {in.p, line - 2}};
}

static int beanstalkd_handshake(int fd, uint64_t id)
{
    (void)fd, (void)id;
    return 0;
}

static size_t beanstalkd_push(char *out, uint64_t id, unsigned n, uint64_t due_us, unsigned delay_ms)
{
    char job[JOB_BYTES_MAX];
    size_t bytes = write_job(job, id, due_us, delay_ms);
    (void)n;
    return (size_t)sprintf(out, "put 128 %u 1800 %zu\r\n%.*s\r\n", delay_ms / 1000, bytes, (int)bytes, job);
}

static size_t beanstalkd_take(char *out, unsigned n)
{
    (void)n;
    return (size_t)sprintf(out, "reserve-with-timeout " WAIT_SECONDS "\r\n");
}

static size_t beanstalkd_finish(char *out, fc_slice jobs, unsigned *n)
{
    *n = 1;
    return (size_t)sprintf(out, "delete %" PRIu64 "\r\n", (uint64_t)strtoull(jobs.p + strlen("RESERVED "), NULL, 10));
}

const protocol BEANSTALKD = {
    "beanstalkd", false, beanstalkd_handshake, beanstalkd_push, beanstalkd_take, beanstalkd_finish, beanstalkd_read,
};

/* tasks_load.c - loads a broker of jobs over its socket and prints one line of JSON; perf/load/tasks/load_client.py
 * runs it.
 *
 * usage: tasks_load PORT faktory|beanstalkd push|take|deliver [-c CONNECTIONS] [-n JOBS_A_REQUEST] [-s SECONDS]
 *                   [-j JOBS] [-r JOBS_A_SECOND] [-d DELAY_MS]
 *
 *   push     all connections send jobs, due after -d, until -s seconds are over or there are -j
 *   take     all connections take jobs and report them as done, until -s seconds are over, -j are done or none is left
 *   deliver  for -s seconds one connection sends -r jobs a second, due after -d; -c others wait for them and get them
 * all
 *
 * Each connection has one request in flight. Latency, in microseconds: push: of a request; take: from asking for jobs
 * until they are reported; deliver: from a job's being due (without -d: from before it is sent) until a worker has it.
 */
#include <errno.h>
#include <inttypes.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "fc/base/hist.h"
#include "protocols.h"

#define CONNECTIONS_MAX 10000
#define JOBS_A_REQUEST_MAX 5000 /* of JOB_BYTES_MAX: more than a broker takes in a line */
#define READ_BYTES 65536
#define EVENTS 256
#define LATEST_US 10000000 /* a job that has not come by then never will */
#define LATENCY ((fc_hist_layout){.sub = 6, .min_log2 = 0, .max_log2 = 36}) /* 1.6 % too high at most; 19 hours */

enum work { PUSH, TAKE, DELIVER };
enum state { RESTING, PUSHING, TAKING, FINISHING };

typedef struct connection {
    int fd;
    enum state state;
    bool produces;
    unsigned jobs; /* of the request in flight */
    uint64_t began;
    char *in;
    size_t filled, room;
} connection;

typedef struct load {
    const dialect *to;
    enum work work;
    unsigned connections, per_request, delay_ms;
    uint64_t jobs_max, rate, next_id;
    double seconds;
    /* so far */
    uint64_t sent, done, requests, failed, last_done;
    unsigned busy; /* connections that wait for an answer */
    bool dry;
    char error[200];
    uint64_t *latency;
    char *out;
} load;

static uint64_t now_us(void) /* the clock by which jobs are due */
{
    struct timespec t;
    clock_gettime(CLOCK_REALTIME, &t);
    return (uint64_t)t.tv_sec * 1000000 + (uint64_t)t.tv_nsec / 1000;
}

_Noreturn static void die(const char *why)
{
    fprintf(stderr, "tasks_load: %s%s%s\n", why, errno ? ": " : "", errno ? strerror(errno) : "");
    exit(1);
}

static void ask(load *l, connection *c, enum state state, size_t bytes)
{
    /* Blocking: a request fits the socket's buffer, or the broker is reading it. */
    for (size_t sent = 0; sent < bytes;) {
        ssize_t n = send(c->fd, l->out + sent, bytes - sent, MSG_NOSIGNAL);
        if (n < 0)
            die("the broker has closed a connection");
        sent += (size_t)n;
    }
    l->busy += c->state == RESTING;
    c->state = state;
}

static void fail(load *l, fc_slice text)
{
    if (!l->failed++)
        snprintf(l->error, sizeof l->error, "%.*s", (int)text.n, text.p);
}

static void push(load *l, connection *c)
{
    c->began = now_us();
    c->jobs = l->per_request;
    /* `at` is in milliseconds. */
    uint64_t due = l->delay_ms ? (c->began / 1000 + l->delay_ms) * 1000 : c->began;
    ask(l, c, PUSHING, l->to->push(l->out, l->next_id, c->jobs, due, l->delay_ms));
    l->next_id += c->jobs;
    l->sent += c->jobs;
}

static void take(load *l, connection *c)
{
    c->began = now_us();
    ask(l, c, TAKING, l->to->take(l->out, l->per_request));
}

static void rest(load *l, connection *c)
{
    l->busy -= c->state != RESTING;
    c->state = RESTING;
}

static void next(load *l, connection *c)
{
    if (!c->produces)
        take(l, c);
    else if (l->work == PUSH && l->sent < l->jobs_max)
        push(l, c);
    else
        rest(l, c);
}

static void got_jobs(load *l, connection *c, fc_slice jobs, uint64_t now)
{
    if (l->work == DELIVER) {
        uint64_t due = due_of(jobs);
        if (now < due)
            fail(l, (fc_slice){"a job came before its time", 26});
        fc_hist_record(LATENCY, l->latency, now < due ? 0 : now - due);
    }
    c->jobs = l->per_request;
    size_t bytes = l->to->finish(l->out, jobs, &c->jobs);
    if (!bytes)
        die("the answer has no job as we know them");
    ask(l, c, FINISHING, bytes);
}

static void answered(load *l, connection *c, reply r)
{
    uint64_t now = now_us();
    if (r.kind == REPLY_JOBS && c->state == TAKING) {
        got_jobs(l, c, r.text, now);
        return;
    }
    if (r.kind == REPLY_OK && c->state != TAKING) {
        if (l->work != DELIVER)
            fc_hist_record(LATENCY, l->latency, now - c->began);
        if (l->work != DELIVER || c->state == FINISHING) {
            l->requests++;
            l->done += c->jobs;
            l->last_done = now;
        }
    } else if (r.kind == REPLY_NOTHING && c->state == TAKING)
        l->dry = l->work == TAKE;
    else
        fail(l, r.text);
    next(l, c);
}

static void readable(load *l, connection *c)
{
    if (c->room - c->filled < READ_BYTES) {
        c->room = 2 * c->room + 2 * READ_BYTES;
        if (!(c->in = realloc(c->in, c->room)))
            die("no memory");
    }
    ssize_t n = recv(c->fd, c->in + c->filled, c->room - c->filled - 1, MSG_DONTWAIT);
    if (n < 0 && errno == EAGAIN)
        return;
    if (n <= 0)
        die("the broker has closed a connection");
    c->filled += (size_t)n;
    c->in[c->filled] = '\0';
    reply r = l->to->read((fc_slice){c->in, c->filled});
    if (!r.bytes)
        return;
    c->filled = 0; /* one request, one answer: nothing is behind it */
    answered(l, c, r);
}

static connection *connect_all(load *l, int port, int epoll)
{
    struct sockaddr_in to = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
    unsigned all = l->connections + (l->work == DELIVER);
    connection *made = calloc(all, sizeof *made);
    int on = 1;
    to.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    for (unsigned i = 0; made && i < all; i++) {
        connection *c = &made[i];
        c->produces = l->work == PUSH || (l->work == DELIVER && i == 0);
        c->fd = socket(AF_INET, SOCK_STREAM, 0);
        if (c->fd < 0 || connect(c->fd, (struct sockaddr *)&to, sizeof to) != 0)
            die("cannot connect");
        setsockopt(c->fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
        if (l->to->greet(c->fd, l->next_id + i) != 0)
            die("the broker does not greet as it should");
        if (epoll_ctl(epoll, EPOLL_CTL_ADD, c->fd, &(struct epoll_event){.events = EPOLLIN, .data.ptr = c}) != 0)
            die("epoll_ctl");
    }
    return made;
}

/* Sends the next job when its time has come; returns when to ask again. */
static uint64_t deliver(load *l, connection *c, uint64_t begin, uint64_t now)
{
    if (c->state != RESTING || l->sent == l->jobs_max)
        return UINT64_MAX; /* not before an answer */
    uint64_t time = begin + l->sent * 1000000 / l->rate;
    if (now < time)
        return time;
    push(l, c);
    return UINT64_MAX;
}

/* Seconds from the first request until the last answer that counts. */
static double run(load *l, int port)
{
    struct epoll_event events[EVENTS];
    int epoll = epoll_create1(0);
    connection *all = connect_all(l, port, epoll);
    if (!all)
        die("no memory");
    uint64_t begin = now_us(), end = begin + (uint64_t)(l->seconds * 1e6), now = begin;
    if (l->work == DELIVER) {
        l->jobs_max = (uint64_t)(l->seconds * (double)l->rate);
        end += l->delay_ms * 1000 + LATEST_US;
    }
    for (unsigned i = 0; i < l->connections + (l->work == DELIVER); i++)
        next(l, &all[i]);
    while (now < end && !l->dry && l->done < l->jobs_max && l->busy) {
        uint64_t until = l->work == DELIVER ? deliver(l, &all[0], begin, now) : end;
        int n = epoll_wait(epoll, events, EVENTS, (int)(((until < end ? until : end) - now + 999) / 1000));
        for (int i = 0; i < n; i++)
            readable(l, events[i].data.ptr);
        now = now_us();
    }
    if (l->work == DELIVER && l->done < l->jobs_max)
        fail(l, (fc_slice){"jobs have not come", 18});
    return l->last_done ? (double)(l->last_done - begin) / 1e6 : 0;
}

static double processor_seconds(void)
{
    struct rusage used;
    getrusage(RUSAGE_SELF, &used);
    return (double)(used.ru_utime.tv_sec + used.ru_stime.tv_sec) +
           (double)(used.ru_utime.tv_usec + used.ru_stime.tv_usec) / 1e6;
}

static void print(const load *l, double seconds)
{
    static const struct {
        const char *name;
        double q;
    } QUANTILES[] = {
        {"p50", 0.5}, {"p90", 0.9}, {"p99", 0.99}, {"p99.9", 0.999}, {"max", 1},
    };
    printf("{\"jobs\":%" PRIu64 ",\"requests\":%" PRIu64 ",\"seconds\":%.6f,\"failed\":%" PRIu64, l->done, l->requests,
           seconds, l->failed);
    printf(",\"generator_cpu\":%.3f,\"latency_us\":{", processor_seconds());
    for (size_t i = 0; i < FC_ARRAY_LEN(QUANTILES); i++)
        printf("%s\"%s\":%" PRIu64, i ? "," : "", QUANTILES[i].name,
               fc_hist_quantile(LATENCY, l->latency, QUANTILES[i].q));
    printf("}}\n");
    if (l->failed)
        fprintf(stderr, "tasks_load: %" PRIu64 " requests failed; the first: %s\n", l->failed, l->error);
}

static bool parse(load *l, int argc, char **argv)
{
    for (int option; (option = getopt(argc, argv, "c:n:s:j:r:d:")) != -1;)
        switch (option) {
        case 'c':
            l->connections = (unsigned)atoi(optarg);
            break;
        case 'n':
            l->per_request = (unsigned)atoi(optarg);
            break;
        case 's':
            l->seconds = atof(optarg);
            break;
        case 'j':
            l->jobs_max = strtoull(optarg, NULL, 10);
            break;
        case 'r':
            l->rate = strtoull(optarg, NULL, 10);
            break;
        case 'd':
            l->delay_ms = (unsigned)atoi(optarg);
            break;
        default:
            return false;
        }
    if (argc - optind != 3)
        return false;
    const char *dialect = argv[optind + 1], *work = argv[optind + 2];
    l->to = !strcmp(dialect, FAKTORY.name) ? &FAKTORY : !strcmp(dialect, BEANSTALKD.name) ? &BEANSTALKD : NULL;
    l->work = !strcmp(work, "push") ? PUSH : !strcmp(work, "take") ? TAKE : DELIVER;
    return l->to && (l->work != DELIVER || !strcmp(work, "deliver")) && l->connections >= 1 &&
           l->connections <= CONNECTIONS_MAX && l->per_request >= 1 && l->per_request <= JOBS_A_REQUEST_MAX &&
           (l->per_request == 1 || (l->to->batches && l->work != DELIVER)) && l->seconds > 0 && l->rate >= 1;
}

int main(int argc, char **argv)
{
    load l = {.connections = 1, .per_request = 1, .seconds = 1, .jobs_max = UINT64_MAX, .rate = 100};
    if (!parse(&l, argc, argv)) {
        fprintf(stderr, "tasks_load: wrong usage: see the top of perf/load/tasks/load_client.c\n");
        return 2;
    }
    l.next_id = now_us() << 12; /* more than are sent meanwhile: no run uses a number of another */
    l.latency = calloc(fc_hist_cells(LATENCY), sizeof *l.latency);
    l.out = malloc((size_t)JOB_BYTES_MAX * (l.per_request + 1));
    if (!l.latency || !l.out)
        die("no memory");
    print(&l, run(&l, atoi(argv[optind])));
    return l.failed != 0;
}

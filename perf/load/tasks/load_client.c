/* Load generator for job brokers. It prints one line of JSON for load_client.py.
 *
 * usage: load_client PORT faktory|beanstalkd push|take|deliver [-c CONNECTIONS] [-n JOBS_PER_REQUEST] [-s SECONDS]
 *                    [-j JOBS] [-r JOBS_PER_SECOND] [-d DELAY_MS]
 *
 *   push     Push jobs with delay -d on all connections, for -s seconds or up to -j jobs.
 *   take     Fetch and acknowledge jobs for -s seconds, up to -j jobs, or until the queue is empty.
 *   deliver  Push -r jobs per second with delay -d for -s seconds, while -c other connections fetch them.
 *
 * Each connection has one request in flight. Latency is in microseconds. It covers one request for push, fetch to
 * acknowledgement for take, and due time (or send time, without -d) to receipt for deliver. */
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
#define JOBS_PER_REQUEST_MAX 5000 /* At JOB_BYTES_MAX each, this exceeds a broker's line limit. */
#define READ_BYTES 65536
#define EVENTS 256
#define LATENESS_MAX_US 10000000 /* A job that is this late counts as lost. */
#define LATENCY ((fc_hist_layout){.sub = 6, .min_log2 = 0, .max_log2 = 36}) /* At most 1.6% error, up to 19 hours. */

enum workload { PUSH, TAKE, DELIVER };
enum state { IDLE, PUSHING, TAKING, FINISHING };

typedef struct connection {
    int fd;
    enum state state;
    bool produces;
    unsigned jobs; /* Jobs in the current request. */
    uint64_t began;
    char *in;
    size_t filled, capacity;
} connection;

typedef struct load {
    const protocol *protocol;
    enum workload workload;
    unsigned connections, per_request, delay_ms;
    uint64_t jobs_max, rate, next_id;
    double seconds;
    /* Running totals. */
    uint64_t sent, done, requests, failed, last_done;
    unsigned busy; /* Connections that await a reply. */
    bool queue_empty;
    char error[200];
    uint64_t *latency;
    char *out;
} load;

static uint64_t now_us(void) /* Due times use the wall clock. */
{
    struct timespec t;
    clock_gettime(CLOCK_REALTIME, &t);
    return (uint64_t)t.tv_sec * 1000000 + (uint64_t)t.tv_nsec / 1000;
}

_Noreturn static void die(const char *message)
{
    fprintf(stderr, "load_client: %s%s%s\n", message, errno ? ": " : "", errno ? strerror(errno) : "");
    exit(1);
}

static void send_request(load *l, connection *c, enum state state, size_t bytes)
{
    /* A blocking send is safe: the request fits in the socket buffer, or the broker is reading it. */
    for (size_t sent = 0; sent < bytes;) {
        ssize_t n = send(c->fd, l->out + sent, bytes - sent, MSG_NOSIGNAL);
        if (n < 0)
            die("the broker has closed a connection");
        sent += (size_t)n;
    }
    l->busy += c->state == IDLE;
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
    send_request(l, c, PUSHING, l->protocol->push(l->out, l->next_id, c->jobs, due, l->delay_ms));
    l->next_id += c->jobs;
    l->sent += c->jobs;
}

static void take(load *l, connection *c)
{
    c->began = now_us();
    send_request(l, c, TAKING, l->protocol->take(l->out, l->per_request));
}

static void set_idle(load *l, connection *c)
{
    l->busy -= c->state != IDLE;
    c->state = IDLE;
}

static void next(load *l, connection *c)
{
    if (!c->produces)
        take(l, c);
    else if (l->workload == PUSH && l->sent < l->jobs_max)
        push(l, c);
    else
        set_idle(l, c);
}

static void on_jobs(load *l, connection *c, fc_slice jobs, uint64_t now)
{
    if (l->workload == DELIVER) {
        uint64_t due = due_of(jobs);
        if (now < due)
            fail(l, (fc_slice){"a job arrived too early", 23});
        fc_hist_record(LATENCY, l->latency, now < due ? 0 : now - due);
    }
    c->jobs = l->per_request;
    size_t bytes = l->protocol->finish(l->out, jobs, &c->jobs);
    if (!bytes)
        die("cannot find a job in the fetch reply");
    send_request(l, c, FINISHING, bytes);
}

static void on_reply(load *l, connection *c, reply r)
{
    uint64_t now = now_us();
    if (r.kind == REPLY_JOBS && c->state == TAKING) {
        on_jobs(l, c, r.text, now);
        return;
    }
    if (r.kind == REPLY_OK && c->state != TAKING) {
        if (l->workload != DELIVER)
            fc_hist_record(LATENCY, l->latency, now - c->began);
        if (l->workload != DELIVER || c->state == FINISHING) {
            l->requests++;
            l->done += c->jobs;
            l->last_done = now;
        }
    } else if (r.kind == REPLY_NOTHING && c->state == TAKING)
        l->queue_empty = l->workload == TAKE;
    else
        fail(l, r.text);
    next(l, c);
}

static void on_readable(load *l, connection *c)
{
    if (c->capacity - c->filled < READ_BYTES) {
        c->capacity = 2 * c->capacity + 2 * READ_BYTES;
        if (!(c->in = realloc(c->in, c->capacity)))
            die("out of memory");
    }
    ssize_t n = recv(c->fd, c->in + c->filled, c->capacity - c->filled - 1, MSG_DONTWAIT);
    if (n < 0 && errno == EAGAIN)
        return;
    if (n <= 0)
        die("the broker has closed a connection");
    c->filled += (size_t)n;
    c->in[c->filled] = '\0';
    reply r = l->protocol->read((fc_slice){c->in, c->filled});
    if (!r.bytes)
        return;
    c->filled = 0; /* Only one request is in flight, so no data follows the reply. */
    on_reply(l, c, r);
}

static connection *connect_all(load *l, int port, int epoll)
{
    struct sockaddr_in to = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
    unsigned all = l->connections + (l->workload == DELIVER);
    connection *connections = calloc(all, sizeof *connections);
    int on = 1;
    to.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    for (unsigned i = 0; connections && i < all; i++) {
        connection *c = &connections[i];
        c->produces = l->workload == PUSH || (l->workload == DELIVER && i == 0);
        c->fd = socket(AF_INET, SOCK_STREAM, 0);
        if (c->fd < 0 || connect(c->fd, (struct sockaddr *)&to, sizeof to) != 0)
            die("cannot connect");
        setsockopt(c->fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
        if (l->protocol->handshake(c->fd, l->next_id + i) != 0)
            die("handshake with the broker failed");
        if (epoll_ctl(epoll, EPOLL_CTL_ADD, c->fd, &(struct epoll_event){.events = EPOLLIN, .data.ptr = c}) != 0)
            die("epoll_ctl");
    }
    return connections;
}

/* Pushes the next job if it is due. Returns the time at which to call this again. */
static uint64_t deliver(load *l, connection *c, uint64_t begin, uint64_t now)
{
    if (c->state != IDLE || l->sent == l->jobs_max)
        return UINT64_MAX; /* Nothing to do until a reply arrives. */
    uint64_t time = begin + l->sent * 1000000 / l->rate;
    if (now < time)
        return time;
    push(l, c);
    return UINT64_MAX;
}

/* Runs the workload. Returns the seconds from the first request to the last completed job. */
static double run(load *l, int port)
{
    struct epoll_event events[EVENTS];
    int epoll = epoll_create1(0);
    connection *all = connect_all(l, port, epoll);
    if (!all)
        die("out of memory");
    uint64_t begin = now_us(), end = begin + (uint64_t)(l->seconds * 1e6), now = begin;
    if (l->workload == DELIVER) {
        l->jobs_max = (uint64_t)(l->seconds * (double)l->rate);
        end += l->delay_ms * 1000 + LATENESS_MAX_US;
    }
    for (unsigned i = 0; i < l->connections + (l->workload == DELIVER); i++)
        next(l, &all[i]);
    while (now < end && !l->queue_empty && l->done < l->jobs_max && l->busy) {
        uint64_t until = l->workload == DELIVER ? deliver(l, &all[0], begin, now) : end;
        int n = epoll_wait(epoll, events, EVENTS, (int)(((until < end ? until : end) - now + 999) / 1000));
        for (int i = 0; i < n; i++)
            on_readable(l, events[i].data.ptr);
        now = now_us();
    }
    if (l->workload == DELIVER && l->done < l->jobs_max)
        fail(l, (fc_slice){"jobs did not arrive", 19});
    return l->last_done ? (double)(l->last_done - begin) / 1e6 : 0;
}

static double cpu_seconds(void)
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
    printf(",\"generator_cpu\":%.3f,\"latency_us\":{", cpu_seconds());
    for (size_t i = 0; i < FC_ARRAY_LEN(QUANTILES); i++)
        printf("%s\"%s\":%" PRIu64, i ? "," : "", QUANTILES[i].name,
               fc_hist_quantile(LATENCY, l->latency, QUANTILES[i].q));
    printf("}}\n");
    if (l->failed)
        fprintf(stderr, "load_client: %" PRIu64 " requests failed; the first: %s\n", l->failed, l->error);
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
    const char *protocol = argv[optind + 1], *workload = argv[optind + 2];
    l->protocol = !strcmp(protocol, FAKTORY.name) ? &FAKTORY : !strcmp(protocol, BEANSTALKD.name) ? &BEANSTALKD : NULL;
    l->workload = !strcmp(workload, "push") ? PUSH : !strcmp(workload, "take") ? TAKE : DELIVER;
    return l->protocol && (l->workload != DELIVER || !strcmp(workload, "deliver")) && l->connections >= 1 &&
           l->connections <= CONNECTIONS_MAX && l->per_request >= 1 && l->per_request <= JOBS_PER_REQUEST_MAX &&
           (l->per_request == 1 || (l->protocol->batches && l->workload != DELIVER)) && l->seconds > 0 && l->rate >= 1;
}

int main(int argc, char **argv)
{
    load l = {.connections = 1, .per_request = 1, .seconds = 1, .jobs_max = UINT64_MAX, .rate = 100};
    if (!parse(&l, argc, argv)) {
        fprintf(stderr, "load_client: invalid arguments; see the usage in perf/load/tasks/load_client.c\n");
        return 2;
    }
    l.next_id = now_us() << 12; /* 4,096 IDs per microsecond keep the IDs of different runs distinct. */
    l.latency = calloc(fc_hist_cells(LATENCY), sizeof *l.latency);
    l.out = malloc((size_t)JOB_BYTES_MAX * (l.per_request + 1));
    if (!l.latency || !l.out)
        die("out of memory");
    print(&l, run(&l, atoi(argv[optind])));
    return l.failed != 0;
}

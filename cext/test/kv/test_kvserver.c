/* Tests that acknowledged writes survive simulated power loss.
 *
 * Each client keeps the same count in three keys, with SET, RPUSH and INCR. After a crash, each count must lie between
 * the number of acknowledged steps and the number of steps sent. */
#include <arpa/inet.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "fc/base/hash.h"
#include "fc/kv/kvserver.h"
#include "fc/storage/disk_sim.h"
#include "fc/storage/wal.h"
#include "test/support/check.h"

#define CLIENTS 4

typedef struct counter {
    int fd;
    unsigned acked, sent, lines;
    bool failed; /* An error reply was received, so the outcome of later steps is unknown. */
} counter;

typedef struct fixture {
    fc_loop *loop;
    fc_disk *disk;
    fc_kvserver *s;
    int listener;
    struct sockaddr_in at;
    counter counters[CLIENTS];
    uint64_t rng;
} fixture;

static fc_kv_settings settings = {
    .write = FC_KV_FLUSHED,
    .clients_max = 100,
    .request_bytes = 65536,
    .output_bytes = 1 << 20,
    .segment_bytes = 8 << 20,
    .snapshot_log_bytes = 20000,
    .slowlog_threshold_us = 1000000,
};

static void run_loop(fixture *w, int ms) { fc_loop_run(w->loop, ms, 1000000); }

static bool open_server(fixture *w)
{
    fc_kv_diagnostic diagnostic;
    int error = fc_kvserver_open(w->disk, &settings, &diagnostic, &w->s);
    if (error) {
        if (!fc_disk_sim_off(w->disk))
            fprintf(stderr, "open: %s\n", diagnostic.text);
        return false;
    }
    CHECK(fc_kvserver_start(w->s, w->loop) == 0);
    w->listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    w->at = (struct sockaddr_in){.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t n = sizeof w->at;
    CHECK(bind(w->listener, (struct sockaddr *)&w->at, n) == 0 && listen(w->listener, 10) == 0);
    CHECK(getsockname(w->listener, (struct sockaddr *)&w->at, &n) == 0);
    CHECK(fc_kvserver_listen(w->s, w->listener, NULL) == 0);
    return true;
}

static void close_server(fixture *w)
{
    fc_kvserver_stop(w->s);
    for (int i = 0; i < 3; i++)
        run_loop(w, 0);
    fc_kvserver_free(w->s);
    close(w->listener);
}

static int connect_to(fixture *w)
{
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    CHECK(connect(fd, (struct sockaddr *)&w->at, sizeof w->at) == 0);
    return fd;
}

/* Sends one counting step as a pipeline. Every second step is a transaction. */
static void send_step(counter *c, int i)
{
    char text[512];
    unsigned n = ++c->sent;
    int length = snprintf(text, sizeof text,
                          n % 2 ? "SET n%d %u\r\nRPUSH l%d %u\r\nINCR i%d\r\nGET n%d\r\nECHO x\r\n"
                                : "MULTI\r\nSET n%d %u\r\nRPUSH l%d %u\r\nINCR i%d\r\nGET n%d\r\nEXEC\r\n",
                          i, n, i, n, i, i);
    CHECK(send(c->fd, text, (size_t)length, MSG_NOSIGNAL) == length);
}

/* Counts acknowledged steps by their reply lines: 7 for a plain pipeline and 11 for a transaction. */
static void read_replies(counter *c)
{
    char text[4096];
    ssize_t n = recv(c->fd, text, sizeof text, MSG_DONTWAIT);
    for (ssize_t i = 0; i < n && !c->failed; i++) {
        c->failed = text[i] == '-';
        c->lines += text[i] == '\n';
        if (c->lines == (c->acked % 2 ? 11u : 7u)) {
            c->acked++;
            c->lines = 0;
        }
    }
}

static void count_once(fixture *w)
{
    run_loop(w, 1);
    for (int i = 0; i < CLIENTS; i++) {
        counter *c = &w->counters[i];
        read_replies(c);
        if (!c->failed && c->sent - c->acked < 3 && fc_hash_next(&w->rng) % 2)
            send_step(c, i);
    }
}

/* Counts until the power fails as `faults` say. With `after_snapshot`, they begin once a snapshot has been written. */
static void count_until_crash(fixture *w, fc_disk_sim_options faults, bool after_snapshot)
{
    for (int i = 0; i < CLIENTS; i++) {
        counter *c = &w->counters[i];
        c->fd = connect_to(w);
        c->lines = 0;
        c->failed = false;
    }
    int saver = connect_to(w);
    if (after_snapshot)
        CHECK(send(saver, "BGSAVE\r\n", 8, MSG_NOSIGNAL) == 8);
    while (after_snapshot && fc_kvserver_stats(w->s).snapshots_created == 0)
        count_once(w);
    fc_disk_sim_set(w->disk, &faults);
    for (int iteration = 0; iteration < 400 && !fc_disk_sim_off(w->disk); iteration++)
        count_once(w);
    for (int i = 0; i < 5; i++)
        run_loop(w, 1);
    for (int i = 0; i < CLIENTS; i++)
        read_replies(&w->counters[i]);
    close(saver);
}

static long query_integer(fixture *w, const char *format, int i)
{
    char text[128];
    int fd = connect_to(w), length = snprintf(text, sizeof text, format, i);
    CHECK(send(fd, text, (size_t)length, 0) == length);
    ssize_t n = -1;
    for (int iteration = 0; iteration < 1000 && n <= 0; iteration++) {
        run_loop(w, 1);
        n = recv(fd, text, sizeof text - 1, MSG_DONTWAIT);
    }
    close(fd);
    text[n > 0 ? n : 0] = 0;
    const char *number = text[0] == '$' ? strchr(text, '\n') + 1 : text + 1;
    return text[1] == '-' ? 0 : atol(number);
}

static void check_recovered_counts(fixture *w, uint64_t seed)
{
    for (int i = 0; i < CLIENTS; i++) {
        counter *c = &w->counters[i];
        long n = query_integer(w, "GET n%d\r\n", i), l = query_integer(w, "LLEN l%d\r\n", i),
             k = query_integer(w, "GET i%d\r\n", i);
        bool valid = n >= c->acked && n <= c->sent && l >= c->acked && k >= c->acked && l <= n && k <= l;
        if (!valid)
            fprintf(stderr,
                    "seed %llu, client %d: %u steps acknowledged, %u sent; recovered counts are %ld, %ld, %ld\n",
                    (unsigned long long)seed, i, c->acked, c->sent, n, l, k);
        CHECK(valid);
        c->acked = c->sent = (unsigned)n;
        for (; l < n; l++) /* The crash may have split a pipeline, so bring the three counts level again. */
            query_integer(w, "RPUSH l%d x\r\n", i);
        for (; k < n; k++)
            query_integer(w, "INCR i%d\r\n", i);
    }
}

static void test_acknowledged_writes_survive_power_loss(uint64_t seed, int restarts)
{
    fixture w = {.rng = seed};
    w.loop = fc_loop_new(64 << 20);
    w.disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = seed});
    for (int restart = 0; restart < restarts; restart++) {
        bool opened = open_server(&w);
        CHECK(opened);
        if (!opened)
            break;
        check_recovered_counts(&w, seed);
        fc_disk_sim_options faults = {.seed = fc_hash_next(&w.rng)};
        faults.crash_at = 1 + fc_hash_next(&w.rng) % 400;
        count_until_crash(&w, faults, restart % 2 == 0);
        close_server(&w);
        for (int i = 0; i < CLIENTS; i++)
            close(w.counters[i].fd);
        CHECK(fc_disk_sim_crash(w.disk) == 0);
    }
    fc_loop_free(w.loop);
    fc_disk_close(w.disk);
}

/* Sends a request and returns the first byte of the reply, or 0 on timeout. */
static char request(fixture *w, int fd, const char *text, size_t n)
{
    char reply[256];
    ssize_t got = -1;
    CHECK(send(fd, text, n, MSG_NOSIGNAL) == (ssize_t)n);
    for (int iteration = 0; iteration < 5000 && got <= 0; iteration++) {
        run_loop(w, 1);
        got = recv(fd, reply, sizeof reply, MSG_DONTWAIT);
    }
    return got > 0 ? reply[0] : 0;
}

/* Increments the key `saved`, and optionally takes a snapshot. Returns whether the increment was acknowledged. */
static bool increment_and_save(fixture *w, bool saves)
{
    int fd = connect_to(w);
    bool acknowledged = request(w, fd, "INCR saved\r\n", 12) == ':';
    if (acknowledged && saves)
        request(w, fd, "SAVE\r\n", 6);
    close(fd);
    return acknowledged;
}

/* Applies `faults` to a snapshot, restarts the server, writes, and cuts the power. Returns whether a fault occurred. */
static bool interrupt_snapshot(fc_disk_sim_options faults, bool is_first)
{
    fixture w = {.loop = fc_loop_new(64 << 20), .disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1})};
    CHECK(open_server(&w));
    long acknowledged = increment_and_save(&w, !is_first);
    fc_disk_sim_set(w.disk, &faults);
    acknowledged += increment_and_save(&w, true);
    fc_disk_sim_stats stats;
    fc_disk_sim_get_stats(w.disk, &stats);
    bool crashed = fc_disk_sim_off(w.disk);
    close_server(&w);
    if (faults.crash_at)
        CHECK(fc_disk_sim_crash(w.disk) == 0);

    fc_disk_sim_set(w.disk, &(fc_disk_sim_options){.seed = faults.seed});
    for (int restart = 0; restart < 2; restart++) {
        bool opened = open_server(&w);
        CHECK(opened);
        if (!opened)
            break;
        CHECK(query_integer(&w, "GET saved\r\n", 0) >= acknowledged);
        acknowledged += increment_and_save(&w, false);
        /* The kernel writes changed names by itself, except those that a failed sync has marked as written. */
        CHECK(fc_disk_sync_dir(w.disk, "") == 0);
        close_server(&w);
        CHECK(fc_disk_sim_crash(w.disk) == 0);
    }
    fc_loop_free(w.loop);
    fc_disk_close(w.disk);
    return crashed || stats.faults > 0;
}

static void test_acknowledged_writes_survive_a_fault_at_each_step_of_a_snapshot(bool is_first)
{
    for (uint64_t at = 1; interrupt_snapshot((fc_disk_sim_options){.seed = at, .crash_at = at}, is_first); at++)
        ;
    for (uint64_t at = 1; interrupt_snapshot((fc_disk_sim_options){.seed = at, .sync_fail_at = at}, is_first); at++)
        ;
}

static void test_server_with_a_full_disk_accepts_deletes_and_later_recovers(void)
{
    static char set[60000];
    char del[64];
    fixture w = {.loop = fc_loop_new(64 << 20),
                 .disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1, .capacity = 30 << 20})};
    /* An early snapshot, whose size depends on timing, could leave no space even for an empty one. */
    uint64_t usual = settings.snapshot_log_bytes;
    settings.snapshot_log_bytes = 1 << 30;
    CHECK(open_server(&w));
    settings.snapshot_log_bytes = usual;
    int fd = connect_to(&w), stored = 0;
    char reply = '+';
    while (reply == '+' && stored < 5000) {
        int n = snprintf(set, sizeof set, "*3\r\n$3\r\nSET\r\n$5\r\nk%04d\r\n$50000\r\n", stored);
        memset(set + n, 'x', 50000);
        memcpy(set + n + 50000, "\r\n", 2);
        reply = request(&w, fd, set, (size_t)n + 50002);
        stored += reply == '+';
    }
    CHECK(reply == '-' && stored > 0);
    CHECK(fc_kvserver_stats(w.s).error == 0);
    CHECK(request(&w, fd, "STRLEN k0000\r\n", 14) == ':');
    for (int i = 0; i < stored; i++)
        CHECK(request(&w, fd, del, (size_t)snprintf(del, sizeof del, "DEL k%04d\r\n", i)) == ':');
    /* Writes resume after a snapshot and log compaction. A slow snapshot that failed delays the next by up to 60 s. */
    for (uint64_t until = fc_monotonic_ns() + 90 * FC_NS_PER_S; reply != '+' && fc_monotonic_ns() < until;) {
        run_loop(&w, 10);
        reply = request(&w, fd, "SET k v\r\n", 9);
    }
    CHECK(reply == '+');
    close(fd);
    close_server(&w);
    fc_loop_free(w.loop);
    fc_disk_close(w.disk);
}

static bool peers_are_remote;

/* Replaces the C library's function, so that a loopback connection can seem to come from another machine. */
int accept4(int listener, __SOCKADDR_ARG address, socklen_t *restrict length, int flags)
{
    int fd = (int)syscall(SYS_accept4, listener, address.__sockaddr__, length, flags);
    if (fd >= 0 && peers_are_remote)
        address.__sockaddr_in__->sin_addr.s_addr = inet_addr("192.0.2.1");
    return fd;
}

static char send_line(fixture *w, int fd, const char *line) { return request(w, fd, line, strlen(line)); }

static void test_protected_mode_refuses_remote_clients_while_the_default_user_has_no_password(void)
{
    fixture w = {.loop = fc_loop_new(64 << 20), .disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1})};
    CHECK(open_server(&w));
    int local = connect_to(&w);
    CHECK(send_line(&w, local, "SET k v\r\n") == '+');
    peers_are_remote = true;
    int remote = connect_to(&w);
    CHECK(send_line(&w, remote, "GET k\r\n") == '-');
    CHECK(send_line(&w, remote, "AUTH default anything\r\n") == '-');
    CHECK(send_line(&w, remote, "GET k\r\n") == '-');
    CHECK(send_line(&w, local, "CONFIG SET requirepass secret\r\n") == '+');
    CHECK(send_line(&w, remote, "AUTH secret\r\n") == '+');
    CHECK(send_line(&w, remote, "GET k\r\n") == '$');
    peers_are_remote = false;
    close(local);
    close(remote);
    close_server(&w);
    fc_loop_free(w.loop);
    fc_disk_close(w.disk);
}

static uint64_t cpu_ns(void)
{
    struct timespec t;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &t);
    return (uint64_t)t.tv_sec * 1000000000u + (uint64_t)t.tv_nsec;
}

/* The server disables glibc's fastbins, which would be coalesced all at once by the large free(). */
static void test_freeing_a_large_allocation_is_fast_after_freeing_many_small_ones(void)
{
    enum { ALLOCATIONS = 1000000 };
    static void *volatile small[ALLOCATIONS];
    void *volatile large = malloc(100000);
    for (int i = 0; i < ALLOCATIONS; i++)
        small[i] = malloc(40);
    for (int i = 0; i < ALLOCATIONS; i++)
        free(small[i]);
    uint64_t before = cpu_ns();
    free(large);
    CHECK(cpu_ns() - before < 5000000);
}

/* Relies on the leak check of the asan variant. */
static void test_failed_log_replay_leaks_no_memory(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_wal_options options = FC_WAL_OPTIONS;
    fc_wal *wal;
    fc_wal_pos pos;
    options.segment_bytes = settings.segment_bytes;
    options.record_bytes_max = settings.request_bytes;
    CHECK(fc_wal_open(disk, &options, &wal) == 0);
    CHECK(fc_wal_append(wal, 99, &(fc_slice){"unknown type", 12}, 1, 0, &pos) == 0);
    fc_wal_close(wal);
    fc_kvserver *s;
    fc_kv_diagnostic diagnostic;
    CHECK(fc_kvserver_open(disk, &settings, &diagnostic, &s) == -EILSEQ);
    CHECK(strstr(diagnostic.text, "cannot apply the log entry"));
    fc_disk_close(disk);
}

int main(void)
{
    FOR_SEEDS (seed, 5)
        test_acknowledged_writes_survive_power_loss(seed, 4);
    test_acknowledged_writes_survive_a_fault_at_each_step_of_a_snapshot(true);
    test_acknowledged_writes_survive_a_fault_at_each_step_of_a_snapshot(false);
    test_server_with_a_full_disk_accepts_deletes_and_later_recovers();
    test_freeing_a_large_allocation_is_fast_after_freeing_many_small_ones();
    test_failed_log_replay_leaks_no_memory();
    test_protected_mode_refuses_remote_clients_while_the_default_user_has_no_password();
    return check_done("kvserver");
}

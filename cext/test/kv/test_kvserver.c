/* The server on a disk whose power goes: whatever it has answered is there afterwards.
 *
 * Each client counts in a key of its own, in several ways at once. With every answer it learns how far it has come;
 * what is found after the crash lies between that and what it had asked for, and all ways of counting agree. */
#include <arpa/inet.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "fc/base/hash.h"
#include "fc/kv/kvserver.h"
#include "fc/storage/disk_sim.h"
#include "test/support/check.h"

#define CLIENTS 4

typedef struct counter {
    int fd;
    unsigned answered, asked, lines;
    bool failed; /* an error came: what follows is not known */
} counter;

typedef struct world {
    fc_loop *loop;
    fc_disk *disk;
    fc_kvserver *s;
    int listener;
    struct sockaddr_in at;
    counter counters[CLIENTS];
    uint64_t chance;
} world;

static fc_kv_settings settings = {
    .write = FC_KV_FLUSHED,
    .clients_max = 100,
    .request_bytes = 65536,
    .output_bytes = 1 << 20,
    .segment_bytes = 8 << 20,
    .copy_log_bytes = 20000,
    .slow_us = 1000000,
};

static void run_loop(world *w, int ms) { fc_loop_run(w->loop, ms, 1000000); }

static bool open_server(world *w)
{
    fc_kv_trouble trouble;
    int error = fc_kvserver_open(w->disk, &settings, &trouble, &w->s);
    if (error) {
        if (!fc_disk_sim_off(w->disk))
            fprintf(stderr, "open: %s\n", trouble.text);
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

static void close_server(world *w)
{
    fc_kvserver_stop(w->s);
    for (int i = 0; i < 3; i++)
        run_loop(w, 0);
    fc_kvserver_free(w->s);
    close(w->listener);
}

static int connect_to(world *w)
{
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    CHECK(connect(fd, (struct sockaddr *)&w->at, sizeof w->at) == 0);
    return fd;
}

/* One step of counting, in one pipeline; every other one is a transaction. */
static void ask(counter *c, int i)
{
    char text[512];
    unsigned n = ++c->asked;
    int length = snprintf(text, sizeof text,
                          n % 2 ? "SET n%d %u\r\nRPUSH l%d %u\r\nINCR i%d\r\nGET n%d\r\nECHO x\r\n"
                                : "MULTI\r\nSET n%d %u\r\nRPUSH l%d %u\r\nINCR i%d\r\nGET n%d\r\nEXEC\r\n",
                          i, n, i, n, i, i);
    CHECK(send(c->fd, text, (size_t)length, MSG_NOSIGNAL) == length);
}

/* Lines alone are counted: GET has two in both forms, EXEC a head, MULTI and its commands one each. */
static void hear(counter *c)
{
    char text[4096];
    ssize_t n = recv(c->fd, text, sizeof text, MSG_DONTWAIT);
    for (ssize_t i = 0; i < n && !c->failed; i++) {
        c->failed = text[i] == '-';
        c->lines += text[i] == '\n';
        if (c->lines == (c->answered % 2 ? 11u : 7u)) {
            c->answered++;
            c->lines = 0;
        }
    }
}

static void count_until_the_end(world *w, int turns)
{
    for (int i = 0; i < CLIENTS; i++) {
        counter *c = &w->counters[i];
        c->fd = connect_to(w);
        c->lines = 0;
        c->failed = false;
    }
    for (int turn = 0; turn < turns && !fc_disk_sim_off(w->disk); turn++) {
        run_loop(w, 1);
        for (int i = 0; i < CLIENTS; i++) {
            counter *c = &w->counters[i];
            hear(c);
            if (!c->failed && c->asked - c->answered < 3 && fc_hash_next(&w->chance) % 2)
                ask(c, i);
        }
    }
    for (int i = 0; i < 5; i++)
        run_loop(w, 1);
    for (int i = 0; i < CLIENTS; i++)
        hear(&w->counters[i]);
}

static long ask_number(world *w, const char *format, int i)
{
    char text[128];
    int fd = connect_to(w), length = snprintf(text, sizeof text, format, i);
    CHECK(send(fd, text, (size_t)length, 0) == length);
    ssize_t n = -1;
    for (int turn = 0; turn < 1000 && n <= 0; turn++) {
        run_loop(w, 1);
        n = recv(fd, text, sizeof text - 1, MSG_DONTWAIT);
    }
    close(fd);
    text[n > 0 ? n : 0] = 0;
    const char *number = text[0] == '$' ? strchr(text, '\n') + 1 : text + 1;
    return text[1] == '-' ? 0 : atol(number);
}

static void look(world *w, uint64_t seed)
{
    for (int i = 0; i < CLIENTS; i++) {
        counter *c = &w->counters[i];
        long n = ask_number(w, "GET n%d\r\n", i), l = ask_number(w, "LLEN l%d\r\n", i),
             k = ask_number(w, "GET i%d\r\n", i);
        bool right = n >= c->answered && n <= c->asked && l >= c->answered && k >= c->answered && l <= n && k <= l;
        if (!right)
            fprintf(stderr, "seed %llu, client %d: answered %u, asked %u; there are %ld, %ld, %ld\n",
                    (unsigned long long)seed, i, c->answered, c->asked, n, l, k);
        CHECK(right);
        c->answered = c->asked = (unsigned)n;
        for (; l < n; l++) /* a pipeline that was cut in two: from here on all agree again */
            ask_number(w, "RPUSH l%d x\r\n", i);
        for (; k < n; k++)
            ask_number(w, "INCR i%d\r\n", i);
    }
}

static void live(uint64_t seed, int lives)
{
    world w = {.chance = seed};
    w.loop = fc_loop_new(64 << 20);
    w.disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = seed});
    for (int life = 0; life < lives; life++) {
        uint64_t at = 1 + fc_hash_next(&w.chance) % 400;
        CHECK(open_server(&w));
        look(&w, seed);
        fc_disk_sim_set(w.disk, &(fc_disk_sim_options){.seed = fc_hash_next(&w.chance), .crash_at = at});
        count_until_the_end(&w, 400);
        close_server(&w);
        for (int i = 0; i < CLIENTS; i++)
            close(w.counters[i].fd);
        CHECK(fc_disk_sim_crash(w.disk) == 0);
    }
    fc_loop_free(w.loop);
    fc_disk_close(w.disk);
}

/* The first character of the answer. */
static char say(world *w, int fd, const char *text, size_t n)
{
    char answer[256];
    ssize_t got = -1;
    CHECK(send(fd, text, n, MSG_NOSIGNAL) == (ssize_t)n);
    for (int turn = 0; turn < 5000 && got <= 0; turn++) {
        run_loop(w, 1);
        got = recv(fd, answer, sizeof answer, MSG_DONTWAIT);
    }
    return got > 0 ? answer[0] : 0;
}

/* What makes room is taken on a full disk, and after that everything again. */
static void fill_the_disk(void)
{
    static char set[60000];
    char del[64];
    world w = {.loop = fc_loop_new(64 << 20),
               .disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1, .capacity = 30 << 20})};
    CHECK(open_server(&w));
    int fd = connect_to(&w), stored = 0;
    char answer = '+';
    while (answer == '+' && stored < 5000) {
        int n = snprintf(set, sizeof set, "*3\r\n$3\r\nSET\r\n$5\r\nk%04d\r\n$50000\r\n", stored);
        memset(set + n, 'x', 50000);
        memcpy(set + n + 50000, "\r\n", 2);
        answer = say(&w, fd, set, (size_t)n + 50002);
        stored += answer == '+';
    }
    CHECK(answer == '-' && stored > 0);
    CHECK(fc_kvserver_stats(w.s).error == 0);
    CHECK(say(&w, fd, "STRLEN k0000\r\n", 14) == ':');
    for (int i = 0; i < stored; i++)
        CHECK(say(&w, fd, del, (size_t)snprintf(del, sizeof del, "DEL k%04d\r\n", i)) == ':');
    /* A copy has to be made, and the log to be cut; then it takes the server up to a second to try. */
    for (uint64_t until = fc_monotonic_ns() + 10 * FC_NS_PER_S; answer != '+' && fc_monotonic_ns() < until;) {
        run_loop(&w, 10);
        answer = say(&w, fd, "SET k v\r\n", 9);
    }
    CHECK(answer == '+');
    close(fd);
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

/* What a million small pieces left behind is not paid by whoever frees a large one. */
static void nobody_tidies_up_for_all(void)
{
    enum { PIECES = 1000000 };
    static void *volatile small[PIECES];
    void *volatile large = malloc(100000);
    for (int i = 0; i < PIECES; i++)
        small[i] = malloc(40);
    for (int i = 0; i < PIECES; i++)
        free(small[i]);
    uint64_t before = cpu_ns();
    free(large);
    CHECK(cpu_ns() - before < 5000000);
}

int main(void)
{
    const char *seeds = getenv("FASTCORE_SEEDS");
    for (uint64_t seed = 1; seed <= (seeds ? strtoull(seeds, NULL, 10) : 5); seed++)
        live(seed, 4);
    fill_the_disk();
    nobody_tidies_up_for_all();
    return check_done("kvserver");
}

/* Randomized test of leaderless keys under partitions, crashes and restored backups. Afterwards the replicas must
 * converge, with no lost increments and no resurrected keys. Set FASTCORE_SOAK_SECONDS to run longer. */
#include <time.h>

#include "leaderless_sim.h"

#define COUNTERS 8u

typedef struct increment {
    uint32_t counter;
    uint64_t by;
} increment;

static uint64_t counted[COUNTERS], maybe[COUNTERS], waiting;

static void on_count(void *ctx, fc_slice reply)
{
    increment *q = ctx;
    bool unknown = reply.n > 8 && memcmp(reply.p, "-UNKNOWN", 8) == 0;
    if (reply.p[0] == ':')
        counted[q->counter] += q->by;
    else if (unknown)
        maybe[q->counter] += q->by;
    waiting--;
    free(q);
}

static void on_any_reply(void *ctx, fc_slice reply)
{
    CHECK(reply.n > 2);
    waiting--;
}

static uint32_t any_node(void)
{
    uint32_t i;
    do
        i = (uint32_t)pick(NODES);
    while (!nodes[i].a);
    return i;
}

static void increment_random_counter(void)
{
    increment *q = malloc(sizeof *q);
    char key[16], by[16];
    *q = (increment){(uint32_t)pick(COUNTERS), 1 + pick(9)};
    snprintf(key, sizeof key, "c:%u", q->counter);
    snprintf(by, sizeof by, "%u", (uint32_t)q->by);
    const fc_slice args[] = {text_of("INCRBY"), text_of(key), text_of(by)};
    waiting++;
    fc_leaderless_command(nodes[any_node()].a, args, 3, 2, on_count, q);
}

static void run_random_command(void)
{
    static const char *const FORMS[][3] = {
        {"SET", "r:", "x"},    {"SET", "R:", "y"},   {"DEL", "r:", NULL}, {"DEL", "R:", NULL}, {"SADD", "m:", "a"},
        {"SREM", "m:", "a"},   {"SADD", "m:", "b"},  {"DEL", "m:", NULL}, {"SET", "s:", "z"},  {"DEL", "s:", NULL},
        {"INCR", "c:x", NULL}, {"DEL", "c:x", NULL}, {"GET", "R:", NULL}};
    const char *const *form = FORMS[pick(FC_ARRAY_LEN(FORMS))];
    char key[16];
    snprintf(key, sizeof key, "%s%u", form[1], (uint32_t)pick(5));
    const fc_slice args[] = {text_of(form[0]), text_of(key), text_of(form[2] ? form[2] : "")};
    waiting++;
    fc_leaderless_command(nodes[any_node()].a, args, form[2] ? 3 : 2, 2, on_any_reply, NULL);
}

/* Restart a random node. It may start from an old backup if the other replicas have all its writes. */
static void restart_random_node(void)
{
    uint32_t i = any_node();
    bool converged = all_equal();
    stop(i, pick(2));
    if (nodes[i].old && converged)
        restore_disk(&nodes[i]);
    else if (pick(2))
        back_up_disk(&nodes[i]);
    if (pick(2)) {
        update_nodes();
        run_for(pick(2000));
    }
    start(i);
    update_nodes();
}

static void run_random_step(void)
{
    uint64_t choice = pick(200);
    if (choice < 90)
        increment_random_counter();
    else if (choice < 180)
        run_random_command();
    else if (choice < 182)
        restart_random_node();
    else if (choice < 185)
        split_network((uint32_t[NODES]){(uint32_t)pick(2), (uint32_t)pick(2), (uint32_t)pick(2), (uint32_t)pick(2)});
    else if (choice < 187)
        heal();
    else
        run_for(pick(100));
}

static void delete_all(void)
{
    static const char *const PREFIXES[] = {"r:", "R:", "m:", "s:", "c:x"};
    char key[16];
    for (uint32_t i = 0; i < 5 * FC_ARRAY_LEN(PREFIXES); i++) {
        snprintf(key, sizeof key, "%s%u", PREFIXES[i / 5], i % 5);
        CHECK(RUN(any_node(), "DEL", key)[0] == ':');
    }
}

static void run_seed(uint64_t seed)
{
    unsigned long failed = check_failed;
    memset(counted, 0, sizeof counted);
    memset(maybe, 0, sizeof maybe);
    start_cluster(seed, 3 + seed % 2);
    loss = (uint32_t)pick(3) * 3;
    for (int i = 0; i < 1500; i++)
        run_random_step();
    loss = 0;
    heal();
    CHECK(ms_until_equal() < 10000);
    run_for(1000);
    CHECK(waiting == 0);
    uint64_t left = 0;
    for (uint32_t i = 0; i < COUNTERS; i++) {
        char key[16];
        snprintf(key, sizeof key, "c:%u", i);
        const char *sum = RUN(any_node(), "GET", key);
        uint64_t v = sum[1] == '-' ? 0 : strtoull(strchr(sum, '\n') + 1, NULL, 10);
        left += v > 0;
        CHECK(v >= counted[i] && v <= counted[i] + maybe[i]);
    }
    delete_all();
    restart_random_node();
    run_for(10000);
    uint64_t keys = 0;
    for (uint32_t i = 0; i < NODES; i++)
        keys += nodes[i].a ? keys_of(i) : 0;
    CHECK(is(RUN(any_node(), "EXISTS", "r:0", "R:1", "m:2", "s:3", "c:x4"), ":0\r\n"));
    CHECK(keys == 3 * left); /* No deleted key has been resurrected, and all tombstones are purged. */
    if (check_failed > failed)
        fprintf(stderr, "seed %lu\n", (unsigned long)seed);
    stop_cluster();
}

int main(int argc, char **argv)
{
    const char *soak = getenv("FASTCORE_SOAK_SECONDS");
    time_t until = time(NULL) + (soak ? atoi(soak) : 0);
    choose_settings();
    if (argc > 1)
        run_seed(strtoull(argv[1], NULL, 10));
    else
        for (int run = 1; (run <= check_runs(6) || time(NULL) < until) && !check_failed; run++)
            run_seed(check_seed(run));
    return check_done("leaderless_sim");
}

/* Randomized test of concurrent CRDT updates with an unreliable network and restarts from old state. After full
 * anti-entropy, all replicas must match the reference model. Set FASTCORE_SOAK_SECONDS to run longer. */
#include <time.h>

#include "crdt_sim.h"

static void begin(uint64_t seed)
{
    rng = seed;
    wall_ms = 1000000;
    next_actor = 0;
    replicas_len = 3 + pick(REPLICAS - 2);
    memset(ops_len, 0, sizeof ops_len);
    memset(read_before, 0, sizeof read_before);
    for (uint64_t i = 0; i < replicas_len; i++) {
        replicas[i].skew_ms = (int32_t)pick(AHEAD_MS) - (int32_t)AHEAD_MS / 2;
        start(&replicas[i]);
    }
}

static void end(void)
{
    while (messages_len)
        free_all(messages[--messages_len].values);
    for (uint64_t i = 0; i < replicas_len; i++) {
        free_all(replicas[i].values);
        free_all(replicas[i].saved);
        fc_hash_tree_free(replicas[i].tree);
        replicas[i] = (replica){0};
    }
}

/* Run enough all-to-all anti-entropy rounds to spread the data, then the low watermarks, then the horizons. */
static void heal(void)
{
    wall_ms += 100 + AHEAD_MS;
    for (int round = 0; round < 4; round++)
        for (uint64_t from = 0; from < replicas_len; from++)
            for (uint64_t to = 0; to < replicas_len; to++)
                if (from != to)
                    exchange(from, to);
}

static void check_replicas_match_model(void)
{
    for (uint32_t key = 0; key < KEYS; key++) {
        op_set all = {{0}};
        const value *first = &replicas[0].values[key];
        for (uint64_t i = 0; i < replicas_len; i++) {
            const value *v = &replicas[i].values[key];
            op_set_union(&all, &v->observed);
            CHECK(v->n == first->n && (v->n == 0 || memcmp(v->p, first->p, v->n) == 0));
            CHECK(fc_crdt_exists(state_of(v), wall_ms) || v->n == 0); /* All tombstones have been purged by now. */
            CHECK(fc_hash_tree_root(replicas[i].tree) == fc_hash_tree_root(replicas[0].tree));
        }
        check_value(first, key, &all);
    }
}

static uint64_t restarts; /* Average number of restarts per 200 steps. */

static void run_random_step(void)
{
    uint64_t i = pick(replicas_len);
    replica *r = &replicas[i];
    uint32_t key = (uint32_t)pick(KEYS);
    uint64_t choice = pick(200);
    wall_ms += pick(3);
    if (choice < restarts)
        restart(i);
    else if (choice < 4)
        save(r);
    else if (choice == 4 && pick(4) == 0)
        heal();
    else if (choice < 10)
        read_siblings(r, key - key % 4 + 1);
    else if (choice < 40)
        send_message(sync_response(r, (i + 1 + pick(replicas_len - 1)) % replicas_len));
    else if (choice < 80)
        change(r, key);
    else
        deliver_one();
}

static void run_seed(uint64_t seed)
{
    unsigned long failed = check_failed;
    begin(seed);
    restarts = pick(4);
    for (int step = 0; step < 1000; step++)
        run_random_step();
    heal();
    check_replicas_match_model();
    for (wall_ms += 1000; messages_len; wall_ms++) /* Deliver the long-delayed messages. */
        deliver_one();
    heal();
    check_replicas_match_model();
    if (check_failed > failed)
        fprintf(stderr, "seed %lu\n", (unsigned long)seed);
    end();
}

int main(int argc, char **argv)
{
    const char *soak = getenv("FASTCORE_SOAK_SECONDS");
    time_t until = time(NULL) + (soak ? atoi(soak) : 0);
    if (argc > 1)
        run_seed(strtoull(argv[1], NULL, 10));
    else
        for (int run = 1; (run <= check_runs(300) || time(NULL) < until) && !check_failed; run++)
            run_seed(check_seed(run));
    return check_done("crdt_replicas");
}

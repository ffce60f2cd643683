/* Benchmarks keyspace commands in thread CPU time, without sockets. Prints `name value` lines for bench_keyspace.py.
 *
 * usage: bench_keyspace KEYS
 *
 * Uses 16-byte keys in random order and 100-byte values. `wait` is the latency of one CPU cache miss; every command
 * incurs at least two. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "fc/base/hash.h"
#include "fc/kv/keyspace.h"

#define PREFETCH_BATCH 16u

static uint64_t now_ns(void)
{
    struct timespec t;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &t);
    return (uint64_t)t.tv_sec * 1000000000ull + (uint64_t)t.tv_nsec;
}

static char (*keys)[16];
static char value[100];

static void measure(const char *name, fc_keyspace *k, const char *command, uint32_t argc, uint64_t n, bool prefetch)
{
    static fc_call call = {.now_ms = 1};
    fc_resp_out out = fc_resp_out_growing(1 << 20, 2);
    fc_slice args[] = {{command, strlen(command)}, {NULL, 16}, {value, sizeof value}}, next[PREFETCH_BATCH];
    uint64_t begin = now_ns();
    for (uint64_t i = 0; i < n; i++) {
        for (uint64_t j = 0; prefetch && i % PREFETCH_BATCH == 0 && j < PREFETCH_BATCH; j++)
            next[j] = (fc_slice){keys[(i + j) % n], 16};
        if (prefetch && i % PREFETCH_BATCH == 0)
            fc_keyspace_prefetch(k, 0, next, PREFETCH_BATCH);
        args[1].p = keys[i];
        call.index++;
        out.n = 0;
        fc_keyspace_run(k, fc_command_find(args[0]), args, argc, &call, &out);
    }
    printf("%s %.1f\n", name, (double)(now_ns() - begin) / (double)n);
    fc_resp_out_free(&out);
}

/* Measures memory latency by chasing a random cycle of indexes through as much memory as the keys occupy. */
static void measure_memory_latency(uint64_t n)
{
    uint32_t (*cycle)[32] = calloc(n, sizeof *cycle), at = 0;
    uint64_t rng = 1;
    for (uint64_t i = 0; i < n; i++)
        cycle[i][0] = (uint32_t)i;
    for (uint64_t i = n - 1; i > 0; i--) { /* Sattolo's shuffle */
        uint64_t j = fc_hash_next(&rng) % i;
        uint32_t other = cycle[i][0];
        cycle[i][0] = cycle[j][0];
        cycle[j][0] = other;
    }
    uint64_t begin = now_ns();
    for (uint64_t i = 0; i < n; i++)
        at = cycle[at][0];
    printf("wait %.1f\n", (double)(now_ns() - begin) / (double)n + (at == n));
    free(cycle);
}

int main(int argc, char **argv)
{
    uint64_t n = argc > 1 ? strtoull(argv[1], NULL, 10) : 1000000;
    fc_keyspace *k = fc_keyspace_new(&(fc_keyspace_options){.seed = {1, 2}});
    char text[32];
    keys = calloc(n, sizeof *keys);
    for (uint64_t i = 0; i < n; i++) {
        snprintf(text, sizeof text, "%016llx", (unsigned long long)fc_hash_mix(i));
        memcpy(keys[i], text, 16);
    }
    measure("add", k, "set", 3, n, false);
    for (uint64_t i = n - 1; i > 0; i--) { /* Shuffle, so that access order differs from memory order. */
        uint64_t j = fc_hash_mix(i) % (i + 1);
        memcpy(text, keys[i], 16);
        memcpy(keys[i], keys[j], 16);
        memcpy(keys[j], text, 16);
    }
    printf("bytes %.1f\n", (double)fc_keyspace_stats_of(k).bytes / (double)n);
    measure("get", k, "get", 2, n, false);
    measure("set", k, "set", 3, n, false);
    measure("get_prefetched", k, "get", 2, n, true);
    measure("set_prefetched", k, "set", 3, n, true);
    measure("delete", k, "del", 2, n, false);
    fc_keyspace_free(k);
    measure_memory_latency(n);
    return 0;
}

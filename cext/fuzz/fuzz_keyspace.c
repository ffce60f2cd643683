/* Checks that any snapshot that loads yields a keyspace that can be read, modified, snapshotted and reloaded. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "fc/kv/keyspace.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void run(fc_keyspace *k, const fc_slice *args, uint32_t n, fc_resp_out *out)
{
    const fc_call call = {.now_ms = 1, .seed = 5, .index = UINT64_MAX};
    out->n = 0;
    fc_keyspace_run(k, fc_command_find(args[0]), args, n, &call, out);
    if (out->failed)
        abort();
}

/* Reads a key as each type, then changes it. */
static void exercise_key(fc_keyspace *k, fc_slice key, fc_resp_out *out)
{
    static const char *const READS[] = {"get", "smembers", "hgetall", "ttl", "memory usage", "object encoding"};
    for (size_t i = 0; i < FC_ARRAY_LEN(READS); i++) {
        const char *blank = strchr(READS[i], ' ');
        const fc_slice words[] = {{READS[i], blank ? (size_t)(blank - READS[i]) : strlen(READS[i])},
                                  blank ? (fc_slice){blank + 1, strlen(blank + 1)} : key,
                                  key};
        run(k, words, blank ? 3 : 2, out);
    }
    run(k, (fc_slice[]){{"lrange", 6}, key, {"0", 1}, {"-1", 2}}, 4, out);
    run(k, (fc_slice[]){{"zrange", 6}, key, {"0", 1}, {"-1", 2}}, 4, out);
    run(k, (fc_slice[]){{"append", 6}, key, {"x", 1}}, 3, out);
    run(k, (fc_slice[]){{"rpush", 5}, key, {"x", 1}}, 3, out);
    run(k, (fc_slice[]){{"lpop", 4}, key}, 2, out);
    run(k, (fc_slice[]){{"sadd", 4}, key, {"x", 1}}, 3, out);
    run(k, (fc_slice[]){{"spop", 4}, key}, 2, out);
    run(k, (fc_slice[]){{"hset", 4}, key, {"x", 1}, {"y", 1}}, 4, out);
    run(k, (fc_slice[]){{"zadd", 4}, key, {"1", 1}, {"x", 1}}, 4, out);
    run(k, (fc_slice[]){{"zpopmax", 7}, key}, 2, out);
}

static void write_snapshot(fc_keyspace *k, fc_grow *out)
{
    out->len = 0;
    if (fc_keyspace_snapshot_begin(k) != 0)
        abort();
    while (fc_keyspace_snapshot_next(k, 1000, out) == 1)
        ;
    fc_keyspace_snapshot_end(k);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const fc_keyspace_options options = {.seed = {1, 2}};
    fc_keyspace *k = fc_keyspace_new(&options), *again = fc_keyspace_new(&options);
    size_t used;
    if (fc_keyspace_load(k, (const char *)data, size, &used) == 0) {
        fc_resp_out out = fc_resp_out_growing(1 << 28, 3);
        fc_grow first, second;
        fc_grow_init(&first, 1 << 28);
        fc_grow_init(&second, 1 << 28);
        write_snapshot(k, &first);
        if (fc_keyspace_load(again, first.p, first.len, &used) != 0)
            abort();
        write_snapshot(again, &second);
        if (fc_keyspace_stats_of(k).keys != fc_keyspace_stats_of(again).keys || first.len != second.len)
            abort();
        run(k, (fc_slice[]){{"keys", 4}, {"*", 1}}, 2, &out);
        fc_resp_out keys = out;
        out = fc_resp_out_growing(1 << 28, 3);
        for (char *at = memchr(keys.p, '\n', keys.n) + 1, *end = keys.p + keys.n; at < end;) {
            size_t n = strtoull(at + 1, &at, 10);
            exercise_key(k, (fc_slice){at + 2, n}, &out);
            at += 2 + n + 2;
        }
        fc_resp_out_free(&keys);
        fc_resp_out_free(&out);
        fc_grow_reset(&first, 0);
        fc_grow_reset(&second, 0);
    }
    fc_keyspace_free(k);
    fc_keyspace_free(again);
    return 0;
}

/* Checks that each command yields exactly one well-formed reply in RESP2 and RESP3, and that two keyspaces with
 * different seeds keep the same key count. Each input line is a space-separated command. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "fc/kv/keyspace.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#define WORDS 24u

static void check_reply(const fc_resp_out *out)
{
    fc_resp_token tokens[64];
    fc_resp_parser parser;
    fc_resp_init(&parser, &FC_RESP_LIMITS);
    size_t at = 0, used, count;
    fc_resp_status status;
    do {
        status = fc_resp_read(&parser, out->p + at, out->n - at, &used, tokens, 64, &count);
        at += used;
    } while (status == FC_RESP_FULL);
    if (status != FC_RESP_DONE || at != out->n) {
        fprintf(stderr, "expected exactly one reply: %.*s\n", (int)(out->n < 500 ? out->n : 500), out->p);
        abort();
    }
    fc_resp_free(&parser);
}

/* Detects SETRANGE with a huge offset, which is valid but too slow for fuzzing. */
static bool is_huge(const fc_slice *words, uint32_t n)
{
    return n > 2 && words[0].n == 8 && (words[0].p[3] | 32) == 'r' && words[2].n > 6;
}

static void run(fc_keyspace *k, fc_slice line, uint64_t number, fc_resp_out *out)
{
    fc_slice words[WORDS];
    uint32_t n = 0;
    for (const char *at = line.p, *end = line.p + line.n; n < WORDS; at += words[n++].n + 1) {
        const char *blank = memchr(at, ' ', (size_t)(end - at));
        words[n] = (fc_slice){at, (size_t)((blank != NULL ? blank : end) - at)};
        if (blank == NULL) {
            n++;
            break;
        }
    }
    const fc_command *c = fc_command_find(words[0]);
    uint32_t keys[WORDS];
    if (c == NULL || fc_command_check(c, n) != NULL || is_huge(words, n))
        return;
    int found = fc_command_keys(c, words, n, keys, WORDS);
    for (int i = 0; i < found; i++)
        if (keys[i] >= n)
            abort();
    const fc_call call = {.now_ms = 1000 + number * 10, .seed = number * 0x9E3779B97F4A7C15ull, .index = number};
    out->n = 0;
    if (fc_keyspace_run(k, c, words, n, &call, out) == 0)
        check_reply(out);
    else if (out->n != 0 || !(c->flags & FC_COMMAND_BLOCKS))
        abort();
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    fc_keyspace *k[2];
    fc_resp_out out[2];
    for (uint64_t i = 0; i < 2; i++) {
        k[i] = fc_keyspace_new(&(fc_keyspace_options){.seed = {i, 7}});
        out[i] = fc_resp_out_growing(1u << 30, (uint8_t)(2 + i));
    }
    uint64_t number = 1;
    for (const char *at = (const char *)data, *end = at + size; at < end; number++) {
        const char *stop = memchr(at, '\n', (size_t)(end - at));
        fc_slice line = {at, (size_t)((stop != NULL ? stop : end) - at)};
        for (int i = 0; i < 2; i++)
            run(k[i], line, number, &out[i]);
        if (fc_keyspace_stats_of(k[0]).keys != fc_keyspace_stats_of(k[1]).keys)
            abort();
        at += line.n + 1;
    }
    for (int i = 0; i < 2; i++) {
        run(k[i], (fc_slice){"flushall", 8}, number, &out[i]);
        fc_keyspace_free(k[i]);
        fc_resp_out_free(&out[i]);
    }
    return 0;
}

/* Test helpers that run commands given as text: replies_with(&c, "set key value", "+OK\r\n"). */
#pragma once

#include <stdlib.h>
#include <string.h>

#include "fc/base/hash.h"
#include "fc/kv/keyspace.h"
#include "test/support/check.h"

#define BEGIN_MS 1000000000000ull

typedef struct calls {
    fc_keyspace *k;
    fc_call call; /* call.index is that of the last command. */
    fc_resp_out out;
    int waits;
} calls;

static inline calls calls_new(uint64_t seed)
{
    return (calls){.k = fc_keyspace_new(&(fc_keyspace_options){.seed = {seed, ~seed}}),
                   .call = {.now_ms = BEGIN_MS},
                   .out = fc_resp_out_growing(1 << 24, 2)};
}

static inline void calls_free(calls *c)
{
    fc_keyspace_free(c->k);
    fc_resp_out_free(&c->out);
}

static inline const char *run_words(calls *c, const fc_slice *args, uint32_t n)
{
    const fc_command *command = fc_command_find(args[0]);
    const char *error = command != NULL ? fc_command_check(command, n) : "no such command";
    if (error != NULL)
        return error;
    c->call.index++;
    c->out.n = 0;
    c->waits = fc_keyspace_run(c->k, command, args, n, &c->call, &c->out);
    fc_resp_put_raw(&c->out, "", 1);
    return c->out.p;
}

/* Runs a space-separated command and returns its raw RESP reply. */
static inline const char *run(calls *c, const char *text)
{
    fc_slice args[16];
    uint32_t n = 0;
    for (const char *at = text; n < FC_ARRAY_LEN(args); at += args[n++].n + 1) {
        args[n] = (fc_slice){at, strcspn(at, " ")};
        if (at[args[n].n] == '\0')
            return run_words(c, args, n + 1);
    }
    return "too many words";
}

static inline bool replies_with(calls *c, const char *text, const char *reply)
{
    const char *actual = run(c, text);
    if (strcmp(actual, reply) != 0)
        fprintf(stderr, "%s: %s", text, actual);
    return strcmp(actual, reply) == 0;
}

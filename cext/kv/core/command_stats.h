/* Call counts per command and error counts per error code. */
#pragma once

#include "fc/kv/keyspace.h"

#define COUNTED_COMMANDS 1024u /* Hash table size: a power of two, several times the number of commands. */
#define COUNTED_ERRORS 64u
#define HISTOGRAM_BUCKETS 32u

typedef struct command_count {
    const fc_command *command;
    uint64_t received, rejected, failed, took_us;
    uint64_t *histogram; /* Element i counts the calls of up to 2^i microseconds. NULL without latency-tracking. */
} command_count;

typedef struct error_count {
    char code[32];
    uint64_t count;
} error_count;

typedef struct counts {
    command_count commands[COUNTED_COMMANDS]; /* Hash table with linear probing, keyed by the command's address. */
    error_count errors[COUNTED_ERRORS];       /* Keyed by error code. Codes that do not fit share the last element. */
} counts;

/* Returns the counters of a command, which it adds to the table on first use. */
static inline command_count *count_of(counts *n, const fc_command *c)
{
    /* Fibonacci hashing: the top 10 bits of the product index the table. */
    uint32_t at = (uint32_t)((uintptr_t)c * 0x9E3779B97F4A7C15ull >> 54);
    while (FC_UNLIKELY(n->commands[at].command != c)) {
        if (!n->commands[at].command)
            n->commands[at].command = c;
        else
            at = (at + 1) % COUNTED_COMMANDS;
    }
    return &n->commands[at];
}

void kvs_counts_clear(counts *n);

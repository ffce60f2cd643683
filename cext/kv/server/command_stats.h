/* counts.h - how often each command was asked for, and which errors were answered. */
#ifndef FC_KV_SERVER_COMMAND_STATS_H
#define FC_KV_SERVER_COMMAND_STATS_H

#include "fc/kv/keyspace.h"

#define COUNTED_COMMANDS 1024u /* a power of two, several times the number of commands */
#define COUNTED_ERRORS 64u

typedef struct command_count {
    const fc_command *command;
    uint64_t asked, refused, failed, took_us;
} command_count;

typedef struct error_count {
    char code[32];
    uint64_t times;
} error_count;

typedef struct counts {
    command_count commands[COUNTED_COMMANDS]; /* each at the first free place from that of its address on */
    error_count errors[COUNTED_ERRORS];       /* the first words of errors; others than these are not told apart */
} counts;

static inline command_count *count_of(counts *n, const fc_command *c)
{
    uint32_t at = (uint32_t)((uintptr_t)c * 0x9E3779B97F4A7C15ull >> 54);
    while (FC_UNLIKELY(n->commands[at].command != c)) {
        if (!n->commands[at].command)
            n->commands[at].command = c;
        else
            at = (at + 1) % COUNTED_COMMANDS;
    }
    return &n->commands[at];
}

#endif

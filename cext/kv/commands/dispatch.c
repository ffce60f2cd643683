/* Command lookup. At load time, all command tables are merged into one immutable hash table. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/keyspace/internal.h"

#define SLOTS 1024u /* Hash table size: a power of two, several times the number of commands. */
/* The hash table compares only the length and the first and last 8 bytes of a name. Longer names need another check. */
#define HASHED_BYTES 16u

typedef struct name {
    uint64_t first, last; /* Leading and trailing bytes of the name; they may overlap. */
    size_t n;
} name;

typedef struct slot {
    name name;
    const fc_command *command;
} slot;

static const fc_command *const TABLES[] = {
    ks_string_commands, ks_string_range_commands, ks_number_commands,      ks_lcs_commands,
    ks_key_commands,    ks_expire_commands,       ks_scan_commands,        ks_sort_commands,
    ks_dump_commands,   ks_hash_commands,         ks_list_commands,        ks_set_commands,
    ks_zset_commands,   ks_stream_commands,       ks_bitmap_commands,      ks_hyperloglog_commands,
    ks_geo_commands,    ks_database_commands,     ks_hash_expire_commands,
};
static slot by_name[SLOTS];
static const fc_command *sorted_commands[SLOTS];
static char *arity_errors[SLOTS]; /* The arity error message of the command in each slot of by_name. */
static uint32_t command_count;

/* Converts a command name to a case-insensitive lookup key by setting bit 0x20 of each byte, which lowercases ASCII
 * letters. As a harmless side effect, the byte 0x7F matches '_'. */
static inline name read_name(fc_slice text)
{
    const uint64_t lower = 0x2020202020202020ull;
    name name = {0, 0, text.n};
    /* The key is the length with the first and last bytes, which may overlap. It covers a name of up to 16 bytes
     * whole. */
    if (text.n >= 8) {
        memcpy(&name.first, text.p, 8);
        memcpy(&name.last, text.p + text.n - 8, 8);
    } else if (text.n >= 4) {
        memcpy(&name.first, text.p, 4);
        memcpy(&name.last, text.p + text.n - 4, 4);
    } else {
        for (size_t i = 0; i < text.n; i++)
            name.first = name.first << 8 | (uint8_t)text.p[i];
    }
    name.first |= lower;
    name.last |= lower;
    return name;
}

/* Returns the slot that holds `name`, or else the empty slot where it belongs. The table is never full. */
static inline uint32_t find_slot(name name)
{
    /* This is Fibonacci hashing, whose high bits are the best mixed. Collisions probe linearly. */
    uint64_t hash = (name.first ^ name.last * 31) * 0x9E3779B97F4A7C15ull;
    uint32_t i = (uint32_t)(hash >> 40) % SLOTS;
    for (;; i = (i + 1) % SLOTS) {
        const slot *s = &by_name[i];
        if (s->command == NULL)
            return i;
        if (s->name.first == name.first && s->name.last == name.last && s->name.n == name.n)
            return i;
    }
}

static int compare(const void *a, const void *b)
{
    const fc_command *left = *(const fc_command *const *)a;
    const fc_command *right = *(const fc_command *const *)b;
    return strcmp(left->name, right->name);
}

/* Builds the lookup table, the sorted list and the arity errors of all commands at load time. It aborts on a duplicate
 * name or a full table. The priority lets the constructors of the server layer list the commands. */
__attribute__((constructor(101))) static void register_commands(void)
{
    static char error_texts[32768];
    size_t used = 0;
    for (size_t t = 0; t < FC_ARRAY_LEN(TABLES); t++)
        for (const fc_command *c = TABLES[t]; c->name != NULL; c++) {
            name name = read_name((fc_slice){c->name, strlen(c->name)});
            uint32_t i = find_slot(name);
            /* The table is kept at most half full, so that probing stays short. */
            if (by_name[i].command != NULL || command_count == SLOTS / 2)
                abort();
            by_name[i] = (slot){name, c};
            sorted_commands[command_count++] = c;
            arity_errors[i] = error_texts + used;
            int length = snprintf(error_texts + used, sizeof error_texts - used,
                                  "ERR wrong number of arguments for '%s' command", c->name);
            used += (size_t)length + 1;
            if (used > sizeof error_texts)
                abort();
        }
    qsort(sorted_commands, command_count, sizeof *sorted_commands, compare);
}

__attribute__((noinline, cold)) static const fc_command *verify_name(const fc_command *c, fc_slice name)
{
    return c != NULL && fc_arg_is(name, c->name) ? c : NULL;
}

const fc_command *fc_command_find(fc_slice name)
{
    const fc_command *c = by_name[find_slot(read_name(name))].command;
    return FC_LIKELY(name.n <= HASHED_BYTES) ? c : verify_name(c, name);
}

const fc_command *const *fc_commands(uint32_t *count)
{
    *count = command_count;
    return sorted_commands;
}

const char *fc_command_check(const fc_command *c, uint32_t argc)
{
    /* A negative arity is a minimum. */
    bool is_valid = c->arity >= 0 ? argc == (uint32_t)c->arity : argc >= (uint32_t)-c->arity;
    if (FC_LIKELY(is_valid))
        return NULL;
    /* register_commands has formatted the error in advance, and stored it under the command's slot. */
    uint32_t i = find_slot(read_name((fc_slice){c->name, strlen(c->name)}));
    return arity_errors[i];
}

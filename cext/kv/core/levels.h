/* Selection of read consistency and write durability levels. */
#pragma once

#include "server.h"

typedef struct levels {
    fc_kv_read read;
    fc_kv_write write;
} levels;

/* Returns the consistency levels that apply to a client and key. If key.p is NULL, prefix rules are ignored. */
levels kvs_choose_levels(const client *c, fc_slice key);
/* The same, with a shortcut for the common case in which the server's defaults apply. */
static inline levels kvs_levels_of(const client *c, fc_slice key)
{
    const fc_kv_settings *settings = &c->s->settings;
    if (FC_UNLIKELY(settings->rules_count || c->readonly || c->read >= 0 || c->write >= 0))
        return kvs_choose_levels(c, key);
    return (levels){settings->read, settings->write};
}
/* Returns the strictest read and write consistency levels among `l` and those that apply to each of the command's
 * keys. */
levels kvs_strictest_levels(const client *c, levels l, const fc_command *command, const fc_slice *args, uint32_t argc);

/* Returns the read and write levels of a keyspace command. If prefix rules give its keys different levels, the
 * strictest ones apply. */
static inline levels levels_of_command(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    uint32_t first_key = fc_command_first_key(command);
    levels of_first_key = kvs_levels_of(c, first_key ? args[first_key] : (fc_slice){NULL, 0});
    bool has_other_keys = FC_UNLIKELY(c->s->settings.rules_count) && !has_fixed_key(command);
    return has_other_keys ? kvs_strictest_levels(c, of_first_key, command, args, argc) : of_first_key;
}

/* A level set with the CONSISTENCY command overrides the prefix rules, which override the server's defaults. */
#include <stdlib.h>

#include "command_table.h"
#include "fc/kv/args.h"
#include "levels.h"

static const fc_kv_rule *find_rule(const fc_kv_settings *settings, fc_slice key)
{
    for (uint32_t i = 0; i < settings->rules_count; i++)
        if (fc_arg_starts_with(key, settings->rules[i].prefix))
            return &settings->rules[i];
    return NULL;
}

/* The connection's own levels override the key's prefix rule, which overrides the server's defaults. A negative level
 * is unset. */
levels kvs_choose_levels(const client *c, fc_slice key)
{
    const fc_kv_settings *settings = &c->s->settings;
    levels chosen = {settings->read, settings->write};
    const fc_kv_rule *rule = key.p ? find_rule(settings, key) : NULL;
    if (rule && rule->read >= 0)
        chosen.read = (fc_kv_read)rule->read;
    if (rule && rule->write >= 0)
        chosen.write = (fc_kv_write)rule->write;
    if (c->read >= 0)
        chosen.read = (fc_kv_read)c->read;
    if (c->write >= 0)
        chosen.write = (fc_kv_write)c->write;
    if (c->readonly)
        chosen.read = FC_KV_ANY;
    return chosen;
}

/* Returns the strictest levels among `strictest` and those of each of the command's keys. Stricter levels have lower
 * values. If memory is exhausted, the strictest possible ones are used. */
levels kvs_strictest_levels(const client *c, levels strictest, const fc_command *command, const fc_slice *args,
                            uint32_t argc)
{
    uint32_t *positions = malloc(argc * sizeof *positions);
    if (!positions)
        return (levels){FC_KV_LINEARIZABLE, FC_KV_FLUSHED};
    int key_count = kvs_command_keys(command, args, argc, positions, argc);
    for (int i = 0; i < key_count; i++) {
        levels of_key = kvs_levels_of(c, args[positions[i]]);
        if (of_key.read < strictest.read)
            strictest.read = of_key.read;
        if (of_key.write < strictest.write)
            strictest.write = of_key.write;
    }
    free(positions);
    return strictest;
}

/* A level set with the CONSISTENCY command overrides the prefix rules, which override the server's defaults. */
#include <stdlib.h>

#include "command_table.h"
#include "fc/kv/args.h"
#include "levels.h"

static const fc_kv_rule *find_rule(const fc_kv_settings *o, fc_slice key)
{
    for (uint32_t i = 0; i < o->rules_count; i++)
        if (fc_arg_starts_with(key, o->rules[i].prefix))
            return &o->rules[i];
    return NULL;
}

levels kvs_choose_levels(const client *c, fc_slice key)
{
    const fc_kv_settings *o = &c->s->settings;
    const fc_kv_rule *rule = FC_UNLIKELY(o->rules_count) && key.p ? find_rule(o, key) : NULL;
    return (levels){
        .read = (fc_kv_read)(c->readonly               ? FC_KV_ANY
                             : c->read >= 0            ? c->read
                             : rule && rule->read >= 0 ? rule->read
                                                       : (int)o->read),
        .write = (fc_kv_write)(c->write >= 0              ? c->write
                               : rule && rule->write >= 0 ? rule->write
                                                          : (int)o->write),
    };
}

levels kvs_strictest_levels(const client *c, levels l, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    uint32_t *at = malloc(argc * sizeof *at);
    if (!at)
        return (levels){FC_KV_LINEARIZABLE, FC_KV_FLUSHED};
    for (int i = 0, n = kvs_command_keys(command, args, argc, at, argc); i < n; i++) {
        levels one = kvs_levels_of(c, args[at[i]]);
        l = (levels){one.read < l.read ? one.read : l.read, one.write < l.write ? one.write : l.write};
    }
    free(at);
    return l;
}

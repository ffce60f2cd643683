/* Lookup of command specifications, and of the keys in a request. */
#include "spec.h"

#include "kv/server/commands/once.h"
#include "kv/server/reply.h"

#define SLOTS 1024u /* Hash table size: a power of two, several times the number of commands. */

const char *const kvs_spec_flag_names[] = {
    "write",    "readonly",     "denyoom",      "admin",  "pubsub", "noscript", "blocking",          "loading",
    "stale",    "skip_monitor", "skip_slowlog", "asking", "fast",   "no_auth",  "no_mandatory_keys", "no_async_loading",
    "no_multi", "movablekeys",  "allow_busy",   NULL};
const char *const kvs_category_names[] = {
    "keyspace", "read",        "write",      "set",         "sortedset", "list",  "hash", "string",
    "bitmap",   "hyperloglog", "geo",        "stream",      "pubsub",    "admin", "fast", "slow",
    "blocking", "dangerous",   "connection", "transaction", "scripting", NULL};
const char *const kvs_key_flag_names[] = {"RO",     "RW",     "OW",      "RM",         "access",         "update",
                                          "insert", "delete", "not_key", "incomplete", "variable_flags", NULL};

static const command_spec *by_name[SLOTS]; /* Without subcommands. */
static uint32_t data_count;

static const command_spec **find_slot(fc_slice name)
{
    uint32_t hash = 0;
    for (size_t i = 0; i < name.n && i < 32; i++)
        hash = hash * 31 + (uint8_t)fc_ascii_lower(name.p[i]);
    while (by_name[hash % SLOTS] && !arg_is(name, by_name[hash % SLOTS]->name))
        hash++;
    return &by_name[hash % SLOTS];
}

__attribute__((constructor)) static void register_specs(void)
{
    while (kvs_data_specs[data_count].name)
        data_count++;
    const command_spec *spec;
    for (uint32_t id = 0; (spec = kvs_spec_at(id)); id++) {
        const command_spec **slot = find_slot((fc_slice){spec->name, strlen(spec->name)});
        if (*slot || id == SPECS_MAX)
            abort();
        if (!spec->arity)
            *slot = spec;
    }
}

const command_spec *kvs_spec_at(uint32_t id)
{
    const command_spec *spec = id < data_count ? &kvs_data_specs[id] : &kvs_server_specs[id - data_count];
    return spec->name ? spec : NULL;
}

uint32_t kvs_spec_id(const command_spec *spec)
{
    size_t data_id = ((uintptr_t)spec - (uintptr_t)kvs_data_specs) / sizeof *spec;
    return data_id < data_count ? (uint32_t)data_id : data_count + (uint32_t)(spec - kvs_server_specs);
}

uint32_t kvs_spec_subcommands(const command_spec *spec)
{
    uint32_t count = 0;
    while (!spec->arity && spec[count + 1].arity)
        count++;
    return count;
}

static const command_spec *find_subcommand(const command_spec *parent, fc_slice name)
{
    for (const command_spec *spec = parent + 1; spec->arity; spec++)
        if (arg_is(name, spec->name + strlen(parent->name) + 1))
            return spec;
    return NULL;
}

const command_spec *kvs_spec_find(fc_slice name)
{
    const char *bar = name.n ? memchr(name.p, '|', name.n) : NULL;
    size_t n = bar ? (size_t)(bar - name.p) : name.n;
    const command_spec *spec = *find_slot((fc_slice){name.p, n});
    return spec && bar ? find_subcommand(spec, (fc_slice){bar + 1, name.n - n - 1}) : spec;
}

const command_spec *kvs_spec_of(const fc_slice *args, uint32_t argc)
{
    const command_spec *spec = *find_slot(args[0]);
    return spec && spec[1].arity && argc > 1 ? find_subcommand(spec, args[1]) : spec;
}

uint32_t kvs_spec_categories(const command_spec *spec)
{
    uint32_t flags = spec->flags;
    return spec->categories | (flags & SPEC_WRITE ? CAT_WRITE : 0) |
           (flags & SPEC_READONLY && !(spec->categories & CAT_SCRIPTING) ? CAT_READ : 0) |
           (flags & SPEC_ADMIN ? CAT_ADMIN | CAT_DANGEROUS : 0) | (flags & SPEC_PUBSUB ? CAT_PUBSUB : 0) |
           (flags & SPEC_BLOCKING ? CAT_BLOCKING : 0) | (flags & SPEC_FAST ? CAT_FAST : CAT_SLOW);
}

uint32_t kvs_category_find(fc_slice name)
{
    for (uint32_t i = 0; kvs_category_names[i]; i++)
        if (arg_is(name, kvs_category_names[i]))
            return 1u << i;
    return 0;
}

/* --- keys --------------------------------------------------------------------------------------------------------- */

bool kvs_spec_keys(const command_spec *spec, const fc_slice *args, uint32_t argc, key_visitor *v)
{
    if (spec->find_keys) {
        spec->find_keys(args, argc, v);
        return true;
    }
    for (const key_spec *k = spec->keys; k < spec->keys + KEY_SPECS_MAX && k->flags; k++) {
        int64_t first = k->index, last = k->last < 0 ? (int64_t)argc + k->last : first + k->last, count;
        if (k->search > SEARCH_COUNTED || (k->flags & KEY_NOT_KEY))
            continue;
        if (k->search == SEARCH_COUNTED) {
            if (first >= argc || !arg_number(args[first], &count) || count < 0 || count >= argc - first)
                return false;
            last = first++ + count;
        }
        for (int64_t i = first; i <= last && i < argc; i += k->step)
            v->visit(v, &args[i], k->flags);
    }
    return true;
}

/* The functions below step over the values of options as the commands do. Searching for a keyword is not enough: a
 * value that is spelled like the keyword could hide a key from access control. */

void kvs_find_set_keys(const fc_slice *args, uint32_t argc, key_visitor *v)
{
    bool reads = false;
    for (uint32_t i = 3; i < argc; i++)
        reads |= arg_is(args[i], "get") || arg_is(args[i], "ifeq");
    v->visit(v, &args[1], reads ? KEY_RW | KEY_ACCESS | KEY_UPDATE : KEY_OW | KEY_UPDATE);
}

void kvs_find_bitfield_keys(const fc_slice *args, uint32_t argc, key_visitor *v)
{
    uint32_t i = 2;
    while (i < argc && (arg_is(args[i], "get") || arg_is(args[i], "overflow")))
        i += arg_is(args[i], "get") ? 3 : 2;
    v->visit(v, &args[1], i == argc ? KEY_RO | KEY_ACCESS : KEY_RW | KEY_ACCESS | KEY_UPDATE);
}

void kvs_find_sort_keys(const fc_slice *args, uint32_t argc, key_visitor *v)
{
    const fc_slice *store = NULL;
    v->visit(v, &args[1], KEY_RO | KEY_ACCESS);
    for (uint32_t i = 2; i + 1 < argc; i++) {
        bool by = arg_is(args[i], "by");
        if (arg_is(args[i], "limit")) {
            i += 2;
        } else if (arg_is(args[i], "store")) {
            store = &args[++i];
        } else if (by || arg_is(args[i], "get")) {
            i++;
            if (!v->pattern_option && (!by || memchr(args[i].p, '*', args[i].n)))
                v->pattern_option = by ? "BY" : "GET";
        }
    }
    if (store && arg_is(args[0], "sort"))
        v->visit(v, store, KEY_OW | KEY_UPDATE);
}

void kvs_find_georadius_keys(const fc_slice *args, uint32_t argc, key_visitor *v)
{
    v->visit(v, &args[1], KEY_RO | KEY_ACCESS);
    for (uint32_t i = 5; i + 1 < argc; i++)
        if (arg_is(args[i], "store") || arg_is(args[i], "storedist"))
            v->visit(v, &args[++i], KEY_OW | KEY_UPDATE);
}

void kvs_find_xread_keys(const fc_slice *args, uint32_t argc, key_visitor *v)
{
    uint32_t i = 1;
    while (i < argc && !arg_is(args[i], "streams"))
        i += arg_is(args[i], "group") ? 3 : arg_is(args[i], "noack") ? 1 : 2;
    for (uint32_t left = i < argc ? (argc - i - 1) / 2 : 0; left; left--)
        v->visit(v, &args[++i], KEY_RO | KEY_ACCESS);
}

void kvs_find_once_keys(const fc_slice *args, uint32_t argc, key_visitor *v)
{
    const command_spec *inner = kvs_spec_of(args + ONCE_INNER, argc - ONCE_INNER);
    if (inner && inner->find_keys != kvs_find_once_keys)
        kvs_spec_keys(inner, args + ONCE_INNER, argc - ONCE_INNER, v);
}

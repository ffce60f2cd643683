/* An index of all commands and subcommands by name and by ID. */
#include "spec.h"
#include "reply.h"

#define SLOTS (4 * SPECS_MAX)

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

static const fc_command *by_id[1 + SPECS_MAX]; /* Indexed by ID + 1. The first element is NULL. */
static uint16_t by_name[SLOTS];                /* Indexes of by_id. */
static uint16_t spec_count;

/* Returns the element of by_name that has this case-insensitive name, or else the empty one where it belongs. */
static uint16_t *find_slot(fc_slice name)
{
    uint32_t hash = 0;
    /* The name comes from a client and may be huge, so only its start is hashed. Collisions use linear probing. */
    for (size_t i = 0; i < name.n && i < 32; i++)
        hash = hash * 31 + (uint8_t)fc_ascii_lower(name.p[i]);
    while (by_name[hash % SLOTS] && !arg_is(name, by_id[by_name[hash % SLOTS]]->name))
        hash++;
    return &by_name[hash % SLOTS];
}

static uint16_t *slot_of(const fc_command *spec) { return find_slot((fc_slice){spec->name, strlen(spec->name)}); }

/* Gives a command the next ID, and its subcommands the following ones. A duplicate name or a full table aborts. */
static void add_spec(const fc_command *spec)
{
    if (*slot_of(spec) || spec_count == SPECS_MAX)
        abort();
    by_id[++spec_count] = spec;
    *slot_of(spec) = spec_count;
    for (uint32_t i = 0; i < kvs_spec_subcommands(spec); i++)
        add_spec(&spec->subcommands[i]);
}

/* Assigns IDs to all commands and subcommands. Where a command has a keyless handler, that row is used, because it
 * declares all the subcommands. */
void kvs_index_specs(void)
{
    const fc_command *all[SPECS_MAX];
    uint32_t count = kvs_list_commands(all, SPECS_MAX);
    for (uint32_t i = 0; i < count; i++) {
        const server_command *keyless = kvs_find_keyless(all[i]);
        add_spec(keyless ? &keyless->c : all[i]);
    }
    FOR_HOOKS (f, kvs_features, intercepted_commands)
        for (const fc_command *c = (*f)->intercepted_commands; c->name; c++)
            add_spec(c);
}

const fc_command *kvs_spec_at(uint32_t id) { return id < spec_count ? by_id[id + 1] : NULL; }

uint32_t kvs_spec_id(const fc_command *spec) { return *slot_of(spec) - 1u; }

const fc_command *kvs_spec_find(fc_slice name) { return by_id[*find_slot(name)]; }

uint32_t kvs_spec_subcommands(const fc_command *spec)
{
    uint32_t count = 0;
    while (spec->subcommands && spec->subcommands[count].arity)
        count++;
    return count;
}

const fc_command *kvs_find_subcommand(const fc_command *parent, fc_slice word)
{
    for (const fc_command *row = parent->subcommands; row && row->name; row++)
        if (arg_is(word, row->name + strlen(parent->name) + 1))
            return row;
    return NULL;
}

const fc_command *kvs_spec_of(const fc_slice *args, uint32_t argc)
{
    const fc_command *spec = kvs_spec_find(args[0]);
    if (!spec || is_subcommand(spec))
        return NULL;
    return argc > 1 && kvs_spec_subcommands(spec) ? kvs_find_subcommand(spec, args[1]) : spec;
}

/* Returns a command's ACL categories (CAT_*): those that it declares, and those that its flags imply in Redis. */
uint32_t kvs_spec_categories(const fc_command *spec)
{
    uint32_t flags = reported_flags(spec);
    uint32_t categories = spec->categories;
    if (flags & FC_COMMAND_WRITES)
        categories |= CAT_WRITE;
    /* As in Redis, read-only scripts such as EVAL_RO are not in @read. */
    if ((flags & FC_COMMAND_READS) && !(spec->categories & CAT_SCRIPTING))
        categories |= CAT_READ;
    if (flags & FC_COMMAND_ADMIN)
        categories |= CAT_ADMIN | CAT_DANGEROUS;
    if (flags & FC_COMMAND_PUBSUB)
        categories |= CAT_PUBSUB;
    if (flags & FC_COMMAND_BLOCKS)
        categories |= CAT_BLOCKING;
    categories |= (flags & FC_COMMAND_FAST) ? CAT_FAST : CAT_SLOW;
    return categories;
}

uint32_t kvs_category_find(fc_slice name)
{
    for (uint32_t i = 0; kvs_category_names[i]; i++)
        if (arg_is(name, kvs_category_names[i]))
            return 1u << i;
    return 0;
}

/* Visits the keys of a request as fc_command_visit_keys does. For a wrapper (ONCE), it visits those of the wrapped
 * command, and always returns true. */
bool kvs_spec_keys(const fc_command *spec, const fc_slice *args, uint32_t argc, fc_key_visitor *v)
{
    if (!is_wrapper(spec))
        return fc_command_visit_keys(spec, args, argc, v);
    const fc_command *inner = kvs_spec_of(args + WRAPPED_AT, argc - WRAPPED_AT);
    if (inner)
        fc_command_visit_keys(inner, args + WRAPPED_AT, argc - WRAPPED_AT, v);
    return true;
}

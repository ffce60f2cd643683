/* Finds the keys among the arguments of a request. */
#include "kv/keyspace/internal.h"
#include "rows.h"

bool fc_command_visit_keys(const fc_command *c, const fc_slice *args, uint32_t argc, fc_key_visitor *v)
{
    if (c->find_keys) {
        c->find_keys(args, argc, v);
        return true;
    }
    for (const fc_key_spec *k = c->keys; k < c->keys + FC_KEY_SPECS_MAX && k->flags; k++) {
        if (k->search > FC_SEARCH_COUNTED || (k->flags & KEY_NOT_KEY))
            continue;
        int64_t first = k->index;
        int64_t last = k->last < 0 ? (int64_t)argc + k->last : first + k->last;
        if (k->search == FC_SEARCH_COUNTED) {
            /* The argument at `first` is the number of keys that follow it. */
            int64_t count;
            if (first >= argc || !ks_read_integer(args[first], &count))
                return false;
            if (count < 0 || count >= argc - first)
                return false;
            last = first + count;
            first++;
        }
        for (int64_t i = first; i <= last && i < argc; i += k->step)
            v->visit(v, &args[i], k->flags);
    }
    return true;
}

typedef struct index_collector {
    fc_key_visitor visitor;
    const fc_slice *args;
    uint32_t argc, *at, count, capacity;
} index_collector;

static void collect_index(fc_key_visitor *v, const fc_slice *key, uint16_t flags)
{
    index_collector *collector = FC_CONTAINER_OF(v, index_collector, visitor);
    uint32_t index = (uint32_t)(key - collector->args);
    if (index < collector->argc &&
        collector->count < collector->capacity) /* Routing may precede the check of the arity. */
        collector->at[collector->count++] = index;
}

int fc_command_keys(const fc_command *c, const fc_slice *args, uint32_t argc, uint32_t *at, uint32_t capacity)
{
    index_collector collector = {
        .visitor.visit = collect_index, .args = args, .argc = argc, .at = at, .capacity = capacity};
    return fc_command_visit_keys(c, args, argc, &collector.visitor) ? (int)collector.count : -1;
}

/* The functions below step over the values of options as the commands do. Searching for a keyword is not enough: a
 * value that is spelled like the keyword could hide a key from access control. */

void ks_find_set_keys(const fc_slice *args, uint32_t argc, fc_key_visitor *v)
{
    bool reads = false;
    for (uint32_t i = 3; i < argc; i++)
        reads |= fc_arg_is(args[i], "get") || fc_arg_is(args[i], "ifeq");
    v->visit(v, &args[1], reads ? KEY_RW | KEY_ACCESS | KEY_UPDATE : KEY_OW | KEY_UPDATE);
}

void ks_find_bitfield_keys(const fc_slice *args, uint32_t argc, fc_key_visitor *v)
{
    uint32_t i = 2;
    while (i < argc && (fc_arg_is(args[i], "get") || fc_arg_is(args[i], "overflow")))
        i += fc_arg_is(args[i], "get") ? 3 : 2;
    bool only_reads = i == argc;
    v->visit(v, &args[1], only_reads ? KEY_RO | KEY_ACCESS : KEY_RW | KEY_ACCESS | KEY_UPDATE);
}

void ks_find_sort_keys(const fc_slice *args, uint32_t argc, fc_key_visitor *v)
{
    const fc_slice *store = NULL;
    v->visit(v, &args[1], KEY_RO | KEY_ACCESS);
    for (uint32_t i = 2; i + 1 < argc; i++) {
        bool by = fc_arg_is(args[i], "by");
        if (fc_arg_is(args[i], "limit")) {
            i += 2;
        } else if (fc_arg_is(args[i], "store")) {
            i++;
            store = &args[i];
        } else if (by || fc_arg_is(args[i], "get")) {
            i++;
            bool reads_other_keys = !by || memchr(args[i].p, '*', args[i].n);
            if (!v->pattern_option && reads_other_keys)
                v->pattern_option = by ? "BY" : "GET";
        }
    }
    if (store && fc_arg_is(args[0], "sort"))
        v->visit(v, store, KEY_OW | KEY_UPDATE);
}

void ks_find_georadius_keys(const fc_slice *args, uint32_t argc, fc_key_visitor *v)
{
    v->visit(v, &args[1], KEY_RO | KEY_ACCESS);
    for (uint32_t i = 5; i + 1 < argc; i++) {
        if (fc_arg_is(args[i], "store") || fc_arg_is(args[i], "storedist")) {
            i++;
            v->visit(v, &args[i], KEY_OW | KEY_UPDATE);
        }
    }
}

void ks_find_xread_keys(const fc_slice *args, uint32_t argc, fc_key_visitor *v)
{
    uint32_t i = 1;
    while (i < argc && !fc_arg_is(args[i], "streams")) {
        if (fc_arg_is(args[i], "group"))
            i += 3;
        else if (fc_arg_is(args[i], "noack"))
            i += 1;
        else
            i += 2;
    }
    if (i >= argc)
        return;
    /* STREAMS is followed by the keys, and then by as many IDs. */
    uint32_t key_count = (argc - i - 1) / 2;
    for (uint32_t n = 1; n <= key_count; n++)
        v->visit(v, &args[i + n], KEY_RO | KEY_ACCESS);
}

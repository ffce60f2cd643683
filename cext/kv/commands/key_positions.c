/* Finds the keys among the arguments of a request. */
#include "kv/keyspace/internal.h"
#include "rows.h"

/* Calls the visitor for each key among a request's arguments, as the command's key specifications locate them. A
 * command whose keys depend on its options has its own finder. Returns false if a numkeys argument is invalid. */
bool fc_command_visit_keys(const fc_command *command, const fc_slice *args, uint32_t argc, fc_key_visitor *visitor)
{
    if (command->find_keys) {
        command->find_keys(args, argc, visitor);
        return true;
    }
    /* A specification without flags ends the list. */
    for (const fc_key_spec *spec = command->keys; spec < command->keys + FC_KEY_SPECS_MAX && spec->flags; spec++) {
        bool has_known_position = spec->search == FC_SEARCH_RANGE || spec->search == FC_SEARCH_COUNTED;
        if (!has_known_position || (spec->flags & KEY_NOT_KEY))
            continue;
        int64_t first = spec->index;
        /* A negative spec->last counts from the end of the request, and any other from the first key. */
        int64_t last = spec->last < 0 ? (int64_t)argc + spec->last : first + spec->last;
        if (spec->search == FC_SEARCH_COUNTED) {
            /* The argument at `first` is the number of keys that follow it. */
            int64_t numkeys;
            if (first >= argc || !ks_read_integer(args[first], &numkeys))
                return false;
            if (numkeys < 0 || numkeys >= argc - first)
                return false;
            last = first + numkeys;
            first++;
        }
        for (int64_t i = first; i <= last && i < argc; i += spec->step)
            visitor->visit(visitor, &args[i], spec->flags);
    }
    return true;
}

typedef struct index_collector {
    fc_key_visitor visitor;
    const fc_slice *args;
    uint32_t argc, *at, count, capacity;
} index_collector;

/* Records the position of a key among the arguments, while there is space for it. */
static void collect_index(fc_key_visitor *v, const fc_slice *key, uint16_t flags)
{
    index_collector *collector = FC_CONTAINER_OF(v, index_collector, visitor);
    uint32_t index = (uint32_t)(key - collector->args);
    /* Routing may precede the check of the arity, so the key may lie beyond the arguments. */
    if (index < collector->argc && collector->count < collector->capacity)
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

/* Visits the key of BITFIELD, as read-only if the command has nothing but `GET type offset` and `OVERFLOW mode`. */
void ks_find_bitfield_keys(const fc_slice *args, uint32_t argc, fc_key_visitor *v)
{
    uint32_t i = 2;
    while (i < argc && (fc_arg_is(args[i], "get") || fc_arg_is(args[i], "overflow")))
        i += fc_arg_is(args[i], "get") ? 3 : 2;
    bool only_reads = i == argc;
    v->visit(v, &args[1], only_reads ? KEY_RO | KEY_ACCESS : KEY_RW | KEY_ACCESS | KEY_UPDATE);
}

/* Visits the source and the destination of SORT. The keys that a BY or GET pattern reads cannot be listed, so the
 * visitor only learns the option's name. */
void ks_find_sort_keys(const fc_slice *args, uint32_t argc, fc_key_visitor *v)
{
    const fc_slice *destination = NULL;
    v->visit(v, &args[1], KEY_RO | KEY_ACCESS);
    for (uint32_t i = 2; i + 1 < argc; i++) {
        bool is_by = fc_arg_is(args[i], "by");
        if (fc_arg_is(args[i], "limit")) {
            i += 2;
        } else if (fc_arg_is(args[i], "store")) {
            i++;
            destination = &args[i];
        } else if (is_by || fc_arg_is(args[i], "get")) {
            i++;
            bool reads_other_keys = !is_by || memchr(args[i].p, '*', args[i].n);
            if (!v->pattern_option && reads_other_keys)
                v->pattern_option = is_by ? "BY" : "GET";
        }
    }
    if (destination && fc_arg_is(args[0], "sort")) /* SORT_RO does not accept STORE. */
        v->visit(v, destination, KEY_OW | KEY_UPDATE);
}

/* Visits the source of a GEORADIUS command, and the key after each STORE or STOREDIST. The options start at args[5] or
 * later. */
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

/* Visits the keys of XREAD or XREADGROUP. It skips the values of options, because one of them could be spelled
 * "streams". */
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

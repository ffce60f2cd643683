/* COMMAND and its subcommands, with which clients discover commands and their key positions. */
#include <stdio.h>
#include <string.h>

#include "fc/base/glob.h"
#include "introspection.h"
#include "kv/commands/rows.h"
#include "kv/core/reply.h"
#include "kv/core/spec.h"

static fc_slice name_of(const fc_command *spec) { return (fc_slice){spec->name, strlen(spec->name)}; }

/* Returns the specification if this server implements the command, or NULL. Leaderless keys have commands of their own,
 * which exist only on a node that has such keys. */
static const fc_command *if_listed(const server *s, const fc_command *spec)
{
    if (!spec || s->settings.spaces_count)
        return spec;
    fc_slice parent_name = {spec->name, strcspn(spec->name, "|")};
    return kvs_command_find(parent_name) ? spec : NULL;
}

/* Fills `to` with the specifications of all commands, without subcommands, and returns their number. */
static uint32_t list_specs(const server *s, const fc_command *to[SPECS_MAX])
{
    uint32_t count = 0;
    for (uint32_t id = 0; kvs_spec_at(id); id++) {
        const fc_command *spec = kvs_spec_at(id);
        if (!is_subcommand(spec) && if_listed(s, spec))
            to[count++] = spec;
    }
    return count;
}

void kvs_put_command_names(server *s, uint32_t categories, fc_slice pattern)
{
    fc_resp_out *out = &s->out;
    const fc_command *chosen[SPECS_MAX];
    uint32_t count = 0;
    for (uint32_t id = 0; kvs_spec_at(id); id++) {
        const fc_command *spec = kvs_spec_at(id);
        if ((kvs_spec_categories(spec) & categories) && fc_glob(pattern, name_of(spec), /*ignore_case=*/true) &&
            if_listed(s, spec))
            chosen[count++] = spec;
    }
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, count);
    for (uint32_t i = 0; i < count; i++)
        kvs_reply_text(out, chosen[i]->name);
}

/* --- COMMAND INFO ------------------------------------------------------------------------------------------------- */

/* Writes the names of the bits that are set, each after `prefix`. Bits without a name are left out. */
static void put_bits(fc_resp_out *out, uint32_t bits, const char *prefix, const char *const *names)
{
    uint32_t count = 0;
    for (uint32_t i = 0; names[i]; i++)
        if (bits & (1u << i))
            count++;
    fc_resp_put_aggregate(out, FC_RESP_SET, count);
    for (uint32_t i = 0; names[i]; i++) {
        if (!(bits & (1u << i)))
            continue;
        char text[32];
        int length = snprintf(text, sizeof text, "%s%s", prefix, names[i]);
        fc_resp_put_simple(out, text, (size_t)length);
    }
}

/* Writes a set of the words in `tips`, each of which ends with a space. */
static void put_tips(fc_resp_out *out, const char *tips)
{
    uint32_t count = 0;
    for (const char *p = tips; *p; p++)
        count += *p == ' ';
    fc_resp_put_aggregate(out, FC_RESP_SET, count);
    while (*tips) {
        size_t length = strcspn(tips, " ");
        fc_resp_put_blob(out, tips, length);
        tips += length + 1;
    }
}

/* Starts one of the two steps of a key specification, whose details have `fields` entries. */
static void begin_step(fc_resp_out *out, const char *step, const char *type, uint32_t fields)
{
    kvs_reply_text(out, step);
    fc_resp_put_aggregate(out, FC_RESP_MAP, 2);
    put_text_field(out, "type", type);
    PUT_TEXT(out, "spec");
    fc_resp_put_aggregate(out, FC_RESP_MAP, fields);
}

/* Writes a key specification in the format of COMMAND INFO: where the search for keys begins, and how they are found
 * from there. */
static void put_key_spec(fc_resp_out *out, const fc_key_spec *key_spec)
{
    fc_resp_put_aggregate(out, FC_RESP_MAP, 3);
    PUT_TEXT(out, "flags");
    put_bits(out, key_spec->flags, "", kvs_key_flag_names);
    if (key_spec->search == FC_SEARCH_UNKNOWN) {
        begin_step(out, "begin_search", "unknown", /*fields=*/0);
        begin_step(out, "find_keys", "unknown", /*fields=*/0);
        return;
    }
    if (key_spec->keyword) {
        begin_step(out, "begin_search", "keyword", /*fields=*/2);
        put_text_field(out, "keyword", key_spec->keyword);
        put_integer_field(out, "startfrom", key_spec->index);
    } else {
        begin_step(out, "begin_search", "index", /*fields=*/1);
        put_integer_field(out, "index", key_spec->index);
    }
    if (key_spec->search == FC_SEARCH_COUNTED) {
        begin_step(out, "find_keys", "keynum", /*fields=*/3);
        put_integer_field(out, "keynumidx", 0);
        put_integer_field(out, "firstkey", 1);
        put_integer_field(out, "keystep", key_spec->step);
    } else {
        begin_step(out, "find_keys", "range", /*fields=*/3);
        put_integer_field(out, "lastkey", key_spec->last);
        put_integer_field(out, "keystep", key_spec->step);
        put_integer_field(out, "limit", key_spec->limit);
    }
}

/* Writes a command's entry of COMMAND INFO, or null if `spec` is NULL. */
static void put_info(fc_resp_out *out, const fc_command *spec)
{
    if (!spec) {
        fc_resp_put_null(out);
        return;
    }
    /* Clients of earlier Redis versions know only one range of keys, which covers the keys at fixed positions. */
    int first = 0;
    int last = 0;
    int step = 0;
    uint32_t flags = reported_flags(spec);
    uint32_t key_spec_count = 0;
    for (; key_spec_count < FC_KEY_SPECS_MAX && spec->keys[key_spec_count].flags; key_spec_count++) {
        const fc_key_spec *key_spec = &spec->keys[key_spec_count];
        if (key_spec->search != FC_SEARCH_RANGE) {
            flags |= FC_COMMAND_MOVABLEKEYS;
            continue;
        }
        /* A further spec, as for the second key of RENAME, extends the range. Its distance becomes the step. */
        bool extends_range = first != 0 && key_spec->index > last;
        step = extends_range ? key_spec->index - last : key_spec->step;
        if (first == 0)
            first = key_spec->index;
        /* A negative `last` counts from the end of the arguments, and any other from the spec's first key. */
        last = key_spec->last < 0 ? key_spec->last : key_spec->index + key_spec->last;
    }
    uint32_t subcommands = kvs_spec_subcommands(spec);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 10);
    kvs_reply_text(out, spec->name);
    fc_resp_put_integer(out, spec->arity);
    put_bits(out, flags, "", kvs_spec_flag_names);
    fc_resp_put_integer(out, first);
    fc_resp_put_integer(out, last);
    fc_resp_put_integer(out, step);
    put_bits(out, kvs_spec_categories(spec), "@", kvs_category_names);
    put_tips(out, spec->tips ? spec->tips : "");
    fc_resp_put_aggregate(out, FC_RESP_SET, key_spec_count);
    for (uint32_t i = 0; i < key_spec_count; i++)
        put_key_spec(out, &spec->keys[i]);
    /* As in Redis, an empty list of subcommands is sent as a set. */
    fc_resp_put_aggregate(out, subcommands ? FC_RESP_ARRAY : FC_RESP_SET, subcommands);
    for (uint32_t i = 0; i < subcommands; i++)
        put_info(out, &spec->subcommands[i]);
}

/* --- COMMAND DOCS ------------------------------------------------------------------------------------------------- */

/* Writes the entry for `row`, which is the command `c` or one of its subcommands. These share its summary. */
static void put_doc(fc_resp_out *out, const fc_command *c, const fc_command *row, bool has_subcommands)
{
    kvs_reply_text(out, row->name);
    fc_resp_put_aggregate(out, FC_RESP_MAP, 4 + has_subcommands); /* The caller writes the subcommands. */
    put_text_field(out, "summary", c->summary);
    put_text_field(out, "since", c->since);
    put_text_field(out, "group", c->group);
    PUT_TEXT(out, "arguments");
    kvs_put_arguments(out, row->syntax ? (fc_slice){row->syntax, strlen(row->syntax)} : (fc_slice){"", 0});
}

/* Writes a command's entry of COMMAND DOCS, with those of its subcommands that have a syntax. */
static void put_docs(fc_resp_out *out, const fc_command *c)
{
    const fc_command *subcommands = kvs_spec_find(name_of(c))->subcommands;
    uint32_t count = 0;
    put_doc(out, c, c, subcommands);
    if (!subcommands)
        return;
    PUT_TEXT(out, "subcommands");
    for (const fc_command *row = subcommands; row->name; row++)
        count += row->syntax != NULL;
    fc_resp_put_aggregate(out, FC_RESP_MAP, count);
    for (const fc_command *row = subcommands; row->name; row++)
        if (row->syntax)
            put_doc(out, c, row, /*has_subcommands=*/false);
}

/* Writes the entry for a name such as "get" or "config|get", unless `out` is NULL. Returns whether there is one. */
static bool put_docs_by_name(fc_resp_out *out, fc_slice name)
{
    const char *bar = memchr(name.p, '|', name.n);
    size_t length = bar ? (size_t)(bar - name.p) : name.n;
    const fc_command *c = kvs_command_find((fc_slice){name.p, length});
    if (!c)
        return false;
    if (!bar) {
        if (out)
            put_docs(out, c);
        return true;
    }
    fc_slice subcommand = {bar + 1, name.n - length - 1};
    const fc_command *row = kvs_find_subcommand(kvs_spec_find(name_of(c)), subcommand);
    if (!row || !row->syntax) /* A subcommand without a syntax has nothing to document. */
        return false;
    if (out)
        put_doc(out, c, row, /*has_subcommands=*/false);
    return true;
}

void kvs_put_command_docs(fc_resp_out *out)
{
    const fc_command *all[SPECS_MAX];
    uint32_t count = kvs_list_commands(all, SPECS_MAX);
    fc_resp_put_aggregate(out, FC_RESP_MAP, count);
    for (uint32_t i = 0; i < count; i++)
        put_docs(out, all[i]);
}

/* Replies to COMMAND DOCS with names. Unknown names are left out, so a first pass counts the others. */
static void docs(fc_resp_out *out, const fc_slice *names, uint32_t name_count)
{
    uint32_t known_count = 0;
    for (uint32_t i = 0; i < name_count; i++)
        known_count += put_docs_by_name(NULL, names[i]);
    fc_resp_put_aggregate(out, FC_RESP_MAP, known_count);
    for (uint32_t i = 0; i < name_count && !out->failed; i++)
        put_docs_by_name(out, names[i]);
}

/* --- COMMAND GETKEYS ---------------------------------------------------------------------------------------------- */

typedef struct key_writer {
    fc_key_visitor visitor;
    fc_resp_out *out; /* NULL to only count the keys. */
    bool with_flags;
    uint32_t count;
} key_writer;

static void put_key(fc_key_visitor *v, const fc_slice *key, uint16_t flags)
{
    key_writer *w = FC_CONTAINER_OF(v, key_writer, visitor);
    w->count++;
    if (!w->out) /* This pass only counts the keys. */
        return;
    if (w->with_flags)
        fc_resp_put_aggregate(w->out, FC_RESP_ARRAY, 2);
    fc_resp_put_blob(w->out, key->p, key->n);
    if (w->with_flags)
        put_bits(w->out, flags, "", kvs_key_flag_names);
}

/* Replies to COMMAND GETKEYS for the request `args`. The keys are visited twice: to count them, and to write them. */
static void get_keys(fc_resp_out *out, const fc_slice *args, uint32_t argc, bool with_flags)
{
    const fc_command *spec = kvs_spec_of(args, argc);
    key_writer w = {.visitor.visit = put_key, .with_flags = with_flags};
    if (!spec) {
        PUT_ERROR(out, "ERR Invalid command specified");
    } else if (!(spec->keys[0].flags & ~KEY_NOT_KEY)) { /* It has no key specification, or one for a non-key. */
        PUT_ERROR(out, "ERR The command has no key arguments");
    } else if (!has_arity(spec, argc)) {
        PUT_ERROR(out, "ERR Invalid number of arguments specified for command");
    } else if (kvs_spec_keys(spec, args, argc, &w.visitor) && w.count) {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, w.count);
        w.out = out;
        kvs_spec_keys(spec, args, argc, &w.visitor);
    } else if (spec->flags & FC_COMMAND_NO_MANDATORY_KEYS) {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
    } else {
        PUT_ERROR(out, "ERR Invalid arguments specified for command");
    }
}

/* Implements `COMMAND LIST [FILTERBY PATTERN pattern | ACLCAT category | MODULE name]`. */
static void list(server *s, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &s->out;
    bool filters = argc == 5 && arg_is(args[2], "filterby");
    if (argc == 2 || (filters && arg_is(args[3], "pattern")))
        kvs_put_command_names(s, /*categories=*/UINT32_MAX, filters ? args[4] : (fc_slice){"*", 1});
    else if (filters && arg_is(args[3], "aclcat"))
        kvs_put_command_names(s, kvs_category_find(args[4]), (fc_slice){"*", 1});
    else if (filters && arg_is(args[3], "module")) /* No command belongs to a module. */
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
    else
        PUT_ERROR(out, "ERR syntax error");
}

static void command(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    const fc_command *all[SPECS_MAX];
    if (argc == 1 || (argc == 2 && arg_is(args[1], "info"))) {
        uint32_t count = list_specs(c->s, all);
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, count);
        for (uint32_t i = 0; i < count; i++)
            put_info(out, all[i]);
    } else if (arg_is(args[1], "info")) {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, argc - 2);
        for (uint32_t i = 2; i < argc && !out->failed; i++)
            put_info(out, if_listed(c->s, kvs_spec_find(args[i])));
    } else if (arg_is(args[1], "count")) {
        fc_resp_put_integer(out, list_specs(c->s, all));
    } else if (arg_is(args[1], "list")) {
        list(c->s, args, argc);
    } else if (arg_is(args[1], "docs") && argc == 2) {
        kvs_put_command_docs(out);
    } else if (arg_is(args[1], "docs")) {
        docs(out, args + 2, argc - 2);
    } else { /* GETKEYS or GETKEYSANDFLAGS */
        get_keys(out, args + 2, argc - 2, !arg_is(args[1], "getkeys"));
    }
}

static const fc_command command_subcommands[] = {
    {SUBCOMMAND("command|count", 2, "", ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("command|docs", -2, "[command-name...]", ANY_STATE, CAT_CONNECTION), .tips = UNORDERED},
    {SUBCOMMAND("command|getkeys", -4, "command [arg...]", ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("command|getkeysandflags", -4, "command [arg...]", ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("command|help", 2, "", ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("command|info", -2, "[command-name...]", ANY_STATE, CAT_CONNECTION), .tips = UNORDERED},
    {SUBCOMMAND("command|list", -2, "[FILTERBY (MODULE module-name|ACLCAT category|PATTERN pattern)]", ANY_STATE,
                CAT_CONNECTION),
     .tips = UNORDERED},
    {0},
};

static const server_command commands[] = {
    {COMMAND("command", -1, "server", "2.8.13", "Returns information about commands.", ANY_STATE, CAT_CONNECTION),
     .c.tips = UNORDERED, .flags = CMD_BATCHABLE, .run = command, .c.subcommands = command_subcommands},
    {.c = {0}},
};

feature kvs_introspection_feature = {
    .commands = commands,
};

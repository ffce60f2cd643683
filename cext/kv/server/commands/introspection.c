/* COMMAND and its subcommands, with which clients discover commands and their key positions. */
#include <stdio.h>
#include <string.h>

#include "admin.h"
#include "fc/base/glob.h"
#include "fc/base/slice.h"
#include "kv/server/dispatch.h"
#include "kv/server/reply.h"
#include "once.h"

#define COMMANDS_MAX 512u
#define KEYS_MAX 1024u

static void put_flags(fc_resp_out *out, const fc_command *c)
{
    static const struct {
        uint16_t flag;
        const char *word;
    } words[] = {{FC_COMMAND_WRITES, "write"},
                 {FC_COMMAND_READS, "readonly"},
                 {FC_COMMAND_GROWS, "denyoom"},
                 {FC_COMMAND_BLOCKS, "blocking"}};
    uint32_t count = 0;
    for (size_t i = 0; i < FC_ARRAY_LEN(words); i++)
        count += (c->flags & words[i].flag) != 0;
    bool movable = c->count_at > 0 || c->key_keyword || c->keys_keyword || c == &kvs_once_command;
    /* redis-py needs the `pubsub` flag to route a command by its channel name. */
    bool pubsub = c->group && !strcmp(c->group, "pubsub");
    fc_resp_put_aggregate(out, FC_RESP_SET, count + movable + pubsub);
    for (size_t i = 0; i < FC_ARRAY_LEN(words); i++)
        if (c->flags & words[i].flag)
            fc_resp_put_simple(out, words[i].word, strlen(words[i].word));
    if (movable)
        PUT_RAW(out, "+movablekeys\r\n");
    if (pubsub)
        PUT_RAW(out, "+pubsub\r\n");
}

/* Redis command tips: the nodes to which a cluster client sends a command, and how it combines their replies. */
static const struct {
    const char *name, *request, *response;
} POLICIES[] = {
    {"dbsize", "all_shards", "agg_sum"},
    {"del", "multi_shard", "agg_sum"},
    {"exists", "multi_shard", "agg_sum"},
    {"flushall", "all_shards", "all_succeeded"},
    {"flushdb", "all_shards", "all_succeeded"},
    {"info", "all_shards", "special"},
    {"keys", "all_shards", NULL},
    {"keyrange", "all_shards", NULL},
    {"mget", "multi_shard", NULL},
    {"mset", "multi_shard", "all_succeeded"},
    {"msetnx", "multi_shard", "agg_min"},
    {"ping", "all_shards", "all_succeeded"},
    {"randomkey", "all_shards", NULL},
    {"scan", "special", NULL},
    {"touch", "multi_shard", "agg_sum"},
    {"unlink", "multi_shard", "agg_sum"},
    {"wait", "all_shards", "agg_min"},
};

/* ACL categories. @fast, @slow and @dangerous are omitted, because the server has no per-command permissions. */
static const struct {
    const char *name, *group;
    uint16_t flag;
} CATEGORIES[] = {{"keyspace", "generic", 0},
                  {"read", NULL, FC_COMMAND_READS},
                  {"write", NULL, FC_COMMAND_WRITES},
                  {"blocking", NULL, FC_COMMAND_BLOCKS},
                  {"string", "string", 0},
                  {"hash", "hash", 0},
                  {"list", "list", 0},
                  {"set", "set", 0},
                  {"sortedset", "sorted-set", 0},
                  {"stream", "stream", 0},
                  {"pubsub", "pubsub", 0},
                  {"connection", "connection", 0},
                  {"transaction", "transactions", 0},
                  {"scripting", "scripting", 0},
                  {"admin", "server", 0}};

static bool in_category(const fc_command *c, size_t category)
{
    const char *group = CATEGORIES[category].group;
    return group ? c->group && !strcmp(c->group, group) : (c->flags & CATEGORIES[category].flag) != 0;
}

void kvs_put_categories(fc_resp_out *out)
{
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, FC_ARRAY_LEN(CATEGORIES));
    for (size_t i = 0; i < FC_ARRAY_LEN(CATEGORIES); i++)
        kvs_reply_text(out, CATEGORIES[i].name);
}

static void put_categories_of(fc_resp_out *out, const fc_command *c)
{
    uint32_t count = 0;
    for (size_t i = 0; i < FC_ARRAY_LEN(CATEGORIES); i++)
        count += in_category(c, i);
    fc_resp_put_aggregate(out, FC_RESP_SET, count);
    for (size_t i = 0; i < FC_ARRAY_LEN(CATEGORIES); i++)
        if (in_category(c, i)) {
            char text[32];
            fc_resp_put_simple(out, text, (size_t)snprintf(text, sizeof text, "@%s", CATEGORIES[i].name));
        }
}

/* Writes the names of the commands that match `pattern`, or of those in `category` if `pattern` is NULL. */
static void put_names(fc_resp_out *out, size_t category, const fc_slice *pattern)
{
    const fc_command *all[COMMANDS_MAX];
    uint32_t count = kvs_list_commands(all, COMMANDS_MAX), chosen = 0;
    for (uint32_t i = 0; i < count; i++)
        if (pattern ? fc_glob(*pattern, (fc_slice){all[i]->name, strlen(all[i]->name)}, true)
                    : in_category(all[i], category))
            all[chosen++] = all[i];
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, chosen);
    for (uint32_t i = 0; i < chosen; i++)
        kvs_reply_text(out, all[i]->name);
}

bool kvs_put_category(fc_resp_out *out, fc_slice name)
{
    size_t i = 0;
    while (i < FC_ARRAY_LEN(CATEGORIES) && !arg_is(name, CATEGORIES[i].name))
        i++;
    if (i < FC_ARRAY_LEN(CATEGORIES))
        put_names(out, i, NULL);
    return i < FC_ARRAY_LEN(CATEGORIES);
}

static void put_tip(fc_resp_out *out, const char *kind, const char *policy)
{
    char text[64];
    int n = snprintf(text, sizeof text, "%s_policy:%s", kind, policy);
    fc_resp_put_blob(out, text, (size_t)n);
}

static void put_tips(fc_resp_out *out, const fc_command *c)
{
    for (size_t i = 0; i < FC_ARRAY_LEN(POLICIES); i++) {
        if (strcmp(POLICIES[i].name, c->name))
            continue;
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, POLICIES[i].response ? 2 : 1);
        put_tip(out, "request", POLICIES[i].request);
        if (POLICIES[i].response)
            put_tip(out, "response", POLICIES[i].response);
        return;
    }
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
}

/* Writes a COMMAND INFO entry as in Redis 7. Key specifications and subcommands are left empty, because clients can
 * find the keys without them. */
static void put_info(fc_resp_out *out, const fc_command *c)
{
    if (!c) {
        fc_resp_put_null(out);
        return;
    }
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 10);
    kvs_reply_text(out, c->name);
    fc_resp_put_integer(out, c->arity);
    put_flags(out, c);
    fc_resp_put_integer(out, c->first_key);
    fc_resp_put_integer(out, c->last_key);
    fc_resp_put_integer(out, c->key_step);
    put_categories_of(out, c);
    put_tips(out, c);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
}

static void put_doc(fc_resp_out *out, const fc_command *c, fc_slice syntax, const char *subcommands)
{
    fc_resp_put_aggregate(out, FC_RESP_MAP, 4 + (subcommands != NULL));
    put_text_field(out, "summary", c->summary ? c->summary : "");
    put_text_field(out, "since", c->since ? c->since : "1.0.0");
    put_text_field(out, "group", c->group ? c->group : "generic");
    PUT_TEXT(out, "arguments");
    kvs_put_arguments(out, syntax);
}

/* Writes a COMMAND DOCS entry. Subcommands reuse the summary of their parent command. */
static void put_docs(fc_resp_out *out, const fc_command *c)
{
    const server_command *handler = c->run ? kvs_find_keyless(c) : as_server_command(c);
    const char *subcommands = handler ? handler->subcommands : NULL, *syntax = c->syntax ? c->syntax : "";
    uint32_t count = subcommands != NULL;
    kvs_reply_text(out, c->name);
    put_doc(out, c, (fc_slice){syntax, strlen(syntax)}, subcommands);
    if (!subcommands)
        return;
    PUT_TEXT(out, "subcommands");
    for (const char *p = subcommands; *p; p++)
        count += *p == '\n';
    fc_resp_put_aggregate(out, FC_RESP_MAP, count);
    for (const char *line = subcommands, *end; line; line = *end ? end + 1 : NULL) {
        char name[64];
        size_t word = strcspn(line, " \n");
        size_t n = (size_t)snprintf(name, sizeof name, "%s|%.*s", c->name, (int)word, line);
        end = line + strcspn(line, "\n");
        for (size_t i = 0; i < n; i++)
            name[i] = fc_ascii_lower(name[i]);
        fc_resp_put_blob(out, name, n);
        const char *syntax = line + word + (line[word] == ' ');
        put_doc(out, c, (fc_slice){syntax, (size_t)(end - syntax)}, NULL);
    }
}

static void docs(fc_resp_out *out, const fc_slice *names, uint32_t named)
{
    const fc_command *all[COMMANDS_MAX];
    uint32_t count = named ? 0 : kvs_list_commands(all, COMMANDS_MAX);
    for (uint32_t i = 0; i < named && count < COMMANDS_MAX; i++)
        if ((all[count] = kvs_command_find(names[i])))
            count++;
    fc_resp_put_aggregate(out, FC_RESP_MAP, count);
    for (uint32_t i = 0; i < count; i++)
        put_docs(out, all[i]);
}

static void get_keys(fc_resp_out *out, const fc_slice *args, uint32_t argc)
{
    uint32_t at[KEYS_MAX];
    const fc_command *c = kvs_command_find(args[0]);
    bool is_valid = c && has_arity(c, argc);
    int n = is_valid && c->run ? kvs_command_keys(c, args, argc, at, KEYS_MAX) : 0;
    if (!c)
        PUT_ERROR(out, "ERR Invalid command specified");
    else if (!is_valid)
        PUT_ERROR(out, "ERR Invalid number of arguments specified for command");
    else if (n < 0)
        PUT_ERROR(out, "ERR Invalid arguments specified for command");
    else if (n == 0)
        PUT_ERROR(out, "ERR The command has no key arguments");
    else
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, (uint64_t)n);
    for (int i = 0; i < n; i++)
        fc_resp_put_blob(out, args[at[i]].p, args[at[i]].n);
}

static void list_by(fc_resp_out *out, fc_slice kind, fc_slice value)
{
    if (arg_is(kind, "pattern"))
        put_names(out, 0, &value);
    else if (!arg_is(kind, "aclcat") && !arg_is(kind, "module"))
        PUT_ERROR(out, "ERR syntax error");
    else if (arg_is(kind, "module") || !kvs_put_category(out, value)) /* No command belongs to a module. */
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
}

static void command(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    const fc_command *all[COMMANDS_MAX];
    uint32_t count = kvs_list_commands(all, COMMANDS_MAX);
    if (argc == 1 || (argc == 2 && arg_is(args[1], "info"))) {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, count);
        for (uint32_t i = 0; i < count; i++)
            put_info(out, all[i]);
    } else if (arg_is(args[1], "info")) {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, argc - 2);
        for (uint32_t i = 2; i < argc; i++)
            put_info(out, kvs_command_find(args[i]));
    } else if (arg_is(args[1], "count") && argc == 2) {
        fc_resp_put_integer(out, count);
    } else if (arg_is(args[1], "list") && argc == 2) {
        put_names(out, 0, &(fc_slice){"*", 1});
    } else if (arg_is(args[1], "list") && argc == 5 && arg_is(args[2], "filterby")) {
        list_by(out, args[3], args[4]);
    } else if (arg_is(args[1], "docs")) {
        docs(out, args + 2, argc - 2);
    } else if (arg_is(args[1], "getkeys") && argc > 2) {
        get_keys(out, args + 2, argc - 2);
    } else {
        kvs_reply_subcommand_error(c, args);
    }
}

const server_command kvs_introspection_commands[] = {
    {COMMAND("command", -1, "server", "2.8.13", "Returns information about commands."), .run = command,
     .subcommands = "COUNT\nDOCS [command-name...]\nGETKEYS command [arg...]\nINFO [command-name...]\n"
                    "LIST [FILTERBY (MODULE module-name|ACLCAT category|PATTERN pattern)]"},
    {.c = {0}},
};

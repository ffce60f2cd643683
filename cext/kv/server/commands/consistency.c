/* How sure a client wants to be: when its writes are answered, and what its reads may tell (fc/kv/kvserver.h).
 *
 * CONSISTENCY is for one connection; settings have rules for keys by their prefixes, and what is usual. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/server/internal.h"

static const char *const READS[] = {"linearizable", "lease", "session", "any"};
static const char *const WRITES[] = {"flushed", "quorum", "local"};

static int8_t find_name(const char *const *names, size_t count, fc_slice name)
{
    for (size_t i = 0; i < count; i++)
        if (arg_is(name, names[i]))
            return (int8_t)i;
    return -1;
}

static const fc_kv_rule *find_rule(const fc_kv_settings *o, fc_slice key)
{
    for (uint32_t i = 0; i < o->rules_count; i++) {
        size_t n = strlen(o->rules[i].prefix);
        if (key.n >= n && !memcmp(key.p, o->rules[i].prefix, n))
            return &o->rules[i];
    }
    return NULL;
}

levels levels_of(const client *c, fc_slice key)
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

levels levels_raised(const client *c, levels l, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    uint32_t *at = malloc(argc * sizeof *at);
    if (!at)
        return (levels){FC_KV_LINEARIZABLE, FC_KV_FLUSHED};
    for (int i = 0, n = command_keys(command, args, argc, at, argc); i < n; i++) {
        levels one = levels_of(c, args[at[i]]);
        l = (levels){one.read < l.read ? one.read : l.read, one.write < l.write ? one.write : l.write};
    }
    free(at);
    return l;
}

/* --- sessions ----------------------------------------------------------------------------------------------------- */

/* What a node has only grows, so a connection never sees it go back. `seen` is what the client was told by others. */
static bool remember(client *c, uint32_t number, uint64_t index)
{
    if (number >= c->seen_room) {
        uint32_t room = number < 64 ? 64 : FC_KV_GROUPS_MAX;
        uint64_t *seen = realloc(c->seen, room * sizeof *seen);
        if (!seen)
            return false;
        memset(seen + c->seen_room, 0, (room - c->seen_room) * sizeof *seen);
        c->seen = seen;
        c->seen_room = room;
    }
    if (c->seen[number] < index)
        c->seen[number] = index;
    return true;
}

source session_source(client *c, const shard *sh)
{
    uint64_t now = fc_loop_now_ms(c->s->loop);
    bool holds = sh->number >= c->seen_room || c->seen[sh->number] <= shard_visible_index(sh);
    if (holds)
        c->session_until_ms = 0;
    else if (!c->session_until_ms)
        c->session_until_ms = now + c->s->settings.election_ms;
    return holds ? FROM_HERE : now < c->session_until_ms ? FROM_LATER : FROM_OTHERS;
}

/* `number:index,...`: all that this node has, for whatever it told the client is part of it. */
static void put_seen(client *c)
{
    fc_grow text;
    char one[40];
    fc_grow_init(&text, SIZE_MAX / 2);
    FOR_SHARDS(c->s, sh)
    {
        uint64_t told = sh->number < c->seen_room ? c->seen[sh->number] : 0, index = shard_visible_index(sh);
        index = told > index ? told : index;
        fc_grow_add(
            &text, one,
            (size_t)snprintf(one, sizeof one, "%s%u:%llu", text.len ? "," : "", sh->number, (unsigned long long)index));
    }
    fc_resp_put_blob(&c->s->out, text.p, text.len);
    free(text.p);
}

/* False: that is none. */
static bool read_seen(client *c, fc_slice text)
{
    char *own = strndup(text.p, text.n);
    bool good = own != NULL;
    for (const char *p = own; good && *p; p += *p == ',') {
        unsigned number;
        unsigned long long index;
        int used = 0;
        good = sscanf(p, "%u:%llu%n", &number, &index, &used) == 2 && number < FC_KV_GROUPS_MAX &&
               remember(c, number, index);
        p += used;
    }
    free(own);
    return good;
}

/* --- CONSISTENCY -------------------------------------------------------------------------------------------------- */

static void put_levels(client *c)
{
    fc_resp_out *out = &c->s->out;
    levels l = levels_of(c, (fc_slice){NULL, 0});
    fc_resp_put_aggregate(out, FC_RESP_MAP, 2);
    PUT_TEXT(out, "read");
    answer_text(out, READS[l.read]);
    PUT_TEXT(out, "write");
    answer_text(out, l.write == FC_KV_MEMORY ? "memory" : WRITES[l.write]);
}

static void consistency(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    int8_t read = c->read, write = c->write;
    if (argc == 1) {
        put_levels(c);
        return;
    }
    if (argc == 2 && arg_is(args[1], "seen")) {
        put_seen(c);
        return;
    }
    if (argc == 3 && arg_is(args[1], "after")) {
        if (read_seen(c, args[2]))
            PUT_OK(out);
        else
            PUT_ERROR(out, "ERR this is not what CONSISTENCY SEEN has answered");
        return;
    }
    for (uint32_t i = 1; i < argc; i += 2) {
        bool reads = arg_is(args[i], "read"), usual = i + 1 < argc && arg_is(args[i + 1], "default");
        int8_t level = i + 1 == argc ? (int8_t)-1
                       : reads       ? find_name(READS, FC_ARRAY_LEN(READS), args[i + 1])
                                     : find_name(WRITES, FC_ARRAY_LEN(WRITES), args[i + 1]);
        if ((!reads && !arg_is(args[i], "write")) || (level < 0 && !usual)) {
            PUT_ERROR(out,
                      "ERR say READ linearizable | lease | session | any | default, WRITE flushed | quorum | local | "
                      "default, or both");
            return;
        }
        *(reads ? &read : &write) = level;
    }
    if (c->s->settings.write == FC_KV_MEMORY && write >= 0) {
        PUT_ERROR(out, "ERR this server has no log (write: memory)");
        return;
    }
    c->read = read;
    c->write = write;
    PUT_OK(out);
}

const own_command level_commands[] = {
    {.c = {.name = "consistency",
           .arity = -1,
           .summary = "How sure this connection wants to be of what it writes and reads.",
           .group = "connection",
           .since = "fastcore"},
     .run = consistency,
     .forms = "READ (LINEARIZABLE|LEASE|SESSION|ANY|DEFAULT)\nWRITE (FLUSHED|QUORUM|LOCAL|DEFAULT)\nSEEN\nAFTER seen"},
    {.c = {0}},
};

/* A request: whose command it is, and whether it may run now. */
#include <ctype.h>
#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "internal.h"

/* --- names -------------------------------------------------------------------------------------------------------- */

static const own_command *const OWN[] = {session_commands, transaction_commands, pubsub_commands, catalogue_commands,
                                         config_commands,  operating_commands,   slow_commands,   cluster_commands,
                                         script_commands,  level_commands,       user_commands,   backup_commands};

/* About keys, but more than a keyspace can do. */
static const fc_command *const KEYED[] = {&eval_command, &evalsha_command, &eval_ro_command, &evalsha_ro_command,
                                          &once_command};

/* Some fifty, of which a client says a few when it connects. */
static const fc_command *find_own(fc_slice name)
{
    for (size_t i = 0; i < FC_ARRAY_LEN(OWN); i++)
        for (const own_command *c = OWN[i]; c->c.name; c++)
            if (arg_is(name, c->c.name))
                return &c->c;
    for (size_t i = 0; i < FC_ARRAY_LEN(KEYED); i++)
        if (arg_is(name, KEYED[i]->name))
            return KEYED[i];
    return NULL;
}

const fc_command *command_find(fc_slice name)
{
    const fc_command *c = fc_command_find(name);
    return c ? c : find_own(name);
}

const own_command *keyless_of(const fc_command *c)
{
    for (const own_command *own = keyless_commands; own->c.name; own++)
        if (c->run && !strcmp(own->c.name, c->name))
            return own;
    return NULL;
}

uint32_t commands_all(const fc_command **to, uint32_t room)
{
    uint32_t count;
    const fc_command *const *all = fc_commands(&count);
    uint32_t n = 0;
    for (uint32_t i = 0; i < count && n < room; i++)
        to[n++] = all[i];
    for (size_t i = 0; i < FC_ARRAY_LEN(OWN); i++)
        for (const own_command *c = OWN[i]; c->c.name && n < room; c++)
            to[n++] = &c->c;
    for (size_t i = 0; i < FC_ARRAY_LEN(KEYED) && n < room; i++)
        to[n++] = KEYED[i];
    return n;
}

/* --- answers ------------------------------------------------------------------------------------------------------ */

void answer_error(fc_resp_out *out, const char *format, ...)
{
    char text[512];
    va_list values;
    va_start(values, format);
    int n = vsnprintf(text, sizeof text, format, values);
    va_end(values);
    fc_resp_put_error(out, text, (size_t)n < sizeof text ? (size_t)n : sizeof text - 1);
}

void answer_text(fc_resp_out *out, const char *text) { fc_resp_put_blob(out, text, strlen(text)); }

/* Return whether `word`, which may contain NUL bytes, is the first word of one of the lines. */
static bool is_form(const char *forms, fc_slice word)
{
    for (const char *line = forms; line; line = strchr(line, '\n')) {
        line += *line == '\n';
        if (strcspn(line, " \n") == word.n && !strncasecmp(line, word.p, word.n))
            return true;
    }
    return false;
}

void answer_no_such_form(client *c, const fc_slice *args)
{
    const fc_command *command = command_find(args[0]);
    const own_command *own = command->run ? keyless_of(command) : own_of(command);
    const char *name = own->c.name;
    int n = (int)(args[1].n < 128 ? args[1].n : 128);
    char upper[32] = {0}, lower[32] = {0};
    for (size_t i = 0; name[i] && i < sizeof upper - 1; i++)
        upper[i] = (char)toupper((unsigned char)name[i]);
    for (int i = 0; i < n && i < (int)sizeof lower - 1; i++)
        lower[i] = (char)tolower((unsigned char)args[1].p[i]);
    if (is_form(own->forms, args[1]))
        answer_error(&c->s->out, "ERR wrong number of arguments for '%s|%s' command", name, lower);
    else
        answer_error(&c->s->out, "ERR unknown subcommand '%.*s'. Try %s HELP.", n, args[1].p, upper);
}

static void put_forms(fc_resp_out *out, const char *forms)
{
    uint64_t count = 1;
    for (const char *p = forms; *p; p++)
        count += *p == '\n';
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, count);
    for (const char *line = forms; count--; line += strcspn(line, "\n") + 1)
        fc_resp_put_simple(out, line, strcspn(line, "\n"));
}

/* As Redis says it: the name, and 128 bytes of what follows. */
static void put_unknown(fc_resp_out *out, const fc_slice *args, uint32_t argc)
{
    char rest[160];
    size_t n = 0;
    for (uint32_t i = 1; i < argc && n < 128; i++)
        n += (size_t)snprintf(rest + n, sizeof rest - n, "'%.*s' ", (int)(args[i].n < 128 - n ? args[i].n : 128 - n),
                              args[i].p);
    rest[n] = 0;
    answer_error(out, "ERR unknown command '%.*s', with args beginning with: %s",
                 (int)(args[0].n < 128 ? args[0].n : 128), args[0].p, rest);
}

/* --- may it run --------------------------------------------------------------------------------------------------- */

static const char SUBSCRIBED[] =
    "ERR Can't execute '%s': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are "
    "allowed in this context";

static const char WRONG_CLUSTER[] = "CLUSTERDOWN This node's data directory belongs to another cluster than its peers";

/* NULL: it may. */
static const char *why_not(const client *c, const fc_command *command, uint8_t own_flags, const fc_slice *args,
                           uint32_t argc)
{
    const char *why;
    const server *s = c->s;
    if (FC_UNLIKELY(!c->authenticated) && !(own_flags & OWN_ANYBODY))
        return "NOAUTH Authentication required.";
    if (FC_UNLIKELY(c->protocol < 3 && subscriptions(c)) && !(own_flags & OWN_SUBSCRIBED))
        return SUBSCRIBED;
    if (!(command->flags & FC_COMMAND_WRITES) || !command->run)
        return NULL;
    if (FC_UNLIKELY(s->stats.error) && !s->host) /* else others can */
        return KV_READ_ONLY;
    if (!(command->flags & FC_COMMAND_GROWS))
        return NULL;
    if (FC_UNLIKELY(command == &once_command) && (why = once_wrong(s, args, argc)))
        return why;
    /* A script may only delete, as when it releases a lock. Its commands are checked when it runs. */
    bool is_script = command->flags & FC_COMMAND_SCRIPT;
    if (is_disk_full(s) && !is_script)
        return KV_DISK_FULL;
    bool full = s->alone ? fc_keyspace_full(s->alone->keyspace) : s->over_memory;
    if (FC_LIKELY(!full))
        return NULL;
    return is_script && !c->transaction ? NULL : FC_KEYSPACE_FULL;
}

fc_slice *args_room(server *s, uint32_t argc)
{
    if (FC_UNLIKELY(argc > s->args_max)) {
        fc_slice *wider = realloc(s->args, argc * sizeof *wider);
        if (!wider)
            return NULL;
        s->args = wider;
        s->args_max = argc;
    }
    return s->args;
}

bool gather(client *c, shard *sh, const fc_command *command, item_kind kind, const fc_slice *args, uint32_t argc,
            fc_kv_write write)
{
    server *s = c->s;
    if (s->waiting_bytes > s->flight_bytes ||
        (FC_UNLIKELY(may_be_costly(command)) && !admit_cost(sh, command, args, argc))) {
        if (!c->call)
            client_hold(c, HELD_ROOM);
        return false;
    }
    batch *b = shard_gathering(sh);
    bool grows = is_logged(command) && (command->flags & FC_COMMAND_GROWS);
    bool logs_time = command->run && !is_logged(command) && has_overdue_key(sh, command, args, argc);
    if (!b || (grows && !batch_add_limits(b, sh)) || (logs_time && !batch_begin_entry(s, b)) ||
        !batch_add(b, c, command, kind, args, argc)) {
        PUT_ERROR(&s->out, "OOM no memory for this command");
        return true;
    }
    client_expects(c, sh);
    if (is_logged(command) || logs_time || b->scripts) /* A read-only script may log the time too. */
        b->write = b->write < write ? b->write : write;
    if (is_logged(command)) {
        c->written_groups |= group_bit(sh);
        ask_waiting(s, command, args, argc);
    }
    shard_propose_soon(sh);
    return true;
}

int run_command(shard *sh, const fc_command *command, const fc_slice *args, uint32_t argc, const fc_call *call)
{
    if (FC_LIKELY(command != &once_command))
        return fc_keyspace_run(sh->keyspace, command, args, argc, call, &sh->s->out);
    once_run(sh, args, argc, call);
    return 0;
}

static void run_now(client *c, shard *sh, const fc_command *command, fc_slice *args, uint32_t argc)
{
    fc_call call = shard_call(sh);
    if (!sh->log && (command->flags & FC_COMMAND_WRITES)) {
        call.index = ++sh->applied;
        call.memory = shard_memory_limits(sh);
    }
    size_t from = c->s->out.n;
    if (run_command(sh, command, args, argc, &call) == 1)
        block_client(c, sh, command, args, argc);
    count_answer(c->s, command, from);
}

/* Behind the client's last command, if that waits in a batch. */
static bool run_own(client *c, const own_command *own, const fc_slice *args, uint32_t argc)
{
    shard *last = c->unanswered && (own->flags & OWN_IN_ORDER) ? c->s->shards[c->last_shard] : NULL;
    if (last)
        return gather(c, last, &own->c, ITEM_COMMAND, args, argc, FC_KV_LOCAL);
    if (c->unanswered) {
        client_hold(c, HELD_ORDER);
        return false;
    }
    if (own->waits && own->waits(c, args)) {
        client_hold(c, HELD_ROOM);
        return false;
    }
    size_t from = c->s->out.n;
    if (own->forms && argc == 2 && arg_is(args[1], "help"))
        put_forms(&c->s->out, own->forms);
    else
        own->run(c, args, argc);
    count_answer(c->s, &own->c, from);
    return true;
}

/* If there is nothing for it, it changes nothing and waits: that needs no log. */
static bool takes_or_waits(const fc_command *c)
{
    return (c->flags & (FC_COMMAND_WRITES | FC_COMMAND_BLOCKS)) == (FC_COMMAND_WRITES | FC_COMMAND_BLOCKS);
}

/* GET is what most requests are: the value goes from its key to the socket's buffer without a detour. */
static bool get(server *s, shard *sh, fc_slice key)
{
    fc_slice value;
    int found = fc_keyspace_get(sh->keyspace, key, shard_read_time(sh), &value);
    if (found < 0)
        return false;
    if (value.p)
        fc_resp_put_blob(&s->out, value.p, value.n);
    else
        fc_resp_put_null(&s->out);
    return true;
}

uint64_t coarse_ns(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC_COARSE, &t);
    return (uint64_t)t.tv_sec * FC_NS_PER_S + (uint64_t)t.tv_nsec;
}

void slow_begin(server *s) { s->coarse_ns = coarse_ns(); }

/* Which commands are slow is asked of the clock that costs nothing and moves with the kernel's tick, some milliseconds:
 * what is worth a line in the slow log takes longer. */
bool slow_look(server *s, const fc_command *command, uint64_t *took_us)
{
    uint64_t now = coarse_ns();
    if (FC_LIKELY(now == s->coarse_ns) || !command)
        return false;
    *took_us = (now - s->coarse_ns) / FC_NS_PER_US;
    s->coarse_ns = now;
    count_of(&s->counts, command)->took_us += *took_us;
    return *took_us >= s->settings.slow_us;
}

static fc_slice *args_of(client *c)
{
    const fc_resp_request *r = &c->request;
    fc_slice *args = args_room(c->s, r->argc);
    for (uint32_t i = 0; args && i < r->argc; i++)
        args[i] = (fc_slice){r->base + r->args[i].off, r->args[i].len};
    return args;
}

static bool has_prefix(fc_slice text, const char *prefix)
{
    size_t n = strlen(prefix);
    return text.n >= n && strncasecmp(text.p, prefix, n) == 0;
}

static bool is_http_word(fc_slice name) { return arg_is(name, "post") || has_prefix(name, "host:"); }

/* Recognises an invalid command that is really part of an HTTP request head. Each line of the request's body would
 * parse as an inline command, so a web page or a forged server-side request could run commands. Redis checks for
 * `POST` and `Host:`; the request line also gives away other methods, before any header is read. */
static bool is_http(const fc_slice *args, uint32_t argc)
{
    return is_http_word(args[0]) || (argc == 3 && has_prefix(args[2], "http/"));
}

/* An error has its place among the answers. False: it has to wait for those before it. */
static bool refuse(client *c, const fc_command *command, const char *why, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    size_t from = out->n;
    if (c->unanswered) {
        client_hold(c, HELD_ORDER);
        return false;
    }
    if ((!command || !has_arity(command, argc)) && is_http(args, argc)) {
        c->s->stats.http_requests++;
        client_close_soon(c);
        return true;
    }
    if (!command && !why)
        put_unknown(out, args, argc);
    else if (command && !has_arity(command, argc))
        answer_error(out, "ERR wrong number of arguments for '%s' command", command->name);
    else if (why == SUBSCRIBED)
        answer_error(out, SUBSCRIBED, command->name);
    else
        fc_resp_put_error(out, why, strlen(why));
    count_error(c->s, command, from, true);
    c->spoilt = true;
    return true;
}

/* Which shard? NULL: the request is dealt with; *done: what that came to. */
static shard *find_shard(client *c, const fc_command *command, const fc_slice *args, uint32_t argc, levels wanted,
                         source *from, bool *done)
{
    server *s = c->s;
    bool writes = command->flags & FC_COMMAND_WRITES;
    if (FC_LIKELY(s->alone != NULL)) {
        *from = source_of(c, s->alone, writes, wanted.read);
        return s->alone;
    }
    if (FC_UNLIKELY(s->wrong_cluster)) {
        *done = refuse(c, command, WRONG_CLUSTER, args, argc);
        return NULL;
    }
    if (command->flags & FC_COMMAND_ALL) {
        *done = c->transaction ? refuse(c, command, "ERR it is not about one slot, as transactions are", args, argc)
                               : run_everywhere(c, command, args, argc);
        return NULL;
    }
    route r = route_command(c, command, args, argc);
    *from = r.why ? FROM_OTHERS : source_of(c, r.to, writes, wanted.read);
    if (*from == FROM_LATER) {
        client_hold(c, HELD_ROOM);
        *done = false;
        return NULL;
    }
    if (*from == FROM_OTHERS) {
        *done = refuse(c, command, r.why ? r.why : route_elsewhere(s, r.slot), args, argc);
        return NULL;
    }
    if (c->transaction && r.slot != NO_SLOT)
        c->slot = r.slot;
    return r.to;
}

static bool run_keyed(client *c, const fc_command *command, fc_slice *args, uint32_t argc)
{
    source from;
    bool done = true;
    levels wanted = levels_of(c, command->first_key > 0 ? args[command->first_key] : (fc_slice){NULL, 0});
    if (FC_UNLIKELY(c->s->settings.rules_count) && !has_one_place(command))
        wanted = levels_raised(c, wanted, command, args, argc);
    shard *sh = find_shard(c, command, args, argc, wanted, &from, &done);
    if (!sh)
        return done;
    if (c->transaction)
        return transaction_queue(c, command, args, argc);
    if (!c->unanswered && from == FROM_HERE && !has_overdue_key(sh, command, args, argc)) {
        if (command == c->s->get && get(c->s, sh, args[1]))
            return true;
        if (FC_LIKELY(!needs_interpreter(command, args))) {
            run_now(c, sh, command, args, argc);
            return true;
        }
    }
    if (!c->unanswered && takes_or_waits(command) && keys_missing(sh, command, args, argc)) {
        run_now(c, sh, command, args, argc);
        return true;
    }
    if (!gather(c, sh, command, ITEM_COMMAND, args, argc, wanted.write))
        return false;
    if (command->flags & FC_COMMAND_BLOCKS) /* who knows when it is answered */
        client_hold(c, HELD_ORDER);
    return true;
}

/* Holds the client until the script ends or the busy threshold passes. As in Redis, a refused EXEC ends the
 * transaction. */
static bool wait_for_script(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    const char *busy = script_busy_error(c->s);
    if (!busy) {
        client_hold(c, HELD_ROOM);
        return false;
    }
    if (!c->transaction || strcmp(command->name, "exec"))
        return refuse(c, command, busy, args, argc);
    answer_error(&c->s->out, "EXECABORT Transaction discarded because of: %s", busy);
    transaction_end(c);
    watches_end(c);
    return true;
}

static bool carry_out(client *c, const fc_command *command, fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    const own_command *own = own_of(command);
    const char *why = NULL;
    if (FC_UNLIKELY(s->refused_count) && c->authenticated && (why = find_prefix_refusal(s, command, args, argc)))
        return refuse(c, command, why, args, argc);
    if (FC_UNLIKELY(s->available != NULL) && c->authenticated && (c->protocol > 2 || !subscriptions(c)) &&
        is_available(s, command, args, argc) && !is_http_word(args[0]))
        return s->wrong_cluster ? refuse(c, command, WRONG_CLUSTER, args, argc) : run_available(c, args, argc);
    if (FC_UNLIKELY(!command || !has_arity(command, argc) ||
                    (why = why_not(c, command, own ? own->flags : 0, args, argc))))
        return refuse(c, command, why, args, argc);
    if (FC_UNLIKELY(s->paused_until_ms) && is_paused(s, command)) {
        client_hold(c, HELD_ROOM);
        return false;
    }
    if (FC_UNLIKELY(s->scripting != NULL) && script_blocks(command, args, argc))
        return wait_for_script(c, command, args, argc);
    if (c->transaction && own && !(own->flags & OWN_NOT_QUEUED))
        return transaction_queue(c, command, args, argc);
    return own ? run_own(c, own, args, argc) : run_keyed(c, command, args, argc);
}

bool handle_request(client *c)
{
    server *s = c->s;
    fc_slice *args = args_of(c);
    if (!args) {
        PUT_ERROR(&s->out, "OOM no memory for so many arguments");
        return true;
    }
    uint32_t argc = c->request.argc;
    const fc_command *command = command_find(args[0]);
    if (FC_UNLIKELY(command && command->first_key >= (int)argc) && keyless_of(command))
        command = &keyless_of(command)->c;
    size_t from = s->out.n;
    if (!carry_out(c, command, args, argc))
        return false;
    s->stats.commands++;
    c->last = command;
    if (s->out.n != from || s->out.failed)
        client_answer_done(c, from);
    uint64_t took_us;
    if (FC_LIKELY(command != NULL))
        count_of(&s->counts, command)->asked++;
    if (slow_look(s, command, &took_us) && (args = args_of(c))) /* anew: a transaction's have been there since */
        slow_note(c, command, args, argc, took_us);
    if (FC_UNLIKELY(s->alone && !s->alone->log && s->alone->gathering)) /* who waited for a key has it before anybody's
                                                                           next command */
        shard_propose(s->alone);
    return true;
}

/* CLIENT: inspects and controls connections. */
#include <stdlib.h>
#include <string.h>

#include "kv/commands/rows.h"
#include "kv/core/client_info.h"
#include "kv/core/pause.h"
#include "kv/core/reply.h"
#include "kv/core/subcommands.h"
#include "kv/features/acl/acl.h"
#include "kv/features/blocking.h"
#include "kv/features/tracking.h"

/* Returns whether the client matches the TYPE filter of CLIENT LIST or CLIENT KILL. The types `master` and `replica`
 * never match, because replication does not use client connections. */
static bool is_type(const client *c, fc_slice type)
{
    return arg_is(type, subscription_count(c) ? "pubsub" : "normal");
}

/* Returns whether `type` is a client type of Redis. If not, replies with an error. */
static bool check_type(fc_slice type, fc_resp_out *out)
{
    if (arg_is(type, "normal") || arg_is(type, "pubsub") || arg_is(type, "master") || arg_is(type, "replica") ||
        arg_is(type, "slave"))
        return true;
    kvs_reply_error(out, "ERR Unknown client type '%.*s'", (int)(type.n < 64 ? type.n : 64), type.p);
    return false;
}

/* Returns whether the client matches the validated arguments of CLIENT LIST. */
static bool is_listed(const client *c, const fc_slice *args, uint32_t argc)
{
    if (argc == 2) /* There is no filter. */
        return true;
    if (arg_is(args[2], "type"))
        return is_type(c, args[3]);
    /* The only other filter is ID, which a list of IDs follows. */
    for (uint32_t i = 3; i < argc; i++) {
        int64_t id;
        if (arg_number(args[i], &id) && (uint64_t)id == c->id)
            return true;
    }
    return false;
}

/* CLIENT LIST [TYPE type | ID id...]: replies with a line for each matching client. */
static void client_list(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    bool by_type = argc == 4 && arg_is(args[2], "type");
    bool by_id = argc >= 4 && arg_is(args[2], "id");
    if (argc > 2 && !by_type && !by_id) {
        PUT_ERROR(out, "ERR syntax error");
        return;
    }
    if (by_type && !check_type(args[3], out))
        return;
    for (uint32_t i = 3; by_id && i < argc; i++) {
        int64_t id;
        if (!arg_number(args[i], &id)) {
            PUT_ERROR(out, "ERR Invalid client ID");
            return;
        }
    }
    fc_grow text;
    fc_grow_init(&text, UNLIMITED_BYTES);
    for (client *other = c->s->connections.first; other; other = other->next)
        if (is_listed(other, args, argc) && fc_grow_reserve(&text, CLIENT_LINE_MAX))
            text.len += kvs_client_describe(other, text.p + text.len);
    fc_resp_put_verbatim(out, "txt", text.p, text.len);
    free(text.p);
}

typedef enum filter_result {
    FILTER_INVALID, /* An error has been written as the reply. */
    FILTER_EXCLUDES,
    FILTER_MATCHES,
} filter_result;

static filter_result match_if(bool condition) { return condition ? FILTER_MATCHES : FILTER_EXCLUDES; }

/* Applies one filter of CLIENT KILL, other than SKIPME, to `other`. */
static filter_result apply_kill_filter(server *s, client *other, fc_slice name, fc_slice value)
{
    if (arg_is(name, "id")) {
        int64_t id;
        if (!arg_number(value, &id) || id < 1) {
            PUT_ERROR(&s->out, "ERR client-id should be greater than 0");
            return FILTER_INVALID;
        }
        return match_if((uint64_t)id == other->id);
    }
    if (arg_is(name, "maxage")) {
        int64_t max_age_s;
        if (!arg_number(value, &max_age_s) || max_age_s < 1) {
            PUT_ERROR(&s->out, "ERR maxage should be greater than 0");
            return FILTER_INVALID;
        }
        uint64_t age_s = (fc_loop_now_ms(s->loop) - other->info.connected_ms) / 1000;
        return match_if(age_s >= (uint64_t)max_age_s);
    }
    if (arg_is(name, "addr") || arg_is(name, "laddr")) {
        char address[CLIENT_ADDRESS_MAX];
        if (arg_is(name, "addr"))
            kvs_client_address(other, address);
        else
            kvs_client_local_address(other, address);
        return match_if(arg_is(value, address));
    }
    if (arg_is(name, "type")) {
        if (!check_type(value, &s->out))
            return FILTER_INVALID;
        return match_if(is_type(other, value));
    }
    if (arg_is(name, "user")) {
        const acl_user *user = kvs_acl_find_user(s, value);
        if (!user) {
            kvs_reply_error(&s->out, "ERR No such user '%.*s'", quoted_length(value), value.p);
            return FILTER_INVALID;
        }
        return match_if(other->user == &user->principal);
    }
    PUT_ERROR(&s->out, "ERR syntax error");
    return FILTER_INVALID;
}

/* Applies the filters of CLIENT KILL to `other`, and validates all of them. The option SKIPME sets *skip_me. */
static filter_result apply_kill_filters(server *s, client *other, const fc_slice *args, uint32_t argc, bool *skip_me)
{
    bool matches_all = true;
    for (uint32_t i = 2; i + 1 < argc; i += 2) {
        fc_slice name = args[i];
        fc_slice value = args[i + 1];
        if (arg_is(name, "skipme") && (arg_is(value, "yes") || arg_is(value, "no"))) {
            *skip_me = arg_is(value, "yes");
            continue;
        }
        filter_result result = apply_kill_filter(s, other, name, value);
        if (result == FILTER_INVALID)
            return FILTER_INVALID;
        if (result == FILTER_EXCLUDES)
            matches_all = false;
    }
    if (argc % 2) { /* The last filter has no value. */
        PUT_ERROR(&s->out, "ERR syntax error");
        return FILTER_INVALID;
    }
    return match_if(matches_all);
}

/* CLIENT KILL: closes the matching clients. The form with filters spares the caller by default and replies with a
 * count, whereas the legacy form replies with OK or an error. */
static void client_kill(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    int64_t killed = 0;
    bool legacy_form = argc == 3; /* CLIENT KILL ip:port */
    bool skip_me = !legacy_form;
    for (client *other = c->s->connections.first, *next; other; other = next) {
        next = other->next;
        filter_result result;
        if (legacy_form)
            result = apply_kill_filter(c->s, other, (fc_slice){"addr", 4}, args[2]);
        else
            result = apply_kill_filters(c->s, other, args, argc, &skip_me);
        if (result == FILTER_INVALID)
            return;
        if (result == FILTER_EXCLUDES || (other == c && skip_me))
            continue;
        killed++;
        if (other == c)
            kvs_client_close_after_reply(c); /* The caller must still receive its reply. */
        else
            kvs_client_close(other);
    }
    if (!legacy_form)
        fc_resp_put_integer(out, killed);
    else if (killed)
        PUT_OK(out);
    else
        PUT_ERROR(out, "ERR No such client");
}

/* CLIENT UNBLOCK id [TIMEOUT | ERROR]: replies with 1 if the client was blocked and has been released, otherwise 0. */
static void client_unblock(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    int64_t id;
    bool with_error = argc == 4 && arg_is(args[3], "error");
    if (argc == 4 && !with_error && !arg_is(args[3], "timeout")) {
        PUT_ERROR(out, "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
        return;
    }
    if (!arg_number(args[2], &id)) {
        PUT_ERROR(out, "ERR value is not an integer or out of range");
        return;
    }
    client *other = kvs_client_find(c->s, (uint64_t)id);
    /* It is too late to unblock a client whose retry is already in the log and will probably find data. */
    bool blocked = other && other->blocked && !kvs_is_being_served(other);
    if (blocked)
        other->s->blocking->unblock(other, with_error ? "UNBLOCKED client unblocked via CLIENT UNBLOCK" : NULL);
    fc_resp_put_integer(out, blocked);
}

/* Delays CLIENT UNBLOCK while the blocked command is being retried, because the reply depends on the outcome. */
static bool client_must_wait(client *c, const fc_slice *args)
{
    int64_t id;
    if (c->request.argc < 3 || !arg_is(args[1], "unblock") || !arg_number(args[2], &id))
        return false;
    const client *other = kvs_client_find(c->s, (uint64_t)id);
    return other && other->blocked && other->blocked->retry_pending;
}

static bool only_describes_client(const fc_slice *args)
{
    static const char *const SUBCOMMANDS[] = {"id", "getname", "setname", "setinfo", "info", "list"};
    for (size_t i = 0; i < FC_ARRAY_LEN(SUBCOMMANDS); i++)
        if (arg_is(args[1], SUBCOMMANDS[i]))
            return true;
    return false;
}

/* CLIENT REPLY ON | OFF | SKIP: as in Redis, only ON is itself acknowledged. */
static void client_reply(client *c, fc_slice mode)
{
    if (c->multi.executing) { /* The reply to EXEC would lack an element. */
        PUT_ERROR(&c->s->out, "ERR CLIENT REPLY must not be used inside a transaction");
    } else if (arg_is(mode, "on")) {
        c->replies.mode = REPLY_ON;
        PUT_OK(&c->s->out);
    } else if (arg_is(mode, "off")) {
        c->replies.mode = REPLY_OFF;
    } else if (arg_is(mode, "skip")) {
        if (c->replies.mode != REPLY_OFF)
            c->replies.mode = REPLY_SKIP_NEXT;
    } else {
        PUT_ERROR(&c->s->out, "ERR syntax error");
    }
}

static void client_setinfo(client *c, const fc_slice *args)
{
    fc_slice option = args[2];
    fc_slice value = args[3];
    bool is_set = false;
    if (arg_is(option, "lib-name"))
        is_set = kvs_client_set_attribute(c, &c->info.lib_name, value, "lib-name");
    else if (arg_is(option, "lib-ver"))
        is_set = kvs_client_set_attribute(c, &c->info.lib_version, value, "lib-ver");
    else
        kvs_reply_error(&c->s->out, "ERR Unrecognized option '%.*s'", (int)(option.n < 64 ? option.n : 64), option.p);
    if (is_set)
        PUT_OK(&c->s->out);
}

/* CLIENT PAUSE timeout [WRITE | ALL]: delays commands on keys. Server commands such as PING, INFO and CLIENT UNPAUSE
 * still run, so that operators can inspect a paused server. */
static void client_pause(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    int64_t ms;
    bool only_writes = argc == 4 && arg_is(args[3], "write");
    if (!arg_number(args[2], &ms) || ms > INT64_MAX / 2) {
        PUT_ERROR(&s->out, "ERR timeout is not an integer or out of range");
    } else if (ms < 0) {
        PUT_ERROR(&s->out, "ERR timeout is negative");
    } else if (argc == 4 && !only_writes && !arg_is(args[3], "all")) {
        PUT_ERROR(&s->out, "ERR CLIENT PAUSE mode must be WRITE or ALL");
    } else {
        kvs_pause(s, (uint64_t)ms, /* all */ !only_writes);
        PUT_OK(&s->out);
    }
}

static void client_unpause(client *c)
{
    kvs_unpause(c->s);
    kvs_clients_release_held(c->s);
    PUT_OK(&c->s->out);
}

static void set_switch(client *c, bool *flag, fc_slice value)
{
    if (arg_is(value, "on") || arg_is(value, "off")) {
        *flag = arg_is(value, "on");
        PUT_OK(&c->s->out);
    } else {
        PUT_ERROR(&c->s->out, "ERR syntax error");
    }
}

static void client_command(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    fc_slice subcommand = args[1];
    if (arg_is(subcommand, "id")) {
        fc_resp_put_integer(out, (int64_t)c->id);
    } else if (arg_is(subcommand, "getname")) {
        if (c->info.name)
            kvs_reply_text(out, c->info.name);
        else
            fc_resp_put_null(out);
    } else if (arg_is(subcommand, "setname")) {
        if (kvs_client_set_attribute(c, &c->info.name, args[2], "Client names"))
            PUT_OK(out);
    } else if (arg_is(subcommand, "setinfo")) {
        client_setinfo(c, args);
    } else if (arg_is(subcommand, "info")) {
        char line[CLIENT_LINE_MAX];
        fc_resp_put_verbatim(out, "txt", line, kvs_client_describe(c, line));
    } else if (arg_is(subcommand, "list")) {
        client_list(c, args, argc);
    } else if (arg_is(subcommand, "kill")) {
        client_kill(c, args, argc);
    } else if (arg_is(subcommand, "unblock") && argc <= 4) {
        client_unblock(c, args, argc);
    } else if (arg_is(subcommand, "reply")) {
        client_reply(c, args[2]);
    } else if (arg_is(subcommand, "no-evict")) {
        set_switch(c, &c->no_evict, args[2]);
    } else if (arg_is(subcommand, "no-touch")) {
        set_switch(c, &c->no_touch, args[2]);
    } else if (arg_is(subcommand, "pause") && argc <= 4) {
        client_pause(c, args, argc);
    } else if (arg_is(subcommand, "unpause")) {
        client_unpause(c);
    } else if (arg_is(subcommand, "tracking")) {
        kvs_client_tracking(c, args, argc);
    } else if (arg_is(subcommand, "caching")) {
        kvs_client_caching(c, args[2]);
    } else if (arg_is(subcommand, "trackinginfo")) {
        kvs_client_tracking_info(c);
    } else if (arg_is(subcommand, "getredir")) {
        fc_resp_put_integer(out, kvs_tracking_redirect_id(c));
    } else {
        kvs_reply_subcommand_error(c, args);
    }
}

static const fc_command client_subcommands[] = {
    {SUBCOMMAND("client|caching", 3, "(YES|NO)", NOSCRIPT | ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("client|getname", 2, "", NOSCRIPT | ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("client|getredir", 2, "", NOSCRIPT | ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("client|help", 2, "", ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("client|id", 2, "", NOSCRIPT | ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("client|info", 2, "", NOSCRIPT | ANY_STATE, CAT_CONNECTION), .tips = VARIES},
    {SUBCOMMAND("client|kill", -3, "(ip:port|(filter value)...)", ADMIN | NOSCRIPT | ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("client|list", -2, "[TYPE type|ID client-id...]", ADMIN | NOSCRIPT | ANY_STATE, CAT_CONNECTION),
     .tips = VARIES},
    {SUBCOMMAND("client|no-evict", 3, "(ON|OFF)", ADMIN | NOSCRIPT | ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("client|no-touch", 3, "(ON|OFF)", NOSCRIPT | ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("client|pause", -3, "timeout [WRITE|ALL]", ADMIN | NOSCRIPT | ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("client|reply", 3, "(ON|OFF|SKIP)", NOSCRIPT | ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("client|setinfo", 4, "(LIB-NAME libname|LIB-VER libver)", NOSCRIPT | ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("client|setname", 3, "connection-name", NOSCRIPT | ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("client|tracking", -3,
                "(ON|OFF) [REDIRECT client-id] [PREFIX prefix]... [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
                NOSCRIPT | ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("client|trackinginfo", 2, "", NOSCRIPT | ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("client|unblock", -3, "client-id [TIMEOUT|ERROR]", ADMIN | NOSCRIPT | ANY_STATE, CAT_CONNECTION)},
    {SUBCOMMAND("client|unpause", 2, "", ADMIN | NOSCRIPT | ANY_STATE, CAT_CONNECTION)},
    {0},
};

static const server_command commands[] = {
    {COMMAND("client", -2, "connection", "2.4.0", "Inspects and manages client connections.", 0, 0),
     .run = client_command, .flags = CMD_BATCHABLE, .is_batchable = only_describes_client,
     .must_wait = client_must_wait, .c.subcommands = client_subcommands},
    {.c = {0}},
};

feature kvs_client_command_feature = {
    .commands = commands,
};

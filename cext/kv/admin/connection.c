/* Connection commands: AUTH, HELLO, PING, ECHO, QUIT, RESET and CLIENT. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "admin.h"
#include "kv/commands/rows.h"
#include "kv/core/reply.h"
#include "kv/features/acl/acl.h"
#include "kv/features/blocking.h"
#include "kv/features/pubsub/pubsub.h"
#include "kv/features/tracking.h"
#include "kv/features/transaction.h"

static void auth(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    if (argc > 3)
        PUT_ERROR(out, "ERR syntax error");
    else if (argc == 2 && c->s->acl->default_user->rules.nopass)
        PUT_ERROR(out,
                  "ERR AUTH <password> called without any password configured for the default user. Are you sure your "
                  "configuration is correct?");
    else if (kvs_acl_authenticate(c, argc == 3 ? args[1] : DEFAULT_USER, args[argc - 1]))
        PUT_OK(out);
}

/* Stores a client name or library attribute. Spaces are not allowed, because they separate the fields of CLIENT LIST.
 * Returns false after replying with an error. */
static bool set_attribute(client *c, char **to, fc_slice word, const char *label)
{
    for (size_t i = 0; i < word.n; i++)
        if (word.p[i] < '!' || word.p[i] > '~') {
            kvs_reply_error(&c->s->out, "ERR %s cannot contain spaces, newlines or special characters.", label);
            return false;
        }
    char *copy = word.n ? strndup(word.p, word.n) : NULL;
    if (word.n && !copy) {
        PUT_ERROR(&c->s->out, "OOM not enough memory to store the client's name or library information");
        return false;
    }
    free(*to);
    *to = copy;
    return true;
}

static void hello(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    fc_resp_out *out = &s->out;
    int64_t version = c->protocol;
    if (argc > 1 && !arg_number(args[1], &version)) {
        PUT_ERROR(out, "ERR Protocol version is not an integer or out of range");
        return;
    }
    if (version < 2 || version > 3) {
        PUT_ERROR(out, "NOPROTO unsupported protocol version");
        return;
    }
    for (uint32_t i = 2; i < argc;) {
        if (arg_is(args[i], "auth") && argc - i > 2) {
            if (!kvs_acl_authenticate(c, args[i + 1], args[i + 2]))
                return;
            i += 3;
        } else if (arg_is(args[i], "setname") && argc - i > 1) {
            if (!set_attribute(c, &c->info.name, args[i + 1], "Client names"))
                return;
            i += 2;
        } else {
            kvs_reply_error(out, "ERR Syntax error in HELLO option '%.*s'", (int)(args[i].n < 128 ? args[i].n : 128),
                            args[i].p);
            return;
        }
    }
    if (!c->authenticated) {
        PUT_ERROR(out,
                  "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH "
                  "<user> <pass> option can be used to authenticate the client and select the RESP protocol version at "
                  "the same time");
        return;
    }
    c->protocol = out->protocol = (uint8_t)version;
    fc_resp_put_aggregate(out, FC_RESP_MAP, 7);
    put_text_field(out, "server", "redis");
    put_text_field(out, "version", REDIS_VERSION);
    put_integer_field(out, "proto", version);
    put_integer_field(out, "id", (int64_t)c->id);
    put_text_field(out, "mode", is_sharded(s) ? "cluster" : "standalone");
    put_text_field(out, "role", "master"); /* Clients read this to learn whether they may write, not the topology. */
    PUT_TEXT(out, "modules");
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
}

static void ping(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    if (argc > 2) {
        PUT_ERROR(out, "ERR wrong number of arguments for 'ping' command");
    } else if (c->protocol < 3 && kvs_subscription_count(c)) { /* RESP2 subscribers expect an array. */
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
        PUT_TEXT(out, "pong");
        fc_resp_put_blob(out, argc == 2 ? args[1].p : "", argc == 2 ? args[1].n : 0);
    } else if (argc == 2) {
        fc_resp_put_blob(out, args[1].p, args[1].n);
    } else {
        PUT_RAW(out, "+PONG\r\n");
    }
}

static void echo(client *c, const fc_slice *args, uint32_t argc) { fc_resp_put_blob(&c->s->out, args[1].p, args[1].n); }

static void quit(client *c, const fc_slice *args, uint32_t argc)
{
    PUT_OK(&c->s->out);
    kvs_client_close_after_reply(c);
}

static void reset(client *c, const fc_slice *args, uint32_t argc)
{
    kvs_client_clear_state(c);
    c->protocol = c->s->out.protocol = 2;
    c->db = 0;
    if (c->replies.mode == REPLY_OFF)
        c->replies.mode = REPLY_ON;
    c->no_evict = c->no_touch = c->readonly = false;
    c->read = c->write = -1;
    kvs_acl_reset_client(c);
    kvs_client_update_limits(c);
    free(c->info.name);
    c->info.name = NULL;
    PUT_RAW(&c->s->out, "+RESET\r\n");
}

void kvs_client_clear_state(client *c)
{
    kvs_transaction_end(c);
    kvs_clear_blocked(c);
    kvs_unsubscribe_all(c);
    kvs_monitor_end(c);
    kvs_tracking_stop(c);
    kvs_backup_end(c);
    RUN_HOOK(client_reset, c);
}

/* --- CLIENT ------------------------------------------------------------------------------------------------------- */

static void format_address(fc_addr address, char to[CLIENT_ADDRESS_MAX])
{
    char ip[FC_ADDR_TEXT_MAX];
    fc_addr_text(&address, ip);
    if (address.is_ip)
        snprintf(to, CLIENT_ADDRESS_MAX, address.is_v4 ? "%s:%u" : "[%s]:%u", ip, address.port);
    else
        snprintf(to, CLIENT_ADDRESS_MAX, "unix:0");
}

void kvs_client_address(const client *c, char to[CLIENT_ADDRESS_MAX]) { format_address(c->peer, to); }

static void local_address(const client *c, char to[CLIENT_ADDRESS_MAX])
{
    struct sockaddr_storage address = {0};
    if (!c->conn.dead)
        getsockname(c->conn.io.fd, (struct sockaddr *)&address, &(socklen_t){sizeof address});
    format_address(fc_addr_from((struct sockaddr *)&address), to);
}

size_t kvs_client_describe(const client *c, char to[CLIENT_LINE_MAX])
{
    const server *s = c->s;
    char address[CLIENT_ADDRESS_MAX], local[CLIENT_ADDRESS_MAX], flags[16];
    size_t n = 0;
    uint64_t now = fc_loop_now_ms(s->loop);
    kvs_client_address(c, address);
    local_address(c, local);
    if (is_monitor(c))
        flags[n++] = 'O';
    if (kvs_subscription_count(c))
        flags[n++] = 'P';
    if (c->multi.commands)
        flags[n++] = 'x';
    if (c->blocked)
        flags[n++] = 'b';
    if (c->tracking)
        flags[n++] = 't';
    if (c->tracking && c->tracking->redirect_broken)
        flags[n++] = 'R';
    if (c->tracking && c->tracking->mode == TRACK_BROADCAST)
        flags[n++] = 'B';
    if (c->readonly)
        flags[n++] = 'r';
    if (c->no_evict)
        flags[n++] = 'e';
    if (c->no_touch)
        flags[n++] = 'T';
    if (!n)
        flags[n++] = 'N';
    flags[n] = 0;
    int length = snprintf(
        to, CLIENT_LINE_MAX,
        "id=%llu addr=%s laddr=%s fd=%d name=%.512s age=%llu idle=%llu flags=%s db=%u sub=%u psub=%u ssub=%u "
        "multi=%d qbuf=%zu qbuf-free=0 argv-mem=0 multi-mem=%zu rbs=0 rbp=0 obl=0 oll=%u omem=%zu tot-mem=%zu events=r "
        "cmd=%s user=%s redir=%lld resp=%u lib-name=%.512s lib-ver=%.512s\n",
        (unsigned long long)c->id, address, local, c->conn.io.fd, c->info.name ? c->info.name : "",
        (unsigned long long)(now - c->info.connected_ms) / 1000,
        (unsigned long long)(now - c->info.last_input_ms) / 1000, flags, c->db, c->memberships[CHANNELS].count,
        c->memberships[PATTERNS].count, c->memberships[SHARD_CHANNELS].count,
        c->multi.commands ? (int)c->multi.commands->count : -1, c->in.len - c->in_at,
        c->multi.commands ? batch_bytes(c->multi.commands) : 0, c->conn.out.len, c->conn.out.bytes,
        sizeof *c + c->in.cap + c->conn.out.bytes, c->info.last_command ? c->info.last_command->name : "NULL",
        c->user->name, (long long)tracking_redirect_id(c), c->protocol, c->info.lib_name ? c->info.lib_name : "",
        c->info.lib_version ? c->info.lib_version : "");
    return (size_t)length < CLIENT_LINE_MAX ? (size_t)length : CLIENT_LINE_MAX - 1;
}

/* Returns whether the client matches the TYPE filter of CLIENT LIST or CLIENT KILL. The types `master` and `replica`
 * never match, because replication does not use client connections. */
static bool is_type(const client *c, fc_slice type)
{
    return arg_is(type, "pubsub") ? kvs_subscription_count(c) > 0
                                  : arg_is(type, "normal") && !kvs_subscription_count(c);
}

/* Returns false after replying with an error. */
static bool check_type(fc_slice type, fc_resp_out *out)
{
    if (arg_is(type, "normal") || arg_is(type, "pubsub") || arg_is(type, "master") || arg_is(type, "replica") ||
        arg_is(type, "slave"))
        return true;
    kvs_reply_error(out, "ERR Unknown client type '%.*s'", (int)(type.n < 64 ? type.n : 64), type.p);
    return false;
}

static bool is_listed(const client *c, const fc_slice *args, uint32_t argc)
{
    if (argc == 2)
        return true;
    if (arg_is(args[2], "type"))
        return is_type(c, args[3]);
    for (uint32_t i = 3; i < argc; i++) {
        int64_t id;
        if (arg_number(args[i], &id) && (uint64_t)id == c->id)
            return true;
    }
    return false;
}

static void client_list(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    bool by_type = argc == 4 && arg_is(args[2], "type"), by_id = argc >= 4 && arg_is(args[2], "id");
    if (argc > 2 && !by_type && !by_id) {
        PUT_ERROR(out, "ERR syntax error");
        return;
    }
    if (by_type && !check_type(args[3], out))
        return;
    for (uint32_t i = 3; by_id && i < argc; i++)
        if (!arg_number(args[i], &(int64_t){0})) {
            PUT_ERROR(out, "ERR Invalid client ID");
            return;
        }
    fc_grow text;
    fc_grow_init(&text, SIZE_MAX / 2);
    for (client *other = c->s->connections.first; other; other = other->next)
        if (is_listed(other, args, argc) && fc_grow_reserve(&text, CLIENT_LINE_MAX))
            text.len += kvs_client_describe(other, text.p + text.len);
    fc_resp_put_verbatim(out, "txt", text.p, text.len);
    free(text.p);
}

/* Returns 1 if `other` matches all filters of CLIENT KILL, 0 if it does not, or -1 after replying with a syntax
 * error. */
static int matches_kill_filters(client *c, client *other, const fc_slice *args, uint32_t argc, bool *skip_me)
{
    bool chosen = true;
    for (uint32_t i = 2; i + 1 < argc; i += 2) {
        char address[CLIENT_ADDRESS_MAX];
        int64_t id;
        if (arg_is(args[i], "id")) {
            if (!arg_number(args[i + 1], &id) || id < 1) {
                PUT_ERROR(&c->s->out, "ERR client-id should be greater than 0");
                return -1;
            }
            chosen &= (uint64_t)id == other->id;
        } else if (arg_is(args[i], "maxage")) {
            if (!arg_number(args[i + 1], &id) || id < 1) {
                PUT_ERROR(&c->s->out, "ERR maxage should be greater than 0");
                return -1;
            }
            chosen &= (fc_loop_now_ms(c->s->loop) - other->info.connected_ms) / 1000 >= (uint64_t)id;
        } else if (arg_is(args[i], "addr") || arg_is(args[i], "laddr")) {
            (arg_is(args[i], "addr") ? kvs_client_address : local_address)(other, address);
            chosen &= arg_is(args[i + 1], address);
        } else if (arg_is(args[i], "type")) {
            if (!check_type(args[i + 1], &c->s->out))
                return -1;
            chosen &= is_type(other, args[i + 1]);
        } else if (arg_is(args[i], "user")) {
            const acl_user *user = kvs_acl_find_user(c->s, args[i + 1]);
            if (!user) {
                kvs_reply_error(&c->s->out, "ERR No such user '%.*s'", (int)(args[i + 1].n < 128 ? args[i + 1].n : 128),
                                args[i + 1].p);
                return -1;
            }
            chosen &= other->user == user;
        } else if (arg_is(args[i], "skipme") && (arg_is(args[i + 1], "yes") || arg_is(args[i + 1], "no"))) {
            *skip_me = arg_is(args[i + 1], "yes");
        } else {
            PUT_ERROR(&c->s->out, "ERR syntax error");
            return -1;
        }
    }
    if (argc % 2) {
        PUT_ERROR(&c->s->out, "ERR syntax error");
        return -1;
    }
    return chosen;
}

static void client_kill(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    int64_t killed = 0;
    bool legacy_form = argc == 3, skip_me = !legacy_form;
    const fc_slice by_address[] = {args[0], args[1], {"addr", 4}, args[argc - 1]};
    for (client *other = c->s->connections.first, *next; other; other = next) {
        next = other->next;
        int chosen = legacy_form ? matches_kill_filters(c, other, by_address, 4, &skip_me)
                                 : matches_kill_filters(c, other, args, argc, &skip_me);
        if (chosen < 0)
            return;
        if (!chosen || (other == c && skip_me))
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
    bool blocked = other && other->blocked && !kvs_is_being_served(other);
    if (blocked)
        kvs_unblock_client(other, with_error ? "UNBLOCKED client unblocked via CLIENT UNBLOCK" : NULL);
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
    bool name = arg_is(args[2], "lib-name");
    if (!name && !arg_is(args[2], "lib-ver"))
        kvs_reply_error(&c->s->out, "ERR Unrecognized option '%.*s'", (int)(args[2].n < 64 ? args[2].n : 64),
                        args[2].p);
    else if (set_attribute(c, name ? &c->info.lib_name : &c->info.lib_version, args[3], name ? "lib-name" : "lib-ver"))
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
        if (set_attribute(c, &c->info.name, args[2], "Client names"))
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
    } else if (arg_is(subcommand, "no-evict") || arg_is(subcommand, "no-touch")) {
        set_switch(c, arg_is(subcommand, "no-evict") ? &c->no_evict : &c->no_touch, args[2]);
    } else if (arg_is(subcommand, "pause") && argc <= 4) {
        kvs_client_pause(c, args, argc);
    } else if (arg_is(subcommand, "unpause")) {
        kvs_client_unpause(c);
    } else if (arg_is(subcommand, "tracking")) {
        kvs_client_tracking(c, args, argc);
    } else if (arg_is(subcommand, "caching")) {
        kvs_client_caching(c, args[2]);
    } else if (arg_is(subcommand, "trackinginfo")) {
        kvs_client_tracking_info(c);
    } else if (arg_is(subcommand, "getredir")) {
        fc_resp_put_integer(out, tracking_redirect_id(c));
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
    {COMMAND("ping", -1, "connection", "1.0.0", "Checks that the server is responding.", FAST, CAT_CONNECTION),
     .c.tips = REQUEST("all_shards") RESPONSE("all_succeeded"), .flags = CMD_PUBSUB_OK | CMD_BATCHABLE,
     .c.syntax = "[message]", .run = ping},
    {COMMAND("hello", -1, "connection", "6.0.0", "Handshakes with the server.",
             NOSCRIPT | ANY_STATE | FAST | FC_COMMAND_NO_AUTH | FC_COMMAND_ALLOW_BUSY, CAT_CONNECTION),
     .flags = CMD_READS_STATE, .c.syntax = "[protover [AUTH (username password)] [SETNAME clientname]]", .run = hello},
    {COMMAND("auth", -2, "connection", "1.0.0", "Authenticates the connection.",
             NOSCRIPT | ANY_STATE | FAST | FC_COMMAND_NO_AUTH | FC_COMMAND_ALLOW_BUSY, CAT_CONNECTION),
     .flags = CMD_READS_STATE, .c.syntax = "[username] password", .run = auth},
    {COMMAND("client", -2, "connection", "2.4.0", "Inspects and manages client connections.", 0, 0),
     .run = client_command, .flags = CMD_BATCHABLE, .is_batchable = only_describes_client,
     .must_wait = client_must_wait, .c.subcommands = client_subcommands},
    {COMMAND("echo", 2, "connection", "1.0.0", "Returns the given string.", ANY_STATE | FAST, CAT_CONNECTION),
     .flags = CMD_BATCHABLE, .c.syntax = "message", .run = echo},
    {COMMAND("quit", -1, "connection", "1.0.0", "Closes the connection.",
             NOSCRIPT | ANY_STATE | FAST | FC_COMMAND_NO_AUTH | FC_COMMAND_ALLOW_BUSY, CAT_CONNECTION),
     .flags = CMD_NOT_QUEUED | CMD_PUBSUB_OK, .run = quit},
    {COMMAND("reset", 1, "connection", "6.2.0", "Resets the connection.",
             NOSCRIPT | ANY_STATE | FAST | FC_COMMAND_NO_AUTH | FC_COMMAND_ALLOW_BUSY, CAT_CONNECTION),
     .flags = CMD_NOT_QUEUED | CMD_PUBSUB_OK, .run = reset},
    {.c = {0}},
};

feature kvs_connection_feature = {
    .commands = commands,
};

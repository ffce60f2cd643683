/* Connection commands: AUTH, HELLO, PING, ECHO, QUIT, RESET and SELECT. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/commands/rows.h"
#include "kv/core/client_info.h"
#include "kv/core/database.h"
#include "kv/core/reply.h"
#include "kv/features/acl/acl.h"

/* AUTH [username] password. If the credentials are wrong, kvs_acl_authenticate has written the error. */
static void auth(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    if (argc > 3)
        PUT_ERROR(out, "ERR syntax error");
    else if (argc == 2 && acl_of(c->s)->default_user->rules.nopass)
        PUT_ERROR(out,
                  "ERR AUTH <password> called without any password configured for the default user. Are you sure your "
                  "configuration is correct?");
    else if (kvs_acl_authenticate(c, argc == 3 ? args[1] : DEFAULT_USER, args[argc - 1]))
        PUT_OK(out);
}

/* Applies the options of HELLO, which follow the protocol version. Returns false after replying with an error. */
static bool apply_hello_options(client *c, const fc_slice *args, uint32_t argc)
{
    uint32_t i = 2;
    while (i < argc) {
        fc_slice option = args[i];
        uint32_t operands = argc - i - 1;
        if (arg_is(option, "auth") && operands >= 2) {
            if (!kvs_acl_authenticate(c, args[i + 1], args[i + 2]))
                return false;
            i += 3;
        } else if (arg_is(option, "setname") && operands >= 1) {
            if (!kvs_client_set_attribute(c, &c->info.name, args[i + 1], "Client names"))
                return false;
            i += 2;
        } else {
            kvs_reply_error(&c->s->out, "ERR Syntax error in HELLO option '%.*s'", quoted_length(option), option.p);
            return false;
        }
    }
    return true;
}

/* HELLO [protover [AUTH username password] [SETNAME name]]: selects the protocol, and describes the server. */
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
    if (!apply_hello_options(c, args, argc))
        return;
    if (!c->authenticated) {
        PUT_ERROR(out,
                  "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH "
                  "<user> <pass> option can be used to authenticate the client and select the RESP protocol version at "
                  "the same time");
        return;
    }
    c->protocol = (uint8_t)version;
    out->protocol = c->protocol;
    fc_resp_put_aggregate(out, FC_RESP_MAP, 7);
    put_text_field(out, "server", "redis");
    put_text_field(out, "version", REDIS_VERSION);
    put_integer_field(out, "proto", version);
    put_integer_field(out, "id", (int64_t)c->id);
    put_text_field(out, "mode", s->topology->redis_mode);
    put_text_field(out, "role", "master"); /* Clients read this to learn whether they may write, not the topology. */
    PUT_TEXT(out, "modules");
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
}

static void ping(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    if (argc > 2) {
        PUT_ERROR(out, "ERR wrong number of arguments for 'ping' command");
    } else if (c->protocol < 3 && subscription_count(c)) { /* RESP2 subscribers expect an array. */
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

/* RESET: returns the connection to the state of a new one. The features undo their own state in the hook. */
static void reset(client *c, const fc_slice *args, uint32_t argc)
{
    RUN_HOOK(client_reset, c);
    c->protocol = 2;
    c->s->out.protocol = 2;
    c->db = 0;
    if (c->replies.mode == REPLY_OFF)
        c->replies.mode = REPLY_ON;
    c->no_evict = false;
    c->no_touch = false;
    c->readonly = false;
    c->read = LEVEL_UNSET;
    c->write = LEVEL_UNSET;
    kvs_acl_reset_client(c);
    kvs_client_update_limits(c);
    free(c->info.name);
    c->info.name = NULL;
    PUT_RAW(&c->s->out, "+RESET\r\n");
}

static void select_database(client *c, const fc_slice *args, uint32_t argc)
{
    kvs_select_database(c->s, args[1], &c->db, &c->s->out);
}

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
    {COMMAND("echo", 2, "connection", "1.0.0", "Returns the given string.", ANY_STATE | FAST, CAT_CONNECTION),
     .flags = CMD_BATCHABLE, .c.syntax = "message", .run = echo},
    {COMMAND("quit", -1, "connection", "1.0.0", "Closes the connection.",
             NOSCRIPT | ANY_STATE | FAST | FC_COMMAND_NO_AUTH | FC_COMMAND_ALLOW_BUSY, CAT_CONNECTION),
     .flags = CMD_NOT_QUEUED | CMD_PUBSUB_OK, .run = quit},
    {COMMAND("reset", 1, "connection", "6.2.0", "Resets the connection.",
             NOSCRIPT | ANY_STATE | FAST | FC_COMMAND_NO_AUTH | FC_COMMAND_ALLOW_BUSY, CAT_CONNECTION),
     .flags = CMD_NOT_QUEUED | CMD_PUBSUB_OK, .run = reset},
    {COMMAND("select", 2, "connection", "1.0.0", "Selects the connection's database.", ANY_STATE | FAST,
             CAT_CONNECTION),
     .c.syntax = "index", .flags = CMD_OVERTAKES, .run = select_database},
    {.c = {0}},
};

feature kvs_connection_feature = {
    .commands = commands,
};

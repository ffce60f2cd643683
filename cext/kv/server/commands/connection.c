/* What a connection says about itself: who it is, which protocol it speaks, and that it is there. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/server/internal.h"

/* Takes the same time for every wrong password of a length. */
static bool is_password(const server *s, fc_slice user, fc_slice password)
{
    const char *right = s->settings.password;
    size_t n = strlen(right);
    uint8_t differs = password.n != n;
    for (size_t i = 0; i < password.n; i++)
        differs |= (uint8_t)(password.p[i] ^ right[n ? i % n : 0]);
    return !differs && user.n == 7 && !memcmp(user.p, "default", 7);
}

static bool authenticate(client *c, fc_slice user, fc_slice password)
{
    if (c->s->settings.password[0] && !is_password(c->s, user, password)) {
        PUT_ERROR(&c->s->out, "WRONGPASS invalid username-password pair or user is disabled.");
        return false;
    }
    c->authenticated = true;
    client_limits(c);
    return true;
}

static void auth(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    if (argc > 3)
        PUT_ERROR(out, "ERR syntax error");
    else if (argc == 2 && !c->s->settings.password[0])
        PUT_ERROR(out,
                  "ERR AUTH <password> called without any password configured for the default user. Are you sure your "
                  "configuration is correct?");
    else if (authenticate(c, argc == 3 ? args[1] : (fc_slice){"default", 7}, args[argc - 1]))
        PUT_OK(out);
}

/* A name or a version: it shows in CLIENT LIST, whose fields are parted by blanks. False: it was answered. */
static bool keep_word(client *c, char **to, fc_slice word, const char *what)
{
    for (size_t i = 0; i < word.n; i++)
        if (word.p[i] < '!' || word.p[i] > '~') {
            answer_error(&c->s->out, "ERR %s cannot contain spaces, newlines or special characters.", what);
            return false;
        }
    char *copy = word.n ? strndup(word.p, word.n) : NULL;
    if (word.n && !copy) {
        PUT_ERROR(&c->s->out, "OOM no memory for this name");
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
            if (!authenticate(c, args[i + 1], args[i + 2]))
                return;
            i += 3;
        } else if (arg_is(args[i], "setname") && argc - i > 1) {
            if (!keep_word(c, &c->name, args[i + 1], "Client names"))
                return;
            i += 2;
        } else {
            answer_error(out, "ERR Syntax error in HELLO option '%.*s'", (int)(args[i].n < 128 ? args[i].n : 128),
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
    PUT_TEXT(out, "server");
    PUT_TEXT(out, "redis");
    PUT_TEXT(out, "version");
    PUT_TEXT(out, KV_VERSION);
    PUT_TEXT(out, "proto");
    fc_resp_put_integer(out, version);
    PUT_TEXT(out, "id");
    fc_resp_put_integer(out, (int64_t)c->id);
    PUT_TEXT(out, "mode");
    PUT_TEXT(out, "standalone");
    PUT_TEXT(out, "role");
    PUT_TEXT(out, "master");
    PUT_TEXT(out, "modules");
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
}

static void select_database(client *c, const fc_slice *args, uint32_t argc)
{
    (void)argc;
    int64_t number;
    if (!arg_number(args[1], &number))
        PUT_ERROR(&c->s->out, "ERR value is not an integer or out of range");
    else if (number != 0)
        PUT_ERROR(&c->s->out, "ERR DB index is out of range");
    else
        PUT_OK(&c->s->out);
}

static void ping(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    if (argc > 2) {
        PUT_ERROR(out, "ERR wrong number of arguments for 'ping' command");
    } else if (c->protocol < 3 && subscriptions(c)) { /* it must look like what a subscriber expects */
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
        PUT_TEXT(out, "pong");
        fc_resp_put_blob(out, argc == 2 ? args[1].p : "", argc == 2 ? args[1].n : 0);
    } else if (argc == 2) {
        fc_resp_put_blob(out, args[1].p, args[1].n);
    } else {
        PUT_RAW(out, "+PONG\r\n");
    }
}

static void echo(client *c, const fc_slice *args, uint32_t argc)
{
    (void)argc;
    fc_resp_put_blob(&c->s->out, args[1].p, args[1].n);
}

static void quit(client *c, const fc_slice *args, uint32_t argc)
{
    (void)args, (void)argc;
    PUT_OK(&c->s->out);
    client_close_soon(c);
}

static void reset(client *c, const fc_slice *args, uint32_t argc)
{
    (void)args, (void)argc;
    client_forget(c);
    c->protocol = c->s->out.protocol = 2;
    c->reply = REPLY_ON;
    c->no_evict = c->readonly = false;
    c->read = c->write = -1;
    c->authenticated = !c->s->settings.password[0];
    client_limits(c);
    free(c->name);
    c->name = NULL;
    PUT_RAW(&c->s->out, "+RESET\r\n");
}

void client_forget(client *c)
{
    transaction_end(c);
    watches_end(c);
    waiting_end(c);
    subscriptions_end(c);
    backup_end(c);
}

/* --- CLIENT ------------------------------------------------------------------------------------------------------- */

static size_t address_text(const client *c, char *to, size_t room)
{
    char ip[FC_ADDR_TEXT_MAX];
    fc_addr_text(&c->peer, ip);
    if (!c->peer.is_ip)
        return (size_t)snprintf(to, room, "unix:0");
    return (size_t)snprintf(to, room, c->peer.is_v4 ? "%s:%u" : "[%s]:%u", ip, c->peer.port);
}

/* Room for one line of CLIENT LIST. */
#define LINE_MAX_BYTES 4096u

static size_t describe(const client *c, char *to)
{
    const server *s = c->s;
    char where[FC_ADDR_TEXT_MAX + 16], flags[8];
    size_t n = 0;
    uint64_t now = fc_loop_now_ms(s->loop);
    address_text(c, where, sizeof where);
    if (subscriptions(c))
        flags[n++] = 'P';
    if (c->transaction)
        flags[n++] = 'x';
    if (c->waiting)
        flags[n++] = 'b';
    if (c->no_evict)
        flags[n++] = 'e';
    if (!n)
        flags[n++] = 'N';
    flags[n] = 0;
    int made = snprintf(
        to, LINE_MAX_BYTES,
        "id=%llu addr=%s laddr=127.0.0.1:%u fd=%d name=%.512s age=%llu idle=%llu flags=%s db=0 sub=%u psub=%u ssub=%u "
        "multi=%d qbuf=%zu qbuf-free=0 argv-mem=0 multi-mem=%zu rbs=0 rbp=0 obl=0 oll=%u omem=%zu tot-mem=%zu events=r "
        "cmd=%s user=default redir=-1 resp=%u lib-name=%.512s lib-ver=%.512s\n",
        (unsigned long long)c->id, where, s->settings.port, c->conn.io.fd, c->name ? c->name : "",
        (unsigned long long)(now - c->since_ms) / 1000, (unsigned long long)(now - c->heard_ms) / 1000, flags,
        c->joined[CHANNELS].count, c->joined[PATTERNS].count, c->joined[SHARD_CHANNELS].count,
        c->transaction ? (int)c->transaction->count : -1, c->in.len - c->in_at,
        c->transaction ? batch_bytes(c->transaction) : 0, c->conn.out.len, c->conn.out.bytes,
        sizeof *c + c->in.cap + c->conn.out.bytes, c->last ? c->last->name : "NULL", c->protocol,
        c->lib_name ? c->lib_name : "", c->lib_version ? c->lib_version : "");
    return (size_t)made < LINE_MAX_BYTES ? (size_t)made : LINE_MAX_BYTES - 1;
}

/* Does it belong to what CLIENT LIST TYPE and CLIENT KILL TYPE name? There are no replicas here. */
static bool is_type(const client *c, fc_slice type)
{
    return arg_is(type, "pubsub") ? subscriptions(c) > 0 : arg_is(type, "normal") && !subscriptions(c);
}

static bool is_known_type(fc_slice type)
{
    return arg_is(type, "normal") || arg_is(type, "pubsub") || arg_is(type, "master") || arg_is(type, "replica") ||
           arg_is(type, "slave");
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
    if (by_type && !is_known_type(args[3])) {
        answer_error(out, "ERR Unknown client type '%.*s'", (int)(args[3].n < 64 ? args[3].n : 64), args[3].p);
        return;
    }
    fc_grow text;
    fc_grow_init(&text, SIZE_MAX / 2);
    for (client *one = c->s->clients; one; one = one->next)
        if (is_listed(one, args, argc) && fc_grow_room(&text, LINE_MAX_BYTES))
            text.len += describe(one, text.p + text.len);
    fc_resp_put_verbatim(out, "txt", text.p, text.len);
    free(text.p);
}

/* An old one: CLIENT KILL address. A new one: pairs that must all hold. -1: no such thing, and it was answered. */
static int is_killed(client *c, client *one, const fc_slice *args, uint32_t argc, bool *skip_me)
{
    bool chosen = true;
    for (uint32_t i = 2; i + 1 < argc; i += 2) {
        char where[FC_ADDR_TEXT_MAX + 16];
        int64_t id;
        if (arg_is(args[i], "id") && arg_number(args[i + 1], &id)) {
            chosen &= (uint64_t)id == one->id;
        } else if (arg_is(args[i], "addr")) {
            address_text(one, where, sizeof where);
            chosen &= arg_is(args[i + 1], where);
        } else if (arg_is(args[i], "type") && is_known_type(args[i + 1])) {
            chosen &= is_type(one, args[i + 1]);
        } else if (arg_is(args[i], "user")) {
            chosen &= arg_is(args[i + 1], "default");
        } else if (arg_is(args[i], "skipme") && (arg_is(args[i + 1], "yes") || arg_is(args[i + 1], "no"))) {
            *skip_me = arg_is(args[i + 1], "yes");
        } else {
            PUT_ERROR(&c->s->out, "ERR syntax error");
            return -1;
        }
    }
    return chosen;
}

static void client_kill(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    int64_t killed = 0;
    bool old = argc == 3, skip_me = !old;
    const fc_slice by_address[] = {args[0], args[1], {"addr", 4}, args[argc - 1]};
    if (argc % 2 && !old) {
        PUT_ERROR(out, "ERR syntax error");
        return;
    }
    for (client *one = c->s->clients, *next; one; one = next) {
        next = one->next;
        int chosen = old ? is_killed(c, one, by_address, 4, &skip_me) : is_killed(c, one, args, argc, &skip_me);
        if (chosen < 0)
            return;
        if (!chosen || (one == c && skip_me))
            continue;
        killed++;
        if (one == c)
            client_close_soon(c); /* it is to have its answer */
        else
            client_close(one);
    }
    if (!old)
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
    if (!arg_number(args[2], &id)) {
        PUT_ERROR(out, "ERR value is not an integer or out of range");
        return;
    }
    if (argc == 4 && !with_error && !arg_is(args[3], "timeout")) {
        PUT_ERROR(out, "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR");
        return;
    }
    client *one = c->s->clients;
    while (one && one->id != (uint64_t)id)
        one = one->next;
    bool waits = one && one->waiting;
    if (waits)
        unblock_client(one, with_error ? "UNBLOCKED client unblocked via CLIENT UNBLOCK" : NULL);
    fc_resp_put_integer(out, waits);
}

static void client_reply(client *c, fc_slice mode)
{
    if (arg_is(mode, "on")) {
        c->reply = REPLY_ON;
        PUT_OK(&c->s->out);
    } else if (arg_is(mode, "off")) {
        c->reply = REPLY_OFF;
    } else if (arg_is(mode, "skip")) {
        if (c->reply == REPLY_ON)
            c->reply = REPLY_SKIP;
    } else {
        PUT_ERROR(&c->s->out, "ERR syntax error");
    }
}

static void client_setinfo(client *c, const fc_slice *args)
{
    bool name = arg_is(args[2], "lib-name");
    if (!name && !arg_is(args[2], "lib-ver"))
        answer_error(&c->s->out, "ERR Unrecognized option '%.*s'", (int)(args[2].n < 64 ? args[2].n : 64), args[2].p);
    else if (keep_word(c, name ? &c->lib_name : &c->lib_version, args[3], name ? "lib-name" : "lib-ver"))
        PUT_OK(&c->s->out);
}

static void client_command(client *c, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out;
    fc_slice what = args[1];
    if (arg_is(what, "id") && argc == 2) {
        fc_resp_put_integer(out, (int64_t)c->id);
    } else if (arg_is(what, "getname") && argc == 2) {
        if (c->name)
            answer_text(out, c->name);
        else
            fc_resp_put_null(out);
    } else if (arg_is(what, "setname") && argc == 3) {
        if (keep_word(c, &c->name, args[2], "Client names"))
            PUT_OK(out);
    } else if (arg_is(what, "setinfo") && argc == 4) {
        client_setinfo(c, args);
    } else if (arg_is(what, "info") && argc == 2) {
        char line[LINE_MAX_BYTES];
        fc_resp_put_verbatim(out, "txt", line, describe(c, line));
    } else if (arg_is(what, "list")) {
        client_list(c, args, argc);
    } else if (arg_is(what, "kill") && argc > 2) {
        client_kill(c, args, argc);
    } else if (arg_is(what, "unblock") && (argc == 3 || argc == 4)) {
        client_unblock(c, args, argc);
    } else if (arg_is(what, "reply") && argc == 3) {
        client_reply(c, args[2]);
    } else if ((arg_is(what, "no-evict") || arg_is(what, "no-touch")) && argc == 3 &&
               (arg_is(args[2], "on") || arg_is(args[2], "off"))) {
        c->no_evict = arg_is(what, "no-evict") && arg_is(args[2], "on");
        PUT_OK(out);
    } else if (arg_is(what, "pause") && (argc == 3 || argc == 4)) {
        client_pause(c, args, argc);
    } else if (arg_is(what, "unpause") && argc == 2) {
        client_unpause(c);
    } else if (arg_is(what, "tracking") && argc == 3 && arg_is(args[2], "off")) {
        PUT_OK(out);
    } else if (arg_is(what, "tracking") || arg_is(what, "caching")) {
        PUT_ERROR(out, "ERR this server does not track which keys a client has read: cache for a time of your own");
    } else if (arg_is(what, "trackinginfo") && argc == 2) {
        PUT_RAW(out, "*6\r\n$5\r\nflags\r\n*1\r\n$3\r\noff\r\n$8\r\nredirect\r\n:-1\r\n$8\r\nprefixes\r\n*0\r\n");
    } else if (arg_is(what, "getredir") && argc == 2) {
        fc_resp_put_integer(out, -1);
    } else {
        answer_no_such_form(c, args);
    }
}

#define OWN(words, count, how, text, version) \
    .c = {.name = words, .arity = count, .summary = text, .group = "connection", .since = version}, .flags = how

const own_command session_commands[] = {
    {OWN("ping", -1, OWN_SUBSCRIBED | OWN_IN_ORDER, "Answers, to show that the server lives.", "1.0.0"),
     .c.syntax = "[message]", .run = ping},
    {OWN("hello", -1, OWN_ANYBODY, "Handshakes with the server.", "6.0.0"),
     .c.syntax = "[protover [AUTH (username password)] [SETNAME clientname]]", .run = hello},
    {OWN("auth", -2, OWN_ANYBODY, "Authenticates the connection.", "1.0.0"), .c.syntax = "[username] password",
     .run = auth},
    {OWN("client", -2, 0, "Tells of connections, and changes them.", "2.4.0"), .run = client_command,
     .forms = "GETNAME\nGETREDIR\nID\nINFO\nKILL (ip:port|(filter value)...)\nLIST [TYPE type|ID client-id...]\n"
              "NO-EVICT (ON|OFF)\nNO-TOUCH (ON|OFF)\nPAUSE timeout [WRITE|ALL]\nREPLY (ON|OFF|SKIP)\n"
              "SETINFO (LIB-NAME libname|LIB-VER libver)\n"
              "SETNAME connection-name\nTRACKINGINFO\nUNBLOCK client-id [TIMEOUT|ERROR]\nUNPAUSE"},
    {OWN("select", 2, 0, "Changes the database; there is one, 0.", "1.0.0"), .c.syntax = "index",
     .run = select_database},
    {OWN("echo", 2, OWN_IN_ORDER, "Returns the given string.", "1.0.0"), .c.syntax = "message", .run = echo},
    {OWN("quit", -1, OWN_ANYBODY | OWN_NOT_QUEUED | OWN_SUBSCRIBED, "Closes the connection.", "1.0.0"), .run = quit},
    {OWN("reset", 1, OWN_ANYBODY | OWN_NOT_QUEUED | OWN_SUBSCRIBED, "Resets the connection.", "6.2.0"), .run = reset},
    {.c = {0}},
};

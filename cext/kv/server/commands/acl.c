/* Minimal ACL support. The only user is `default`, which has all permissions and the configured password. */
#include <stdio.h>
#include <string.h>
#include <sys/random.h>

#include "admin.h"
#include "kv/server/dispatch.h"
#include "kv/server/reply.h"

#define ONE_USER \
    "ERR ACL users cannot be changed: the only user is 'default', whose password is set in the configuration"

static bool is_default(fc_slice user) { return user.n == 7 && !memcmp(user.p, "default", 7); }

static void put_user(server *s)
{
    fc_resp_out *out = &s->out;
    bool open = !s->settings.password[0];
    fc_resp_put_aggregate(out, FC_RESP_MAP, 6);
    PUT_TEXT(out, "flags");
    fc_resp_put_aggregate(out, FC_RESP_SET, 1 + open);
    PUT_TEXT(out, "on");
    if (open)
        PUT_TEXT(out, "nopass");
    PUT_TEXT(out, "passwords"); /* Password hashes are not disclosed. */
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
    put_text_field(out, "commands", "+@all");
    put_text_field(out, "keys", "~*");
    put_text_field(out, "channels", "&*");
    PUT_TEXT(out, "selectors");
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
}

static void put_password(fc_resp_out *out, const fc_slice *args, uint32_t argc)
{
    uint8_t entropy[512];
    char text[2 * sizeof entropy + 1];
    int64_t bits = 256;
    if (argc == 3 && (!arg_number(args[2], &bits) || bits < 1 || bits > 4096)) {
        PUT_ERROR(out, "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number "
                       "up to 4096");
        return;
    }
    size_t digits = (size_t)(bits + 3) / 4;
    if (getrandom(entropy, sizeof entropy, 0) != sizeof entropy) {
        PUT_ERROR(out, "ERR cannot generate a password: the system's random number generator failed");
        return;
    }
    for (size_t i = 0; i < digits; i += 2)
        snprintf(text + i, 3, "%02x", entropy[i / 2]);
    fc_resp_put_blob(out, text, digits);
}

static void acl(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    fc_resp_out *out = &s->out;
    fc_slice subcommand = args[1];
    if (arg_is(subcommand, "whoami") && argc == 2) {
        PUT_TEXT(out, "default");
    } else if (arg_is(subcommand, "users") && argc == 2) {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 1);
        PUT_TEXT(out, "default");
    } else if (arg_is(subcommand, "list") && argc == 2) {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 1);
        kvs_reply_text(out,
                       s->settings.password[0] ? "user default on ~* &* +@all" : "user default on nopass ~* &* +@all");
    } else if (arg_is(subcommand, "getuser") && argc == 3) {
        if (is_default(args[2]))
            put_user(s);
        else
            fc_resp_put_null(out);
    } else if (arg_is(subcommand, "cat") && argc == 2) {
        kvs_put_categories(out);
    } else if (arg_is(subcommand, "cat") && argc == 3) {
        if (!kvs_put_category(out, args[2]))
            kvs_reply_error(out, "ERR Unknown category '%.*s'", (int)(args[2].n < 64 ? args[2].n : 64), args[2].p);
    } else if (arg_is(subcommand, "genpass") && argc <= 3) {
        put_password(out, args, argc);
    } else if (arg_is(subcommand, "log") && argc <= 3) { /* The ACL log is empty, because no command is ever denied. */
        if (argc == 3 && arg_is(args[2], "reset"))
            PUT_OK(out);
        else
            fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
    } else if (arg_is(subcommand, "setuser") || arg_is(subcommand, "deluser") || arg_is(subcommand, "load") ||
               arg_is(subcommand, "save")) {
        PUT_ERROR(out, ONE_USER);
    } else {
        kvs_reply_subcommand_error(c, args);
    }
}

const server_command kvs_acl_commands[] = {
    {COMMAND("acl", -2, "server", "6.0.0", "Returns information about the default user and command categories."),
     .run = acl,
     .subcommands = "CAT [category]\nGENPASS [bits]\nGETUSER username\nLIST\nLOG [count|RESET]\nUSERS\nWHOAMI"},
    {.c = {0}},
};

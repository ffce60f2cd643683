/* ACL, in its simplest form: there is one user, `default`, who may do everything. His password is a setting. */
#include <stdio.h>
#include <string.h>
#include <sys/random.h>

#include "kv/server/internal.h"

#define ONE_USER "ERR there is one user here, 'default', whose password is a setting: users cannot be changed"

static bool is_default(fc_slice user) { return user.n == 7 && !memcmp(user.p, "default", 7); }

static void put_user(server *s)
{
    static const char *const rights[][2] = {{"commands", "+@all"}, {"keys", "~*"}, {"channels", "&*"}};
    fc_resp_out *out = &s->out;
    bool open = !s->settings.password[0];
    fc_resp_put_aggregate(out, FC_RESP_MAP, 6);
    PUT_TEXT(out, "flags");
    fc_resp_put_aggregate(out, FC_RESP_SET, 1 + open);
    PUT_TEXT(out, "on");
    if (open)
        PUT_TEXT(out, "nopass");
    PUT_TEXT(out, "passwords"); /* not even their hashes */
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
    for (size_t i = 0; i < FC_ARRAY_LEN(rights); i++) {
        answer_text(out, rights[i][0]);
        answer_text(out, rights[i][1]);
    }
    PUT_TEXT(out, "selectors");
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
}

static void put_password(fc_resp_out *out, const fc_slice *args, uint32_t argc)
{
    uint8_t chance[512];
    char text[2 * sizeof chance + 1];
    int64_t bits = 256;
    if (argc == 3 && (!arg_number(args[2], &bits) || bits < 1 || bits > 4096)) {
        PUT_ERROR(out, "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number "
                       "up to 4096");
        return;
    }
    size_t digits = (size_t)(bits + 3) / 4;
    if (getrandom(chance, sizeof chance, 0) != sizeof chance) {
        PUT_ERROR(out, "ERR the system has no random numbers yet");
        return;
    }
    for (size_t i = 0; i < digits; i += 2)
        snprintf(text + i, 3, "%02x", chance[i / 2]);
    fc_resp_put_blob(out, text, digits);
}

static void acl(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    fc_resp_out *out = &s->out;
    fc_slice what = args[1];
    if (arg_is(what, "whoami") && argc == 2) {
        PUT_TEXT(out, "default");
    } else if (arg_is(what, "users") && argc == 2) {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 1);
        PUT_TEXT(out, "default");
    } else if (arg_is(what, "list") && argc == 2) {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 1);
        answer_text(out,
                    s->settings.password[0] ? "user default on ~* &* +@all" : "user default on nopass ~* &* +@all");
    } else if (arg_is(what, "getuser") && argc == 3) {
        if (is_default(args[2]))
            put_user(s);
        else
            fc_resp_put_null(out);
    } else if (arg_is(what, "cat") && argc == 2) {
        categories_put(out);
    } else if (arg_is(what, "cat") && argc == 3) {
        if (!category_put(out, args[2]))
            answer_error(out, "ERR Unknown category '%.*s'", (int)(args[2].n < 64 ? args[2].n : 64), args[2].p);
    } else if (arg_is(what, "genpass") && argc <= 3) {
        put_password(out, args, argc);
    } else if (arg_is(what, "log") && argc <= 3) { /* nobody is ever refused a command */
        if (argc == 3 && arg_is(args[2], "reset"))
            PUT_OK(out);
        else
            fc_resp_put_aggregate(out, FC_RESP_ARRAY, 0);
    } else if (arg_is(what, "setuser") || arg_is(what, "deluser") || arg_is(what, "load") || arg_is(what, "save")) {
        PUT_ERROR(out, ONE_USER);
    } else {
        answer_no_such_form(c, args);
    }
}

const own_command user_commands[] = {
    {.c = {.name = "acl", .arity = -2, .summary = "Tells of users.", .group = "server", .since = "6.0.0"},
     .run = acl,
     .forms = "CAT [category]\nGENPASS [bits]\nGETUSER username\nLIST\nLOG [count|RESET]\nUSERS\nWHOAMI"},
    {.c = {0}},
};

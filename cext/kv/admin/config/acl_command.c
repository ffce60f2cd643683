/* The ACL command. */
#include <stdio.h>
#include <sys/random.h>

#include "acl_command.h"
#include "effective.h"
#include "kv/commands/rows.h"
#include "kv/core/reply.h"
#include "kv/core/routing.h"
#include "kv/core/spec.h"
#include "kv/core/subcommands.h"
#include "kv/features/acl/acl.h"
#include "kv/features/introspection/introspection.h"
#include "user_file.h"

#define NOT_AN_INTEGER "ERR value is not an integer or out of range"
#define NO_FILE                                                                                                      \
    "ERR This Redis instance is not configured to use an ACL file. Set `acl_file` in the configuration to use one. " \
    "Users from ACL SETUSER are persistent without it"

/* Returns how many bytes of an argument an error message quotes. */
static int shown(fc_slice text) { return (int)(text.n < 128 ? text.n : 128); }

/* --- changes ------------------------------------------------------------------------------------------------------ */

/* Returns whether the rule adds or removes a password in plain text. */
static bool is_password_rule(fc_slice rule) { return rule.n && (rule.p[0] == '>' || rule.p[0] == '<'); }

/* Joins rules into one text, in which passwords are replaced by their hashes. Returns false if it is too long. */
static bool join_rules(const fc_slice *rules, uint32_t count, fc_grow *to)
{
    for (uint32_t i = 0; i < count; i++) {
        char hashed[1 + PASSWORD_HASH_BYTES];
        fc_slice rule = rules[i];
        if (is_password_rule(rule)) { /* ">password" becomes "#hash", and "<password" becomes "!hash". */
            hashed[0] = rule.p[0] == '>' ? '#' : '!';
            kvs_hash_password((fc_slice){rule.p + 1, rule.n - 1}, hashed + 1);
            rule = (fc_slice){hashed, sizeof hashed};
        }
        if (!fc_grow_add(to, rule.p, rule.n) || !fc_grow_add(to, " ", 1))
            return false;
    }
    return true;
}

/* Applies the arguments of ACL SETUSER to `trial`, so that errors quote them as the client sent them. A selector in
 * parentheses may span several arguments, which are joined first. Returns false after writing `error`. */
static bool try_rules(acl_rules *trial, const fc_slice *rules, uint32_t count, bool all_channels, char *error)
{
    fc_grow selector = {.max = 2 * DEFINITION_MAX};
    bool valid = true;
    for (uint32_t i = 0; valid && i < count; i++) {
        fc_slice rule = rules[i];
        bool opens_selector = rule.n && rule.p[0] == '(';
        bool closes_selector = rule.n && rule.p[rule.n - 1] == ')';
        if (selector.len || opens_selector) {
            if (selector.len)
                fc_grow_add(&selector, " ", 1);
            fc_grow_add(&selector, rule.p, rule.n);
            if (i + 1 < count && !closes_selector)
                continue;
            rule = list_text(&selector);
            selector.len = 0;
        }
        valid = kvs_rules_apply(trial, rule, all_channels, error);
        if (valid && !is_password_rule(rule))
            valid = kvs_rules_check_names(rule, error);
    }
    free(selector.p);
    return valid;
}

/* Adds the step that applies `rules` to user `name` to `ch`, or sets its error. The rules are tried on a copy of the
 * user first, so that invalid ones never reach the log. */
void kvs_acl_prepare_rules(server *s, fc_slice name, const fc_slice *rules, uint32_t count, change *ch)
{
    const acl_user *user = kvs_acl_find_user(s, name);
    const char *initial = acl_of(s)->all_channels ? "&*" : ""; /* A new user starts with these rules. */
    const char *current = user ? user->definition : initial;
    fc_grow hashed_rules = {.max = DEFINITION_MAX};
    char error[RULE_ERROR_MAX];
    acl_rules trial;
    kvs_rules_init(&trial);
    if (!logs_settings(s)) {
        kvs_change_fail(ch, SHARDED_USERS_ERROR);
    } else if (!join_rules(rules, count, &hashed_rules)) {
        kvs_change_fail(ch, DEFINITION_TOO_LONG);
    } else if (!kvs_rules_apply_text(&trial, (fc_slice){current, strlen(current)}, /* all_channels */ false, error) ||
               !try_rules(&trial, rules, count, acl_of(s)->all_channels, error)) {
        kvs_change_fail(ch, "%s", error);
    } else {
        setting configured = kvs_config_configured(s, SETTING_USER, name);
        change_step step = acl_of(s)->all_channels ? STEP_RULES_ALL_CHANNELS : STEP_RULES;
        kvs_change_add(ch, step, &configured, list_text(&hashed_rules));
    }
    kvs_rules_free(&trial);
    free(hashed_rules.p);
}

static bool is_valid_name(fc_slice name)
{
    fc_slice rest = name;
    fc_slice word;
    bool is_one_word = kvs_next_word(&rest, &word) && word.n == name.n;
    return is_one_word && !memchr(name.p, 0, name.n);
}

/* Adds a step for each name of ACL DELUSER to `ch`, or sets its error. It stops early once the change is too large to
 * be accepted. */
static void prepare_deletion(server *s, const fc_slice *names, uint32_t count, change *ch)
{
    /* The ACL file of another node may define a user that this node's file lacks, so the deletion must be recorded. */
    bool others_have_files = s->topology->users_may_lag && s->settings.acl_file[0];
    change_step step = others_have_files ? STEP_DELETE_EVERYWHERE : STEP_DELETE;
    for (uint32_t i = 0; i < count && ch->steps.len <= s->settings.request_bytes; i++) {
        bool may_exist = names[i].n <= USER_NAME_MAX && is_valid_name(names[i]);
        /* An invalid name could corrupt the encoding, so the step gets another name that no user can have. */
        fc_slice name = may_exist ? names[i] : (fc_slice){" ", 1};
        setting configured = kvs_config_configured(s, SETTING_USER, name);
        if (fc_slice_equal(names[i], DEFAULT_USER))
            kvs_change_fail(ch, "ERR The 'default' user cannot be removed");
        kvs_change_add(ch, may_exist ? step : STEP_DELETE, &configured, (fc_slice){"", 0});
    }
    if (!logs_settings(s))
        kvs_change_fail(ch, SHARDED_USERS_ERROR);
}

/* Adds the steps that make the file's users the only ones on all nodes. */
static void prepare_load(client *c, change *ch)
{
    fc_kv_diagnostic error;
    fc_grow encoded_users = {.max = UNLIMITED_BYTES};
    setting_list users = {0};
    if (c->multi.commands)
        kvs_change_fail(ch, "ERR Command not allowed inside a transaction");
    else if (!kvs_acl_read_users(c->s, &encoded_users, &error))
        kvs_change_fail(ch, "ERR %s. The users were not changed", error.text);
    kvs_settings_decode(&users, list_text(&encoded_users));
    /* The first step deletes all users, and the others create those of the file. */
    const setting other_users = {.kind = SETTING_USER, .name = OTHER_USERS, .value = {"", 0}};
    kvs_change_add(ch, STEP_RESET_USERS, &other_users, /* operand */ (fc_slice){"", 0});
    for (uint32_t i = 0; i < users.count; i++) {
        setting configured = kvs_config_configured(c->s, SETTING_USER, users.items[i].name);
        configured.value.n = 0; /* STEP_SET does not use the configured definition, so it need not be logged. */
        kvs_change_add(ch, STEP_SET, &configured, users.items[i].value);
    }
    free(users.items);
    free(encoded_users.p);
}

/* Returns whether the request changes users (SETUSER, DELUSER or LOAD), and then fills `ch` with the steps to log or
 * with an error. */
static bool prepare(client *c, const fc_slice *args, uint32_t argc, change *ch)
{
    server *s = c->s;
    if (arg_is(args[1], "setuser") && argc > 2) {
        if (!args[2].n || args[2].n > USER_NAME_MAX)
            kvs_change_fail(ch, "ERR A username must have 1 to %u bytes", USER_NAME_MAX);
        else if (!is_valid_name(args[2]))
            kvs_change_fail(ch, "ERR Usernames can't contain spaces or null characters");
        else
            kvs_acl_prepare_rules(s, args[2], args + 3, argc - 3, ch);
    } else if (arg_is(args[1], "deluser") && argc > 2) {
        prepare_deletion(s, args + 2, argc - 2, ch);
    } else if (arg_is(args[1], "load") && argc == 2 && s->settings.acl_file[0] && logs_settings(s)) {
        prepare_load(c, ch);
    } else {
        return false;
    }
    return true;
}

/* Implements ACL SAVE, and ACL LOAD in a sharded cluster. Both affect only this node. */
static void use_file(server *s, bool saves)
{
    fc_kv_diagnostic error;
    if (!s->settings.acl_file[0]) {
        PUT_ERROR(&s->out, NO_FILE);
        return;
    }
    /* After a successful save, the file is read back, so that it becomes the configured state. */
    int failure = saves ? kvs_acl_write_users(s) : 0;
    if (failure)
        kvs_reply_error(&s->out, "ERR cannot write the ACL file: %s", strerror(-failure));
    else if (!kvs_config_reload_users(s, &error))
        kvs_reply_error(&s->out, "ERR %s. The users were not changed", error.text);
    else
        PUT_OK(&s->out);
    kvs_config_refresh(s);
}

/* --- reports ------------------------------------------------------------------------------------------------------ */

/* Replies with the concatenation of `parts`, without leading and trailing spaces. */
static void put_joined(fc_resp_out *out, const fc_slice *parts, size_t count)
{
    fc_grow text = {.max = UNLIMITED_BYTES};
    for (size_t i = 0; i < count; i++)
        out->failed |= !fc_grow_add(&text, parts[i].p, parts[i].n);
    fc_slice joined = fc_slice_trim(list_text(&text));
    fc_resp_put_blob(out, joined.p, joined.n);
    free(text.p);
}

static void put_selector(fc_resp_out *out, const acl_selector *selector)
{
    PUT_TEXT(out, "commands");
    const char *base_rule = selector->all_commands ? "+@all " : "-@all ";
    const fc_slice command_rules[] = {{base_rule, strlen(base_rule)}, list_text(&selector->commands)};
    put_joined(out, command_rules, FC_ARRAY_LEN(command_rules));
    PUT_TEXT(out, "keys");
    put_joined(out, (fc_slice[]){list_text(&selector->keys)}, 1);
    PUT_TEXT(out, "channels");
    put_joined(out, (fc_slice[]){list_text(&selector->channels)}, 1);
}

/* Writes the reply to ACL GETUSER. The first selector holds the user's own permissions, and only the others are listed
 * as selectors. */
static void put_user(fc_resp_out *out, const acl_rules *rules)
{
    fc_resp_put_aggregate(out, FC_RESP_MAP, 6);
    PUT_TEXT(out, "flags");
    uint32_t optional_flags = rules->nopass + (rules->sanitize != NULL);
    fc_resp_put_aggregate(out, FC_RESP_SET, 1 + optional_flags);
    kvs_reply_text(out, rules->enabled ? "on" : "off");
    if (rules->nopass)
        PUT_TEXT(out, "nopass");
    if (rules->sanitize)
        kvs_reply_text(out, rules->sanitize);
    PUT_TEXT(out, "passwords");
    size_t password_count = rules->passwords.len / (PASSWORD_HASH_BYTES + 1); /* Each hash has a separator. */
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, password_count);
    fc_slice hashes = list_text(&rules->passwords);
    fc_slice hash;
    while (kvs_next_word(&hashes, &hash))
        fc_resp_put_blob(out, hash.p, hash.n);
    put_selector(out, rules->selectors);
    PUT_TEXT(out, "selectors");
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, rules->count - 1);
    for (uint32_t i = 1; i < rules->count; i++) {
        fc_resp_put_aggregate(out, FC_RESP_MAP, 3);
        put_selector(out, &rules->selectors[i]);
    }
}

/* Replies to ACL USERS with the users' names or, `with_rules`, to ACL LIST with their definitions. */
static void put_users(server *s, bool with_rules)
{
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, acl_of(s)->count);
    for (uint32_t i = 0; i < acl_of(s)->count; i++) {
        const acl_user *user = acl_of(s)->users[i];
        fc_slice name = {user->name, strlen(user->name)};
        const fc_slice line[] = {{"user ", 5}, name, {" ", 1}, {user->definition, strlen(user->definition)}};
        if (with_rules)
            put_joined(&s->out, line, FC_ARRAY_LEN(line));
        else
            put_joined(&s->out, &name, 1);
    }
}

/* ACL CAT [category]: replies with the names of all categories, or with the commands of one. */
static void put_categories(server *s, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &s->out;
    uint32_t count = 0;
    if (argc == 2) {
        while (kvs_category_names[count])
            count++;
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, count);
        for (uint32_t i = 0; i < count; i++)
            kvs_reply_text(out, kvs_category_names[i]);
    } else if (kvs_category_find(args[2])) {
        kvs_put_command_names(s, kvs_category_find(args[2]), (fc_slice){"*", 1});
    } else {
        kvs_reply_error(out, "ERR Unknown category '%.*s'", shown(args[2]), args[2].p);
    }
}

/* Writes the sentence with which ACL DRYRUN explains a denial. */
static void put_denial(fc_resp_out *out, denial denied)
{
    const char *start = "This user has no permissions to access the '";
    const char *end = "' option";
    if (denied.reason == DENIED_COMMAND) {
        start = "This user has no permissions to run the '";
        end = "' command";
    } else if (denied.reason == DENIED_PATTERN) {
        start = "This user has no permissions to use the '";
    } else if (denied.reason == DENIED_KEY) {
        end = "' key";
    } else if (denied.reason == DENIED_CHANNEL) {
        end = "' channel";
    }
    const fc_slice parts[] = {{start, strlen(start)}, denied.object, {end, strlen(end)}};
    put_joined(out, parts, FC_ARRAY_LEN(parts));
}

static void put_verdict(fc_resp_out *out, denial denied)
{
    if (denied.reason)
        put_denial(out, denied);
    else
        PUT_OK(out);
}

/* ACL DRYRUN: replies whether user `name` would be allowed to run the command in `args`, without running it. */
static void dry_run(server *s, fc_slice name, const fc_slice *args, uint32_t argc)
{
    const acl_user *user = kvs_acl_find_user(s, name);
    const fc_command *spec = kvs_spec_of(args, argc);
    if (!user)
        kvs_reply_error(&s->out, "ERR User '%.*s' not found", shown(name), name.p);
    else if (!spec)
        kvs_reply_error(&s->out, "ERR Command '%.*s' not found", shown(args[0]), args[0].p);
    else if (!has_arity(spec, argc))
        kvs_reply_error(&s->out, "ERR wrong number of arguments for '%s' command", spec->name);
    else
        put_verdict(&s->out, kvs_acl_check(user, args, argc));
}

/* ACL LOG [count | RESET]: replies with the latest denials, or discards all of them. */
static void read_log(server *s, const fc_slice *args, uint32_t argc)
{
    int64_t count = 10; /* The default of Redis. */
    if (argc == 3 && arg_is(args[2], "reset")) {
        kvs_acl_log_trim(s, /* entries to keep */ 0);
        PUT_OK(&s->out);
    } else if (argc == 3 && !arg_number(args[2], &count)) {
        PUT_ERROR(&s->out, NOT_AN_INTEGER);
    } else {
        kvs_acl_log_put(s, count);
    }
}

/* ACL GENPASS [bits]: replies with a random password, in hex digits of 4 bits each. */
static void put_password(fc_resp_out *out, const fc_slice *args, uint32_t argc)
{
    uint8_t entropy[512];
    char text[2 * sizeof entropy + 1];
    int64_t bits = 256;
    if (argc == 3 && !arg_number(args[2], &bits)) {
        PUT_ERROR(out, NOT_AN_INTEGER);
        return;
    }
    if (bits < 1 || bits > 4096) {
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
    if (arg_is(subcommand, "whoami")) {
        kvs_reply_text(out, c->user->name);
    } else if (arg_is(subcommand, "users") || arg_is(subcommand, "list")) {
        put_users(s, /* with_rules */ arg_is(subcommand, "list"));
    } else if (arg_is(subcommand, "getuser")) {
        const acl_user *user = kvs_acl_find_user(s, args[2]);
        if (user)
            put_user(out, &user->rules);
        else
            fc_resp_put_null(out);
    } else if (arg_is(subcommand, "cat") && argc <= 3) {
        put_categories(c->s, args, argc);
    } else if (arg_is(subcommand, "dryrun")) {
        dry_run(s, args[2], args + 3, argc - 3);
    } else if (arg_is(subcommand, "genpass") && argc <= 3) {
        put_password(out, args, argc);
    } else if (arg_is(subcommand, "log") && argc <= 3) {
        read_log(s, args, argc);
    } else if (arg_is(subcommand, "load") || arg_is(subcommand, "save")) {
        use_file(s, /* saves */ arg_is(subcommand, "save"));
    } else if (arg_is(subcommand, "cat") || arg_is(subcommand, "genpass") || arg_is(subcommand, "log")) {
        kvs_reply_error(out, "ERR unknown subcommand or wrong number of arguments for '%.*s'. Try ACL HELP.",
                        shown(subcommand), subcommand.p);
    } else {
        kvs_reply_subcommand_error(c, args);
    }
}

static const fc_command acl_subcommands[] = {
    {SUBCOMMAND("acl|cat", -2, "[category]", NOSCRIPT | ANY_STATE, 0)},
    {SUBCOMMAND("acl|deluser", -3, "username...", ADMIN | NOSCRIPT | ANY_STATE, 0)},
    {SUBCOMMAND("acl|dryrun", -4, "username command [arg...]", ADMIN | NOSCRIPT | ANY_STATE, 0)},
    {SUBCOMMAND("acl|genpass", -2, "[bits]", NOSCRIPT | ANY_STATE, 0)},
    {SUBCOMMAND("acl|getuser", 3, "username", ADMIN | NOSCRIPT | ANY_STATE, 0)},
    {SUBCOMMAND("acl|help", 2, "", ANY_STATE, 0)},
    {SUBCOMMAND("acl|list", 2, "", ADMIN | NOSCRIPT | ANY_STATE, 0)},
    {SUBCOMMAND("acl|load", 2, "", ADMIN | NOSCRIPT | ANY_STATE, 0)},
    {SUBCOMMAND("acl|log", -2, "[count|RESET]", ADMIN | NOSCRIPT | ANY_STATE, 0)},
    {SUBCOMMAND("acl|save", 2, "", ADMIN | NOSCRIPT | ANY_STATE, 0)},
    {SUBCOMMAND("acl|setuser", -3, "username [rule...]", ADMIN | NOSCRIPT | ANY_STATE, 0)},
    {SUBCOMMAND("acl|users", 2, "", ADMIN | NOSCRIPT | ANY_STATE, 0)},
    {SUBCOMMAND("acl|whoami", 2, "", NOSCRIPT | ANY_STATE, 0)},
    {0},
};

static const server_command commands[] = {
    {COMMAND("acl", -2, "server", "6.0.0", "Manages users and their permissions.", 0, 0), .run = acl,
     .prepare = prepare, .flags = CMD_READS_STATE, .c.subcommands = acl_subcommands},
    {.c = {0}},
};

feature kvs_acl_command_feature = {
    .commands = commands,
};

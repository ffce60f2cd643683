/* Permission checks. A request is allowed if one selector allows its command and all its keys and channels. */
#include <stdio.h>

#include "acl.h"
#include "fc/base/glob.h"
#include "kv/core/reply.h"
#include "kv/core/spec.h"

static fc_slice tail(fc_slice word) { return (fc_slice){word.p + 1, word.n - 1}; }
static fc_slice slice_of(const char *text) { return (fc_slice){text, strlen(text)}; }

/* --- commands ----------------------------------------------------------------------------------------------------- */

/* Stores whether a rule such as "+get", "-config" or "+@read" allows the commands that it names. Returns false if it
 * names none. */
static bool apply_rule(fc_slice rule, command_set *set)
{
    bool is_category = rule.n > 1 && rule.p[1] == '@';
    uint32_t category = is_category ? kvs_category_find(tail(tail(rule))) : 0;
    const fc_command *named = is_category ? NULL : kvs_spec_find(tail(rule)), *spec;
    if (!category && !named)
        return false;
    uint32_t id = named ? kvs_spec_id(named) : 0, last = named ? id + kvs_spec_subcommands(named) : SPECS_MAX;
    for (; id <= last && (spec = kvs_spec_at(id)); id++) {
        uint64_t bit = named || (kvs_spec_categories(spec) & category) ? 1ull << id % 64 : 0;
        set->bits[id / 64] = rule.p[0] == '+' ? set->bits[id / 64] | bit : set->bits[id / 64] & ~bit;
    }
    return true;
}

void kvs_acl_compile(const acl_selector *sel, command_set *set)
{
    memset(set->bits, sel->all_commands ? 0xFF : 0, sizeof set->bits);
    for (fc_slice rest = list_text(&sel->commands), rule; kvs_next_word(&rest, &rule);)
        set->has_first_arguments |= !apply_rule(rule, set);
}

/* Returns whether a rule such as "+select|0" allows the request, and no later rule revokes it. */
static bool allows_first_argument(const acl_selector *sel, const fc_command *spec, fc_slice argument)
{
    size_t n = strlen(spec->name);
    bool allowed = false;
    for (fc_slice rest = list_text(&sel->commands), rule; kvs_next_word(&rest, &rule);) {
        if (rule.n > n + 2 && !memcmp(rule.p + 1, spec->name, n) && rule.p[n + 1] == '|' &&
            fc_slice_equal_nocase((fc_slice){rule.p + n + 2, rule.n - n - 2}, argument))
            allowed = rule.p[0] == '+';
        else if (fc_arg_starts_with(rule, "-@") && (kvs_category_find(tail(tail(rule))) & kvs_spec_categories(spec)))
            allowed = false;
    }
    return allowed;
}

/* --- keys and channels -------------------------------------------------------------------------------------------- */

typedef struct key_check {
    fc_key_visitor visitor;
    const acl_selector *sel;
    const fc_slice *denied;
} key_check;

static void check_key(fc_key_visitor *v, const fc_slice *key, uint16_t flags)
{
    key_check *x = FC_CONTAINER_OF(v, key_check, visitor);
    uint8_t access,
        needed = (flags & KEY_ACCESS ? KEY_READ : 0) | (flags & (KEY_UPDATE | KEY_INSERT | KEY_DELETE) ? KEY_WRITE : 0);
    if (x->denied)
        return;
    for (fc_slice rest = list_text(&x->sel->keys), word; kvs_next_word(&rest, &word);) {
        fc_slice pattern = kvs_key_pattern(word, &access);
        if ((access & needed) == needed && (arg_is(pattern, "*") || fc_glob(pattern, *key, false)))
            return;
    }
    x->denied = key;
}

static bool reads_all_keys(const acl_selector *sel)
{
    uint8_t access;
    for (fc_slice rest = list_text(&sel->keys), word; kvs_next_word(&rest, &word);)
        if (arg_is(kvs_key_pattern(word, &access), "*") && (access & KEY_READ))
            return true;
    return false;
}

static bool allows_channel(const acl_selector *sel, fc_slice name, bool is_pattern)
{
    for (fc_slice rest = list_text(&sel->channels), word; kvs_next_word(&rest, &word);)
        if (arg_is(word, "&*") || (is_pattern ? fc_slice_equal(tail(word), name) : fc_glob(tail(word), name, false)))
            return true;
    return false;
}

bool kvs_acl_allows_channel(const acl_user *u, fc_slice name, bool is_pattern)
{
    for (uint32_t i = 0; i < u->rules.count; i++)
        if (allows_channel(&u->rules.selectors[i], name, is_pattern))
            return true;
    return false;
}

/* Returns how many arguments after the command's name are channels that require permission. */
static uint32_t count_channels(const fc_command *spec, uint32_t argc)
{
    if (!(spec->flags & FC_COMMAND_PUBSUB) || argc < 2 || strstr(spec->name, "unsubscribe"))
        return 0;
    return strstr(spec->name, "subscribe") ? argc - 1 : strstr(spec->name, "publish") != NULL;
}

/* --- requests ----------------------------------------------------------------------------------------------------- */

static denial check_selector(const acl_selector *sel, const command_set *set, const fc_command *spec,
                             const fc_slice *args, uint32_t argc)
{
    uint32_t id = kvs_spec_id(spec);
    if (!(set->bits[id / 64] >> id % 64 & 1) && !(spec->flags & FC_COMMAND_NO_AUTH) &&
        !(set->has_first_arguments && argc > 1 && allows_first_argument(sel, spec, args[1])))
        return (denial){DENIED_COMMAND, slice_of(spec->name)};
    if ((spec->flags & FC_COMMAND_READS_ANY_KEY) && !reads_all_keys(sel))
        return (denial){DENIED_KEY, {"*", 1}};
    if (is_wrapper(spec) && argc > WRAPPED_AT) {
        const fc_command *inner = kvs_spec_of(args + WRAPPED_AT, argc - WRAPPED_AT);
        return inner && inner != spec ? check_selector(sel, set, inner, args + WRAPPED_AT, argc - WRAPPED_AT)
                                      : (denial){DENIED_COMMAND, args[WRAPPED_AT]};
    }
    /* A request with an invalid number of keys passes, because the command fails with a more helpful error. */
    key_check keys = {.visitor.visit = check_key, .sel = sel};
    if (kvs_spec_keys(spec, args, argc, &keys.visitor) && keys.denied)
        return (denial){DENIED_KEY, *keys.denied};
    if (keys.visitor.pattern_option && !reads_all_keys(sel))
        return (denial){DENIED_PATTERN, slice_of(keys.visitor.pattern_option)};
    for (uint32_t i = count_channels(spec, argc), at = 1; at <= i; at++)
        if (!allows_channel(sel, args[at], !strcmp(spec->name, "psubscribe")))
            return (denial){DENIED_CHANNEL, args[at]};
    return (denial){DENIED_NOTHING, {NULL, 0}};
}

denial kvs_acl_check(const acl_user *u, const fc_slice *args, uint32_t argc)
{
    if (!u->principal.restricted)
        return (denial){DENIED_NOTHING, {NULL, 0}};
    if (argc == 4 && arg_is(args[0], kvs_change_command.name))
        return kvs_acl_check(u, args + 2, 2);
    const fc_command *spec = kvs_spec_of(args, argc);
    denial worst = {DENIED_COMMAND, spec ? slice_of(spec->name) : args[0]};
    for (uint32_t i = 0; spec && i < u->rules.count; i++) {
        denial d = check_selector(&u->rules.selectors[i], &u->commands[i], spec, args, argc);
        if (!d.reason)
            return d;
        if (!i || d.reason > worst.reason || (d.reason == worst.reason && d.object.p > worst.object.p))
            worst = d;
    }
    return worst;
}

const char *kvs_acl_error(client *c, const fc_slice *args, uint32_t argc, acl_context context)
{
    acl_state *a = acl_of(c->s);
    denial d = kvs_acl_check(user_of(c), args, argc);
    int n = (int)(d.object.n < 64 ? d.object.n : 64);
    if (!d.reason)
        return NULL;
    if (d.reason == DENIED_PATTERN) {
        snprintf(a->error, sizeof a->error, "ERR %.*s option of SORT denied due to insufficient ACL permissions.", n,
                 d.object.p);
        return a->error;
    }
    if (argc > 1 && !kvs_spec_of(args, argc) && kvs_spec_of(args, 1)) {
        char upper[16] = {0};
        for (size_t i = 0; i < args[0].n && i < sizeof upper - 1; i++)
            upper[i] = fc_ascii_upper(args[0].p[i]);
        snprintf(a->error, sizeof a->error, "ERR unknown subcommand '%.*s'. Try %s HELP.",
                 (int)(args[1].n < 128 ? args[1].n : 128), args[1].p, upper);
        return a->error;
    }
    kvs_acl_log_add(c, d, context == IN_EXEC ? IN_TRANSACTION : context, slice_of(c->user->name));
    if (context == IN_EXEC)
        snprintf(a->error, sizeof a->error,
                 "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This "
                 "command is no longer allowed for the following reason: no permission to %s",
                 d.reason == DENIED_COMMAND ? "execute the command or subcommand"
                 : d.reason == DENIED_KEY   ? "touch the specified keys"
                                            : "access one of the channels used as arguments");
    else if (context == IN_SCRIPT)
        snprintf(a->error, sizeof a->error, "ERR The user executing the script can't %s",
                 d.reason == DENIED_COMMAND ? "run this command or subcommand"
                 : d.reason == DENIED_KEY   ? "access at least one of the keys mentioned in the command arguments"
                                            : "publish to the channel mentioned in the command");
    else if (d.reason == DENIED_COMMAND)
        snprintf(a->error, sizeof a->error, "NOPERM this user has no permissions to run the '%.*s' command", n,
                 d.object.p);
    else
        snprintf(a->error, sizeof a->error,
                 "NOPERM this user has no permissions to access one of the %s used as arguments",
                 d.reason == DENIED_KEY ? "keys" : "channels");
    return a->error;
}

bool kvs_acl_is_outdated(server *s, const batch *b, const item *it)
{
    if (!s->topology->users_may_lag || (it->kind != ITEM_COMMAND && it->kind != ITEM_RETRY))
        return false;
    bool revoked = kvs_acl_is_revoked(it->client);
    uint32_t argc;
    const fc_slice *args = !revoked && it->client->user->restricted ? kvs_batch_args(s, b, it, &argc) : NULL;
    bool is_request = args && (it->command == &kvs_change_command || kvs_spec_of(args, 1));
    return revoked || (is_request && kvs_acl_check(user_of(it->client), args, argc).reason);
}

/* Permission checks. A request is allowed if one selector allows its command and all its keys and channels. */
#include <stdio.h>

#include "acl.h"
#include "fc/base/glob.h"
#include "kv/core/reply.h"
#include "kv/core/spec.h"

static fc_slice tail(fc_slice word) { return (fc_slice){word.p + 1, word.n - 1}; }
static fc_slice slice_of(const char *text) { return (fc_slice){text, strlen(text)}; }

/* --- commands ----------------------------------------------------------------------------------------------------- */

static bool has_command(const command_set *set, uint32_t id) { return set->bits[id / 64] & (1ull << (id % 64)); }

static void set_command(command_set *set, uint32_t id, bool allowed)
{
    uint64_t bit = 1ull << (id % 64);
    if (allowed)
        set->bits[id / 64] |= bit;
    else
        set->bits[id / 64] &= ~bit;
}

/* Stores whether a rule such as "+get", "-config" or "+@read" allows the commands that it names. Returns false if it
 * names none. */
static bool apply_rule(fc_slice rule, command_set *set)
{
    bool allowed = rule.p[0] == '+';
    if (rule.n > 1 && rule.p[1] == '@') {
        uint32_t category = kvs_category_find(tail(tail(rule))); /* The name after "+@" or "-@". */
        if (!category)
            return false;
        for (uint32_t id = 0; id <= SPECS_MAX && kvs_spec_at(id); id++)
            if (kvs_spec_categories(kvs_spec_at(id)) & category)
                set_command(set, id, allowed);
        return true;
    }
    const fc_command *named = kvs_spec_find(tail(rule));
    if (!named)
        return false;
    uint32_t first = kvs_spec_id(named);
    uint32_t last = first + kvs_spec_subcommands(named); /* The IDs of subcommands follow that of their command. */
    for (uint32_t id = first; id <= last && kvs_spec_at(id); id++)
        set_command(set, id, allowed);
    return true;
}

/* Computes the set of commands that a selector allows. A rule that names no command, such as "+select|0", is left for
 * allows_first_argument to check with each request. */
void kvs_acl_compile(const acl_selector *sel, command_set *set)
{
    memset(set->bits, sel->all_commands ? 0xFF : 0, sizeof set->bits);
    for (fc_slice rest = list_text(&sel->commands), rule; kvs_next_word(&rest, &rule);)
        if (!apply_rule(rule, set))
            set->has_first_arguments = true;
}

/* Returns whether `name`, such as "select|0", consists of this command and this first argument. */
static bool names_first_argument(fc_slice name, const fc_command *spec, fc_slice argument)
{
    size_t bar_at = strlen(spec->name);
    if (name.n <= bar_at + 1 || memcmp(name.p, spec->name, bar_at) != 0 || name.p[bar_at] != '|')
        return false;
    return fc_slice_equal_nocase((fc_slice){name.p + bar_at + 1, name.n - bar_at - 1}, argument);
}

/* Returns whether a rule such as "+select|0" allows the request, and no later rule revokes it. */
static bool allows_first_argument(const acl_selector *sel, const fc_command *spec, fc_slice argument)
{
    bool allowed = false;
    for (fc_slice rest = list_text(&sel->commands), rule; kvs_next_word(&rest, &rule);) {
        if (names_first_argument(tail(rule), spec, argument))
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

/* Records the key as denied unless one of the selector's patterns matches it and grants all the access that `flags`
 * require. Only the first denied key is kept. */
static void check_key(fc_key_visitor *v, const fc_slice *key, uint16_t flags)
{
    key_check *check = FC_CONTAINER_OF(v, key_check, visitor);
    if (check->denied)
        return;
    uint8_t needed = 0;
    if (flags & KEY_ACCESS)
        needed |= KEY_READ;
    if (flags & (KEY_UPDATE | KEY_INSERT | KEY_DELETE))
        needed |= KEY_WRITE;
    for (fc_slice rest = list_text(&check->sel->keys), word; kvs_next_word(&rest, &word);) {
        uint8_t access;
        fc_slice pattern = kvs_key_pattern(word, &access);
        if ((access & needed) == needed && (arg_is(pattern, "*") || fc_glob(pattern, *key, false)))
            return;
    }
    check->denied = key;
}

static bool reads_all_keys(const acl_selector *sel)
{
    for (fc_slice rest = list_text(&sel->keys), word; kvs_next_word(&rest, &word);) {
        uint8_t access;
        fc_slice pattern = kvs_key_pattern(word, &access);
        if (arg_is(pattern, "*") && (access & KEY_READ))
            return true;
    }
    return false;
}

bool kvs_acl_may_read_key(const client *c, fc_slice key)
{
    if (!c->user->restricted)
        return true;
    const acl_rules *rules = &user_of(c)->rules;
    for (uint32_t i = 0; i < rules->count; i++) {
        key_check check = {.sel = &rules->selectors[i]};
        check_key(&check.visitor, &key, KEY_ACCESS);
        if (!check.denied)
            return true;
    }
    return false;
}

/* As in Redis, the pattern of a PSUBSCRIBE is allowed only if the selector has that very pattern. */
static bool allows_channel(const acl_selector *sel, fc_slice name, bool is_pattern)
{
    for (fc_slice rest = list_text(&sel->channels), word; kvs_next_word(&rest, &word);) {
        if (arg_is(word, "&*"))
            return true;
        bool matches = is_pattern ? fc_slice_equal(tail(word), name) : fc_glob(tail(word), name, false);
        if (matches)
            return true;
    }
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
    /* Unsubscribing needs no permission. The names are matched in part, to cover variants such as SSUBSCRIBE. */
    if (!(spec->flags & FC_COMMAND_PUBSUB) || argc < 2 || strstr(spec->name, "unsubscribe"))
        return 0;
    if (strstr(spec->name, "subscribe"))
        return argc - 1;
    return strstr(spec->name, "publish") ? 1 : 0;
}

/* --- requests ----------------------------------------------------------------------------------------------------- */

static bool allows_command(const acl_selector *sel, const command_set *set, const fc_command *spec,
                           const fc_slice *args, uint32_t argc)
{
    if (has_command(set, kvs_spec_id(spec)) || (spec->flags & FC_COMMAND_NO_AUTH))
        return true;
    return set->has_first_arguments && argc > 1 && allows_first_argument(sel, spec, args[1]);
}

/* Returns why one selector denies the request, or DENIED_NOTHING. For a wrapper such as ONCE, the wrapped command is
 * checked as well. */
static denial check_selector(const acl_selector *sel, const command_set *set, const fc_command *spec,
                             const fc_slice *args, uint32_t argc)
{
    if (!allows_command(sel, set, spec, args, argc))
        return (denial){DENIED_COMMAND, slice_of(spec->name)};
    if ((spec->flags & FC_COMMAND_READS_ANY_KEY) && !reads_all_keys(sel))
        return (denial){DENIED_KEY, {"*", 1}};
    if (is_wrapper(spec) && argc > WRAPPED_AT) {
        const fc_command *inner = kvs_spec_of(args + WRAPPED_AT, argc - WRAPPED_AT);
        if (!inner || inner == spec) /* A wrapper must not wrap itself, which also bounds the recursion. */
            return (denial){DENIED_COMMAND, args[WRAPPED_AT]};
        return check_selector(sel, set, inner, args + WRAPPED_AT, argc - WRAPPED_AT);
    }
    /* A request with an invalid number of keys passes, because the command fails with a more helpful error. */
    key_check keys = {.visitor.visit = check_key, .sel = sel};
    if (kvs_spec_keys(spec, args, argc, &keys.visitor) && keys.denied)
        return (denial){DENIED_KEY, *keys.denied};
    /* BY and GET of SORT read keys that the request does not name. */
    if (keys.visitor.pattern_option && !reads_all_keys(sel))
        return (denial){DENIED_PATTERN, slice_of(keys.visitor.pattern_option)};
    uint32_t channels = count_channels(spec, argc);
    for (uint32_t i = 1; i <= channels; i++) {
        bool is_pattern = strcmp(spec->name, "psubscribe") == 0;
        if (!allows_channel(sel, args[i], is_pattern))
            return (denial){DENIED_CHANNEL, args[i]};
    }
    return (denial){DENIED_NOTHING, {NULL, 0}};
}

/* Returns DENIED_NOTHING if any of the user's selectors allows the request, and otherwise the denial to report. */
denial kvs_acl_check(const acl_user *u, const fc_slice *args, uint32_t argc)
{
    if (!u->principal.restricted)
        return (denial){DENIED_NOTHING, {NULL, 0}};
    /* The internal command that changes settings carries the name and subcommand of the client's request. */
    if (argc == 4 && arg_is(args[0], kvs_change_command.name))
        return kvs_acl_check(u, args + 2, 2);
    const fc_command *spec = kvs_spec_of(args, argc);
    if (!spec)
        return (denial){DENIED_COMMAND, args[0]};
    denial worst = {DENIED_COMMAND, slice_of(spec->name)};
    for (uint32_t i = 0; i < u->rules.count; i++) {
        denial d = check_selector(&u->rules.selectors[i], &u->commands[i], spec, args, argc);
        if (!d.reason)
            return d;
        /* As in Redis, the denial that is reported comes from the selector that allowed the most. */
        /* Reasons are in the order of the checks. For the same reason, a higher address is a later argument of the
         * request. */
        bool got_further = d.reason > worst.reason || (d.reason == worst.reason && d.object.p > worst.object.p);
        if (i == 0 || got_further)
            worst = d;
    }
    return worst;
}

static const char *denied_action_in_exec(denial_reason reason)
{
    if (reason == DENIED_COMMAND)
        return "execute the command or subcommand";
    if (reason == DENIED_KEY)
        return "touch the specified keys";
    return "access one of the channels used as arguments";
}

static const char *denied_action_in_script(denial_reason reason)
{
    if (reason == DENIED_COMMAND)
        return "run this command or subcommand";
    if (reason == DENIED_KEY)
        return "access at least one of the keys mentioned in the command arguments";
    return "publish to the channel mentioned in the command";
}

/* Returns NULL if the client may send the request, and otherwise the error reply in Redis's wording for the context. A
 * denied command, key or channel is also recorded in ACL LOG. */
const char *kvs_acl_error(client *c, const fc_slice *args, uint32_t argc, acl_context context)
{
    acl_state *a = acl_of(c->s);
    denial d = kvs_acl_check(user_of(c), args, argc);
    int shown = (int)(d.object.n < 64 ? d.object.n : 64);
    if (!d.reason)
        return NULL;
    if (d.reason == DENIED_PATTERN) {
        snprintf(a->error, sizeof a->error, "ERR %.*s option of SORT denied due to insufficient ACL permissions.",
                 shown, d.object.p);
        return a->error;
    }
    /* An unknown subcommand matches no rule and so is denied, but the client should learn the real mistake. */
    bool is_unknown_subcommand = argc > 1 && !kvs_spec_of(args, argc) && kvs_spec_of(args, 1);
    if (is_unknown_subcommand) {
        char upper[16] = {0};
        for (size_t i = 0; i < args[0].n && i < sizeof upper - 1; i++)
            upper[i] = fc_ascii_upper(args[0].p[i]);
        snprintf(a->error, sizeof a->error, "ERR unknown subcommand '%.*s'. Try %s HELP.",
                 (int)(args[1].n < 128 ? args[1].n : 128), args[1].p, upper);
        return a->error;
    }
    /* In ACL LOG, a denial at EXEC has the same context as one while the command was queued. */
    kvs_acl_log_add(c, d, context == IN_EXEC ? IN_TRANSACTION : context, slice_of(c->user->name));
    if (context == IN_EXEC)
        snprintf(a->error, sizeof a->error,
                 "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This "
                 "command is no longer allowed for the following reason: no permission to %s",
                 denied_action_in_exec(d.reason));
    else if (context == IN_SCRIPT)
        snprintf(a->error, sizeof a->error, "ERR The user executing the script can't %s",
                 denied_action_in_script(d.reason));
    else if (d.reason == DENIED_COMMAND)
        snprintf(a->error, sizeof a->error, "NOPERM this user has no permissions to run the '%.*s' command", shown,
                 d.object.p);
    else
        snprintf(a->error, sizeof a->error,
                 "NOPERM this user has no permissions to access one of the %s used as arguments",
                 d.reason == DENIED_KEY ? "keys" : "channels");
    return a->error;
}

/* Returns whether a queued command is no longer permitted, because it was admitted under users that lagged behind the
 * leader's. */
bool kvs_acl_is_outdated(server *s, const batch *b, const item *it)
{
    bool is_command = it->kind == ITEM_COMMAND || it->kind == ITEM_RETRY;
    if (!s->topology->users_may_lag || !is_command)
        return false;
    if (kvs_acl_is_revoked(it->client))
        return true;
    if (!it->client->user->restricted)
        return false;
    uint32_t argc;
    const fc_slice *args = kvs_batch_args(s, b, it, &argc);
    /* Internal commands have no specification and need no permission, except the one that changes settings for a
     * client. */
    bool is_request = args && (it->command == &kvs_change_command || kvs_spec_of(args, 1));
    return is_request && kvs_acl_check(user_of(it->client), args, argc).reason != DENIED_NOTHING;
}

/* Parsing and formatting of ACL rules. */
#include <openssl/sha.h>
#include <stdio.h>

#include "fc/base/event.h"
#include "fc/kv/args.h"
#include "kv/core/spec.h"
#include "rules.h"

static const char SYNTAX[] = "Syntax error";

static bool is_space(char c) { return c == ' ' || (c >= '\t' && c <= '\r'); }
static fc_slice after(fc_slice text, size_t n) { return (fc_slice){text.p + n, text.n - n}; }

bool kvs_next_word(fc_slice *text, fc_slice *word)
{
    while (text->n && is_space(*text->p))
        *text = after(*text, 1);
    *word = (fc_slice){text->p, 0};
    while (word->n < text->n && !is_space(text->p[word->n]))
        word->n++;
    *text = after(*text, word->n);
    return word->n > 0;
}

/* Takes the first rule from *text: a word, or a selector, which extends to the word that ends with ")". Returns false
 * if there is none. */
bool kvs_next_rule(fc_slice *text, fc_slice *rule)
{
    if (!kvs_next_word(text, rule))
        return false;
    if (rule->p[0] != '(')
        return true;
    fc_slice word;
    while (rule->p[rule->n - 1] != ')' && kvs_next_word(text, &word))
        rule->n = (size_t)(word.p + word.n - rule->p);
    return true;
}

void kvs_hash_password(fc_slice password, char hash[PASSWORD_HASH_BYTES])
{
    uint8_t digest[SHA256_DIGEST_LENGTH];
    if (!SHA256((const uint8_t *)password.p, password.n, digest))
        fc_out_of_memory(0);
    static const char DIGITS[] = "0123456789abcdef";
    for (size_t i = 0; i < PASSWORD_HASH_BYTES / 2; i++) {
        hash[2 * i] = DIGITS[digest[i] >> 4];
        hash[2 * i + 1] = DIGITS[digest[i] & 0x0F];
    }
}

/* --- word lists --------------------------------------------------------------------------------------------------- */

/* A replica that skipped a rule would diverge, so a lack of memory is fatal. */
static void append(fc_grow *to, fc_slice text)
{
    if (!fc_grow_add(to, text.p, text.n))
        fc_out_of_memory(text.n);
}

static void append_text(fc_grow *to, const char *text) { append(to, (fc_slice){text, strlen(text)}); }

static void add_word(fc_grow *list, const char *prefix, fc_slice word)
{
    append_text(list, prefix);
    append(list, word);
    append_text(list, " ");
}

/* Returns the copy of `wanted` in the list; p is NULL if there is none. */
static fc_slice find_word(const fc_grow *list, fc_slice wanted)
{
    for (fc_slice rest = list_text(list), word; kvs_next_word(&rest, &word);)
        if (fc_slice_equal(word, wanted))
            return word;
    return (fc_slice){NULL, 0};
}

/* Removes `n` bytes at `p`, which points into the list. */
static void remove_bytes(fc_grow *list, const char *p, size_t n)
{
    size_t at = (size_t)(p - list->p);
    list->len -= n;
    memmove(list->p + at, p + n, list->len - at);
}

static bool is_word(fc_slice text)
{
    for (size_t i = 0; i < text.n; i++)
        if (!text.p[i] || is_space(text.p[i]))
            return false;
    return true;
}

/* --- selectors ---------------------------------------------------------------------------------------------------- */

/* Returns the pattern of a rule such as "~a*" or "%R~a*", and stores its KEY_READ and KEY_WRITE bits in *access. An
 * invalid rule has no bits. */
fc_slice kvs_key_pattern(fc_slice word, uint8_t *access)
{
    bool has_flags = word.p[0] == '%';
    *access = has_flags ? 0 : KEY_READ | KEY_WRITE;
    size_t i = has_flags ? 1 : 0;
    for (; i < word.n; i++) {
        char flag = fc_ascii_upper(word.p[i]);
        if (flag == 'R')
            *access |= KEY_READ;
        else if (flag == 'W')
            *access |= KEY_WRITE;
        else
            break;
    }
    if (i < word.n && word.p[i] == '~')
        return after(word, i + 1);
    *access = 0;
    return word;
}

static bool allows_all(const fc_grow *list, const char *all) { return list->len == 3 && !memcmp(list->p, all, 3); }

/* Adds a key pattern, or widens the access of an equal one. Returns the reason why the rule is invalid, or NULL. */
static const char *add_key_pattern(fc_grow *keys, fc_slice rule)
{
    uint8_t access, old_access;
    fc_slice pattern = kvs_key_pattern(rule, &access);
    if (allows_all(keys, "~* "))
        return "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have any "
               "effect. Try 'resetkeys' to start with an empty list of patterns";
    if (!access) /* kvs_key_pattern could not parse the rule. */
        return SYNTAX;
    for (fc_slice rest = list_text(keys), word; kvs_next_word(&rest, &word);) {
        if (!fc_slice_equal(kvs_key_pattern(word, &old_access), pattern))
            continue;
        if (word.p[0] == '%' && access != old_access) /* Dropping "%R" or "%W" allows both kinds of access. */
            remove_bytes(keys, word.p, 2);
        return NULL;
    }
    if (access == KEY_READ)
        add_word(keys, "%R~", pattern);
    else if (access == KEY_WRITE)
        add_word(keys, "%W~", pattern);
    else
        add_word(keys, "~", pattern);
    return NULL;
}

static const char *add_channel_pattern(fc_grow *channels, fc_slice rule)
{
    if (allows_all(channels, "&* "))
        return "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not have any "
               "effect. Try 'resetchannels' to start with an empty list of channels";
    if (!find_word(channels, rule).p)
        add_word(channels, "", rule);
    return NULL;
}

/* Returns whether the rule `earlier` names the same command as `rule`, or one of its subcommands. */
static bool overrides(fc_slice rule, fc_slice earlier)
{
    bool name_ends = earlier.n == rule.n || (earlier.n > rule.n && earlier.p[rule.n] == '|');
    return name_ends && fc_slice_equal_nocase((fc_slice){earlier.p + 1, rule.n - 1}, after(rule, 1));
}

/* Appends a command rule, after removing the earlier rules that it overrides. */
static void add_command_rule(acl_selector *sel, fc_slice rule)
{
    fc_grow *list = &sel->commands;
    /* A rule starts with "+" or "-". It matters only if that differs from the selector's default, or from the sign of
     * a rule that is kept. */
    bool matters = sel->all_commands != (rule.p[0] == '+');
    size_t kept_bytes = 0;
    for (fc_slice rest = list_text(list), word; kvs_next_word(&rest, &word);) {
        if (overrides(rule, word))
            continue;
        matters |= word.p[0] != rule.p[0];
        memmove(list->p + kept_bytes, word.p, word.n + 1); /* With the space after it. */
        kept_bytes += word.n + 1;
    }
    list->len = kept_bytes;
    if (matters)
        add_word(list, "", rule);
    /* Store the new rule in lower case. */
    for (size_t i = kept_bytes; i < list->len; i++)
        list->p[i] = fc_ascii_lower(list->p[i]);
}

static void replace_list(fc_grow *list, const char *words)
{
    list->len = 0;
    append_text(list, words);
}

/* Returns the reason why the rule is invalid, or NULL. */
static const char *apply_to_selector(acl_selector *sel, fc_slice rule)
{
    bool all_commands = fc_arg_is(rule, "allcommands") || fc_arg_is(rule, "+@all");
    if (!is_word(rule)) {
        return SYNTAX;
    } else if (fc_arg_is(rule, "allkeys") || fc_arg_is(rule, "~*")) {
        replace_list(&sel->keys, "~* ");
    } else if (fc_arg_is(rule, "resetkeys")) {
        replace_list(&sel->keys, "");
    } else if (fc_arg_is(rule, "allchannels") || fc_arg_is(rule, "&*")) {
        replace_list(&sel->channels, "&* ");
    } else if (fc_arg_is(rule, "resetchannels")) {
        replace_list(&sel->channels, "");
    } else if (all_commands || fc_arg_is(rule, "nocommands") || fc_arg_is(rule, "-@all")) {
        sel->all_commands = all_commands;
        replace_list(&sel->commands, "");
    } else if (rule.p[0] == '~' || rule.p[0] == '%') {
        return add_key_pattern(&sel->keys, rule);
    } else if (rule.p[0] == '&') {
        return add_channel_pattern(&sel->channels, rule);
    } else if (rule.p[0] == '+' || rule.p[0] == '-') {
        add_command_rule(sel, rule);
    } else {
        return SYNTAX;
    }
    return NULL;
}

static acl_selector *add_selector(acl_rules *r, bool all_channels)
{
    r->selectors = realloc(r->selectors, (r->count + 1) * sizeof *r->selectors);
    if (!r->selectors)
        fc_out_of_memory(0);
    acl_selector *sel = &r->selectors[r->count++];
    const fc_grow empty = {.max = SIZE_MAX / 2};
    sel->all_commands = false;
    sel->commands = empty;
    sel->keys = empty;
    sel->channels = empty;
    replace_list(&sel->channels, all_channels ? "&* " : "");
    return sel;
}

static void keep_selectors(acl_rules *r, uint32_t count)
{
    while (r->count > count) {
        acl_selector *sel = &r->selectors[--r->count];
        free(sel->commands.p);
        free(sel->keys.p);
        free(sel->channels.p);
    }
}

/* Adds a selector from a rule in parentheses. Returns the reason why it is invalid, or NULL. */
static const char *apply_selector(acl_rules *r, fc_slice rule, bool all_channels)
{
    if (r->count > SELECTORS_MAX) /* The first selector holds the user's own rules, and does not count. */
        return "A user must have at most 64 selectors";
    acl_selector *sel = add_selector(r, all_channels);
    fc_slice rest = {rule.p + 1, rule.n - 2};
    for (fc_slice word; kvs_next_word(&rest, &word);) {
        /* A word that ends with a parenthesis would end the selector when its description is parsed. */
        if (word.p[word.n - 1] == ')')
            return SYNTAX;
        const char *reason = apply_to_selector(sel, word);
        if (reason)
            return reason;
    }
    return NULL;
}

/* --- users -------------------------------------------------------------------------------------------------------- */

void kvs_rules_init(acl_rules *r)
{
    *r = (acl_rules){.passwords.max = SIZE_MAX / 2};
    add_selector(r, /*all_channels=*/false);
}

void kvs_rules_free(acl_rules *r)
{
    keep_selectors(r, 0);
    free(r->selectors);
    free(r->passwords.p);
}

/* Applies ">password" or "#hash", which add a password, or "<password" or "!hash", which remove one. Returns the reason
 * why the rule is invalid, or NULL. */
static const char *apply_password(acl_rules *r, fc_slice rule)
{
    char buffer[PASSWORD_HASH_BYTES];
    fc_slice hash = after(rule, 1);
    if (rule.p[0] == '>' || rule.p[0] == '<') {
        kvs_hash_password(hash, buffer);
        hash = (fc_slice){buffer, sizeof buffer};
    }
    bool valid = hash.n == PASSWORD_HASH_BYTES;
    for (size_t i = 0; valid && i < hash.n; i++)
        valid = fc_hex_value(hash.p[i]) >= 0 && hash.p[i] == fc_ascii_lower(hash.p[i]);
    if (!valid)
        return "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters";
    fc_slice found = find_word(&r->passwords, hash);
    if (rule.p[0] == '>' || rule.p[0] == '#') {
        r->nopass = false;
        if (!found.p)
            add_word(&r->passwords, "", hash);
    } else if (found.p) {
        remove_bytes(&r->passwords, found.p, found.n + 1); /* With the space after it. */
    } else {
        return "The password you are trying to remove from the user does not exist";
    }
    return NULL;
}

/* Applies one rule of ACL SETUSER. Rules for commands, keys and channels go to the first selector. Returns the reason
 * why the rule is invalid, or NULL. */
static const char *apply_to_user(acl_rules *r, fc_slice rule, bool all_channels)
{
    if (fc_arg_is(rule, "on") || fc_arg_is(rule, "off")) {
        r->enabled = fc_arg_is(rule, "on");
    } else if (fc_arg_is(rule, "nopass") || fc_arg_is(rule, "resetpass")) {
        r->nopass = fc_arg_is(rule, "nopass");
        r->passwords.len = 0;
    } else if (fc_arg_is(rule, "sanitize-payload")) {
        r->sanitize = "sanitize-payload";
    } else if (fc_arg_is(rule, "skip-sanitize-payload")) {
        r->sanitize = "skip-sanitize-payload";
    } else if (fc_arg_is(rule, "clearselectors")) {
        keep_selectors(r, 1); /* The first selector holds the user's own rules. */
    } else if (fc_arg_is(rule, "reset")) {
        r->enabled = false;
        r->nopass = false;
        r->sanitize = "sanitize-payload";
        r->passwords.len = 0;
        keep_selectors(r, 0);
        add_selector(r, all_channels);
    } else if (memchr("><#!", rule.p[0], 4)) { /* These add or remove a password (> <) or its hash (# !). */
        return apply_password(r, rule);
    } else if (rule.p[0] == '(') {
        return apply_selector(r, rule, all_channels);
    } else {
        return apply_to_selector(r->selectors, rule);
    }
    return NULL;
}

static int shown(fc_slice rule) { return (int)(rule.n < 128 ? rule.n : 128); }

/* Returns true if `reason` is NULL. Otherwise, writes the error for the invalid rule. */
static bool report(const char *reason, fc_slice rule, char error[RULE_ERROR_MAX])
{
    if (reason)
        snprintf(error, RULE_ERROR_MAX, "ERR Error in ACL SETUSER modifier '%.*s': %s", shown(rule), rule.p, reason);
    return !reason;
}

bool kvs_rules_apply(acl_rules *r, fc_slice rule, bool all_channels, char error[RULE_ERROR_MAX])
{
    if (!rule.n)
        return true;
    bool is_unclosed_selector = rule.p[0] == '(' && rule.p[rule.n - 1] != ')';
    if (!is_unclosed_selector)
        return report(apply_to_user(r, rule, all_channels), rule, error);
    fc_slice first;
    kvs_next_word(&rule, &first);
    snprintf(error, RULE_ERROR_MAX, "ERR Unmatched parenthesis in acl selector starting at '%.*s'.", shown(first),
             first.p);
    return false;
}

bool kvs_rules_apply_text(acl_rules *r, fc_slice text, bool all_channels, char error[RULE_ERROR_MAX])
{
    for (fc_slice rule; kvs_next_rule(&text, &rule);)
        if (!kvs_rules_apply(r, rule, all_channels, error))
            return false;
    return true;
}

/* Returns the reason why a command rule does not name a known command or category, or NULL. */
static const char *check_name(fc_slice rule)
{
    static const char UNKNOWN[] = "Unknown command or category name in ACL";
    if (rule.p[0] != '+' && rule.p[0] != '-')
        return NULL;
    fc_slice name = after(rule, 1);
    if (name.n && name.p[0] == '@') {
        bool is_known = fc_arg_is(name, "@all") || kvs_category_find(after(name, 1));
        return is_known ? NULL : UNKNOWN;
    }
    if (kvs_spec_find(name))
        return NULL;
    /* "+select|0" allows a command only with that first argument. */
    size_t argument_at = name.n;
    while (argument_at > 0 && name.p[argument_at - 1] != '|')
        argument_at--;
    if (argument_at == 0 || rule.p[0] != '+')
        return UNKNOWN;
    const fc_command *spec = kvs_spec_find((fc_slice){name.p, argument_at - 1});
    if (!spec)
        return UNKNOWN;
    if (is_subcommand(spec))
        return "Allowing first-arg of a subcommand is not supported";
    if (argument_at == name.n)
        return SYNTAX;
    /* If the command has subcommands, the text after "|" had to name one, and kvs_spec_find did not find it. */
    return kvs_spec_subcommands(spec) ? UNKNOWN : NULL;
}

bool kvs_rules_check_names(fc_slice text, char error[RULE_ERROR_MAX])
{
    for (fc_slice rule; kvs_next_rule(&text, &rule);) {
        bool is_selector = rule.p[0] == '(' && rule.p[rule.n - 1] == ')';
        fc_slice rest = is_selector ? (fc_slice){rule.p + 1, rule.n - 2} : rule;
        for (fc_slice word; kvs_next_word(&rest, &word);)
            if (!report(check_name(word), rule, error))
                return false;
    }
    return true;
}

static void describe_selector(const acl_selector *sel, fc_grow *to)
{
    append(to, list_text(&sel->keys));
    append_text(to, allows_all(&sel->channels, "&* ") ? "" : "resetchannels ");
    append(to, list_text(&sel->channels));
    append_text(to, sel->all_commands ? "+@all " : "-@all ");
    append(to, list_text(&sel->commands));
    to->len--; /* This removes the last space. */
}

void kvs_rules_describe(const acl_rules *r, fc_grow *to)
{
    append_text(to, r->enabled ? "on " : "off ");
    append_text(to, r->nopass ? "nopass " : "");
    if (r->sanitize)
        add_word(to, r->sanitize, (fc_slice){"", 0});
    for (fc_slice rest = list_text(&r->passwords), hash; kvs_next_word(&rest, &hash);)
        add_word(to, "#", hash);
    /* The first selector holds the user's own rules, which have no parentheses. */
    describe_selector(r->selectors, to);
    for (uint32_t i = 1; i < r->count; i++) {
        append_text(to, " (");
        describe_selector(&r->selectors[i], to);
        append_text(to, ")");
    }
}

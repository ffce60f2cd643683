/* The rules of an ACL user, as ACL SETUSER takes them and ACL LIST reports them.
 *
 * Rules are applied while a log entry is applied, so this is text processing only: the result does not depend on which
 * commands exist, or on their categories. kvs_rules_check_names validates command names before the entry is logged. */
#pragma once

#include "fc/base/grow.h"

#define DEFINITION_MAX 32768u /* Maximum size of a user's rules. Adding a rule takes time in proportion to it. */
#define DEFINITION_TOO_LONG "ERR The rules of a user must not exceed 32 KB"
#define SELECTORS_MAX 64u
#define PASSWORD_HASH_BYTES 64u /* SHA-256 in hexadecimal. */
#define RULE_ERROR_MAX 400u

/* Each list consists of words that are followed by one space. */
typedef struct acl_selector {
    bool all_commands; /* Whether the command rules start from +@all or from -@all. */
    fc_grow commands;  /* "+get -@admin ". The last rule that matches a command decides. */
    fc_grow keys;      /* "~a* %R~b* " */
    fc_grow channels;  /* "&news.* " */
} acl_selector;

typedef struct acl_rules {
    bool enabled, nopass;
    const char *sanitize; /* The flag sanitize-payload or skip-sanitize-payload, or NULL. RESTORE always validates. */
    fc_grow passwords;    /* Hashes. */
    acl_selector *selectors; /* The first holds the rules that are not in parentheses. */
    uint32_t count;
} acl_rules;

/* Takes the first word from *text. Returns false if there is none. */
bool kvs_next_word(fc_slice *text, fc_slice *word);
static inline fc_slice list_text(const fc_grow *list) { return (fc_slice){list->len ? list->p : "", list->len}; }
/* Splits a word of acl_selector.keys. Returns the pattern, and sets *access to its KEY_READ and KEY_WRITE bits. */
fc_slice kvs_key_pattern(fc_slice word, uint8_t *access);
enum { KEY_READ = 1, KEY_WRITE = 2 };

void kvs_hash_password(fc_slice password, char hash[PASSWORD_HASH_BYTES]);

/* Initializes the rules of a new user, which is disabled and has no permissions. */
void kvs_rules_init(acl_rules *r);
void kvs_rules_free(acl_rules *r);
/* Applies one rule, which may be a whole selector. Returns false after writing an error reply to `error`; the rules
 * must then be discarded. `all_channels` gives new selectors and reset users access to all channels. */
bool kvs_rules_apply(acl_rules *r, fc_slice rule, bool all_channels, char error[RULE_ERROR_MAX]);
/* Applies the rules in `text`, which are separated by white space. */
bool kvs_rules_apply_text(acl_rules *r, fc_slice text, bool all_channels, char error[RULE_ERROR_MAX]);
/* Returns whether all commands and categories in `text` exist. If not, writes an error reply to `error`. */
bool kvs_rules_check_names(fc_slice text, char error[RULE_ERROR_MAX]);
/* Takes the first rule from *text: a word, or a selector with its parentheses. Returns false if there is none. */
bool kvs_next_rule(fc_slice *text, fc_slice *rule);
/* Appends the definition: rules that turn a new user into `r`. */
void kvs_rules_describe(const acl_rules *r, fc_grow *to);

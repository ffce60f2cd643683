/* Internal representation of rules and of the builder, which rule.c fills and build.c compiles. */
#pragma once

#include "table.h"

/* A validated and normalized copy of an fc_router_rule. */
typedef struct rule {
    uint32_t index;
    int32_t priority;
    fc_router_kind kind;
    bool below; /* Matches only if another path segment follows; see entry.below. */
    uint8_t params_len;
    uint8_t depth;      /* Number of segments in `path`. */
    uint8_t conditions; /* Number of match conditions, capped at 255. Used to order rules by precedence. */
    fc_slice path;      /* Normalized, with parameters as {} and {*}. A prefix has no trailing slash. */
    /* For templates, one byte per segment: 0 for a literal, 1 for a parameter, 2 for a catch-all. */
    fc_slice shape;
    param *params;
    const fc_regex *regex;
    const fc_regex *lenient_regex; /* The twin of `regex` that ignores case, if the rule has access checks. */
    fc_slice *hosts;               /* Normalized host patterns. Wildcards keep their leading "*.". */
    uint32_t hosts_len;
    uint32_t methods;
    /* Names of the rule's nonstandard HTTP methods, sorted so that two rules can be compared. */
    fc_slice *other_methods;
    uint32_t other_methods_len;
    cond *conds; /* Header and query conditions, sorted so that two rules can be compared. */
    uint32_t conds_len;
    const uint32_t *guards, *access_guards;
    uint32_t guards_len, access_guards_len;
    cond *overwritten;
    uint32_t overwritten_len, backend;
    bool responds, only_checks, strips_prefix;
    /* Set only in the copies that fc_router_lenient_rule makes: whether the original path or regex ends with a slash.
     */
    bool ends_with_slash;
} rule;

struct fc_router_builder {
    fc_router_limits limits;
    fc_arena arena;       /* Ownership passes to the built table. */
    owned_regex *regexes; /* Likewise. */
    rule **rules;         /* in the order they were added */
    uint32_t rules_len;
    uint32_t rules_capacity;
    uint32_t hosts_len;   /* Total number of host patterns in all rules. */
    uint32_t entries_len; /* Number of (rule, host) pairs. */
};

static inline size_t count_char(fc_slice text, char c)
{
    size_t n = 0;
    for (size_t i = 0; i < text.n; i++)
        n += text.p[i] == c;
    return n;
}

/* Compare two `cond` values, for sorting and duplicate detection. */
int fc_router_compare_conds(const void *a, const void *b);

/* --- lenient.c ---------------------------------------------------------------------------------------------------- */

/* Return a copy of `original` that ignores letter case and a trailing slash, or NULL if out of memory. Its `guards`
 * list only the access checks, such as authentication. Unless the rule is a regex, the caller must lowercase the
 * request path and end it with a slash before matching. */
const rule *fc_router_lenient_rule(fc_arena *arena, const rule *original);
/* Return whether two rules have the same path apart from letter case and a trailing slash. False for regexes. */
bool fc_router_spelled_alike(const rule *a, const rule *b);
/* Return the length of the rule's exact path or path prefix, or of the fixed text at the start of its regex. Returns 0
 * for a path with parameters, such as /users/{id}. */
size_t fc_router_literal_len(const rule *u);

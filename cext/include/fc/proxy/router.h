/* Request routing with an immutable route table.
 *
 * A rule has hosts, a path pattern, methods, header and query conditions, and a priority. A request must match all
 * parts. Rules are added to a builder and compiled by fc_router_build. The table never changes, so a reload is a
 * pointer swap and in-flight requests keep their table.
 *
 * Precedence (the first difference decides)
 *    1. Higher priority.
 *    2. Host: exact, then the longest wildcard, then any.
 *    3. Path: exact, template, regex, prefix. Templates compare segments from left to right: literal, then parameter,
 *       then catch-all. Among regexes the longer literal prefix wins, and among prefixes the longer one.
 *    4. More conditions. The method set and each other condition count as one.
 *    5. A rule that lists HEAD without GET, so that a rule for GET does not hide it.
 *    6. Insertion order.
 * Each (rule, host) pair is an entry, and its position in this order is its rank. A lookup finds the matching entry
 * with the lowest rank. If none matches but some fail only on the method, the result is FC_ROUTER_METHOD with the union
 * of their methods.
 *
 * Paths. out->path is the path to forward: dot segments are resolved, and everything else keeps the client's spelling.
 * Rules are matched against its canonical form, decoded and with slashes merged (fc/proxy/path_variant.h), and their
 * own paths are converted in the same way. If the path contains %2F, the form in which that stays inside its segment is
 * matched as well, and the rule of higher precedence wins. A %2F in a rule matches in that form only.
 *    - exact: "/a/b" matches only that path. A trailing slash is significant.
 *    - prefix: "/a" matches /a, /a/ and /a/x, but not /ab. "/a/" does not match /a.
 *    - template: "{id}" matches one non-empty segment. A final "{rest*}" matches the remainder, which may be empty.
 *      Values keep the client's spelling.
 *    - regex: must match the whole path (fc/proxy/regex.h). Its groups become parameters.
 *
 * Hosts. Letter case, the port and one trailing dot are ignored. The '*' in "*.example.com" matches one or more labels.
 *
 * Conditions. A header condition holds if any header with that name satisfies it (FC_COND_ABSENT: if there is none).
 * Query conditions work in the same way, after decoding %XX and '+'. Regexes must match the whole value.
 * Scheme and listener conditions test values that the caller supplies, so they are never ambiguous.
 *
 * Methods. A rule for GET also matches HEAD (RFC 9110 9.3.2).
 *
 * Ambiguous requests. An upstream may read a request differently: as another variant of the path, with another value of
 * a repeated header or parameter, or with the method from X-HTTP-Method-Override. A rule's guards are opaque numbers
 * for the protections that it applies. The result is FC_ROUTER_AMBIGUOUS if another reading
 *    - could select a rule with a guard that the selected rule lacks, or
 *    - selects another rule, or none, and the path hides a dot segment, as "/a/..%2Fb" does, or
 *    - has a method that no rule allows, or
 *    - cannot be checked, because the path has too many variants for its length.
 * The first case does not apply if the selected rule does not forward, or if the other rule has lower precedence and
 * another backend, because the request then cannot reach what that rule protects.
 * A request with a plain path (fc_path_is_plain) and none of these headers or parameters takes one lookup.
 *
 * Lenient upstreams ignore ASCII letter case and a trailing slash, or let the last parameter be empty. That affects
 * ordinary requests too, so the router checks these readings only against access guards, the guards that can deny
 * access. The result is FC_ROUTER_AMBIGUOUS if a rule of higher precedence matches leniently and has an access guard
 * that the selected rule lacks. For example, "/ADMIN" must not avoid the authentication on "/admin" by matching a
 * public prefix "/".
 *
 * The request is still allowed if the selected rule does not forward, names the whole path, or differs from the guarded
 * rule only in case or a trailing slash. The check takes one more lookup, rarely two, in a second table that holds only
 * the rules with access guards.
 *
 * Cost. Each host pattern has a trie of path segments. A lookup visits each node at most once, with at most one hash
 * lookup, and follows at most one literal child and one parameter child. It skips subtrees that cannot beat the best
 * match so far, and segments beyond the deepest rule. A regex is stored at the node for the complete segments of its
 * literal prefix, where a binary search finds the candidates. The builder computes the worst-case number of nodes,
 * entries and regexes per request and rejects a table that exceeds `visits_max`. The only extra cost of 10,000 routes
 * over ten is CPU cache misses.
 *
 * Invariants
 *    1. After fc_router_build, only the table's reference count changes.
 *    2. fc_router_find visits at most visits_worst nodes, entries and regexes per lookup. Only regexes allocate.
 *    3. Slices in a match point into the request, the scratch space or the table. They are valid until the scratch
 *       space is reused or the table is released.
 *    4. Host names and path segments are hashed with the caller's key (fc/base/hash.h).
 *
 * Thread and process safety: a table and a scratch space each belong to one thread. A table built before fork is shared
 * copy-on-write, with a reference count per process. */
#pragma once

#include <stdbool.h>

#include "fc/base/base.h"
#include "fc/base/hash.h"
#include "fc/proto/http1.h"
#include "fc/proxy/path.h"

/* --- building ----------------------------------------------------------------------------------------------------- */

#define FC_ROUTER_PARAMS_MAX 16u /* Maximum number of parameters in a path template such as "/users/{id}". */
/* Maximum number of nonstandard HTTP methods that a rule or a lookup result can list. */
#define FC_ROUTER_METHODS_MAX 16u

/* Kinds of path pattern, in order of precedence. */
typedef enum fc_router_kind {
    FC_ROUTER_EXACT = 0,
    FC_ROUTER_TEMPLATE,
    FC_ROUTER_REGEX,
    FC_ROUTER_PREFIX,
} fc_router_kind;

typedef enum fc_cond_source { FC_COND_HEADER = 0, FC_COND_QUERY, FC_COND_SCHEME, FC_COND_LISTENER } fc_cond_source;
typedef enum fc_cond_test { FC_COND_PRESENT = 0, FC_COND_ABSENT, FC_COND_EQUALS, FC_COND_REGEX } fc_cond_test;

typedef struct fc_router_cond {
    fc_cond_source source;
    fc_cond_test test;
    fc_slice name;  /* Header name in any case, or decoded query parameter name. */
    fc_slice value; /* The regex, or the expected value, which is decoded for query conditions. */
} fc_router_cond;

typedef struct fc_router_rule {
    uint32_t index; /* The caller's ID for the rule, returned in matches and errors. */
    int32_t priority;
    fc_router_kind kind;
    fc_slice path; /* The path pattern, or the regex. */
    const fc_slice *hosts;
    uint32_t hosts_len; /* Number of host patterns; 0 matches any host. */
    uint32_t methods;   /* The HTTP methods that the rule matches, with one bit per fc_http_method. */
    const fc_slice *other_methods;
    /* Length of other_methods. A rule that lists no method there or in `methods` matches every method. */
    uint32_t other_methods_len;
    const fc_router_cond *conds;
    uint32_t conds_len;
    /* Caller-defined IDs of the rule's protections, such as authentication, in ascending order. */
    const uint32_t *guards;
    uint32_t guards_len;
    /* IDs of the rule's access checks, such as authentication, in ascending order. Each must also be listed in
     * `guards`. */
    const uint32_t *access_guards;
    uint32_t access_guards_len;
    /* The headers and query parameters whose values from the client the route discards. Only `source` and `name` count.
     * Each is a guard for the requests that have it. */
    const fc_router_cond *overwritten;
    uint32_t overwritten_len;
    uint32_t backend;   /* Rules with different non-zero values forward to different servers. */
    bool responds;      /* The route responds directly instead of forwarding. */
    bool only_checks;   /* The route only checks access, so it does not count as allowing an overridden method. */
    bool strips_prefix; /* The upstream never sees the slashes at the start of the path. */
} fc_router_rule;

typedef struct fc_router_limits {
    uint32_t path_max;     /* Maximum bytes in a request path, or in a query value matched by a regex. */
    uint32_t segments_max; /* Maximum path segments per rule; at most 255. */
    /* Limit on the work per route lookup: the total number of trie nodes, rules and regexes examined. */
    uint32_t visits_max;
    size_t bytes_max; /* Maximum memory for the table. */
    fc_hash_key key;  /* Key for hashing host names and path segments; should be random. */
} fc_router_limits;

/* Default limits. path_max exceeds the HTTP parser's default URL limit, and segments_max is twice the path depth of the
 * deepest public APIs. A lookup that visits 4,096 nodes and rules takes 50 us, and 256 MB holds about 400,000
 * routes. */
#define FC_ROUTER_LIMITS \
    ((fc_router_limits){.path_max = 16384, .segments_max = 32, .visits_max = 4096, .bytes_max = (size_t)256 << 20})

typedef struct fc_router_error {
    char text[240]; /* NUL-terminated error message. */
    bool pair;      /* Whether the error is a conflict between two rules, whose indexes are `first` and `second`. */
    uint32_t first;
    uint32_t second;
} fc_router_error;

typedef struct fc_router_builder fc_router_builder;
typedef struct fc_router fc_router;

/* Create an empty builder. Returns NULL if allocation fails. */
fc_router_builder *fc_router_builder_new(const fc_router_limits *limits);
/* Validate a rule and add a copy of it. Returns 0, or -1 with *error set and the builder's rules unchanged. */
int fc_router_builder_add(fc_router_builder *b, const fc_router_rule *rule, fc_router_error *error);
/* Compile the rules into a table with one reference, or return NULL with *error set. The builder cannot be reused in
 * either case, and must still be freed. */
fc_router *fc_router_build(fc_router_builder *b, fc_router_error *error);
void fc_router_builder_free(fc_router_builder *b);

fc_router *fc_router_ref(fc_router *r);
void fc_router_unref(fc_router *r); /* Frees the table with its last reference. Accepts NULL. */

typedef struct fc_router_stats {
    uint32_t rules, entries, hosts, nodes, literals;
    uint32_t visits_worst;
    size_t bytes;
} fc_router_stats;

fc_router_stats fc_router_get_stats(const fc_router *r);

/* --- matching ----------------------------------------------------------------------------------------------------- */

/* The names of the headers that route conditions tested for a request. Must start zeroed. The router owns the
 * strings. */
typedef struct fc_router_tested {
    const fc_slice *names[6];
    uint8_t len;
    bool overflow;   /* More names were tested than `names` can hold. */
    bool misspelled; /* The request has another spelling of a tested name. */
} fc_router_tested;

/* Return whether the header `name` might have affected which route the request matched. Names that differ only in case
 * or punctuation, such as X-User and x_user, count as the same. */
bool fc_router_tested_has(const fc_router_tested *tested, fc_slice name);
/* Return whether the request's header `name` may be another spelling of a tested one, which the condition ignored. */
bool fc_router_tested_misspells(const fc_router_tested *tested, fc_slice name);

typedef struct fc_router_request {
    fc_http_method method_id;
    fc_slice method;   /* The method name. Used only for extension methods (FC_METHOD_OTHER). */
    fc_slice host;     /* The request's host, with or without a port; empty if there is none. */
    fc_slice path;     /* The request path as the client sent it, before normalization. */
    fc_slice query;    /* The query string without '?'; empty if there is none. */
    fc_slice scheme;   /* "http" or "https". */
    fc_slice listener; /* The name of the listener that accepted the connection; empty if it has none. */
    const fc_http1_field *fields;
    uint32_t fields_len;
    const char *buf; /* Start of the request text. The offsets in `fields` are relative to it. */
    /* Optional callback that returns whether the proxy removes this header before forwarding. A route condition on such
     * a header is ambiguous, because the upstream cannot see it. */
    bool (*is_stripped)(const void *context, const fc_http1_field *field);
    const void *context;
    fc_router_tested *tested; /* If not NULL, lookups add the names of the headers that they test. */
} fc_router_request;

typedef struct fc_router_param {
    fc_slice name; /* Empty for an unnamed regex group. */
    fc_span value; /* Span in fc_router_match.path. `off` is FC_ROUTER_UNSET for an unmatched regex group. */
} fc_router_param;

#define FC_ROUTER_UNSET UINT32_MAX

typedef enum fc_router_result {
    FC_ROUTER_FOUND = 0,
    FC_ROUTER_NONE, /* No rule matches; respond with 404. */
    /* A rule matches except for the method. Respond with 405; fc_router_match lists the allowed methods. */
    FC_ROUTER_METHOD,
    FC_ROUTER_BAD_PATH, /* The path is invalid (see path_error); respond with 400, or 414 if it is too long. */
    /* An upstream might interpret the request differently than the router, which could bypass a rule; respond with
     * 400. */
    FC_ROUTER_AMBIGUOUS,
} fc_router_result;

typedef struct fc_router_match {
    uint32_t index;
    uint32_t rank;
    fc_slice path; /* The path to forward. It points into the request unless dot segments were removed. */
    uint32_t params_len;
    fc_router_param params[FC_ROUTER_PARAMS_MAX];
    uint32_t allowed; /* Bitmask of allowed methods, indexed by fc_http_method. */
    uint32_t other_methods_len;
    fc_slice other_methods[FC_ROUTER_METHODS_MAX]; /* Allowed extension methods, truncated to fit. */
    fc_path_result path_error;
    size_t error_at;
} fc_router_match;

typedef struct fc_router_scratch fc_router_scratch;

fc_router_scratch *fc_router_scratch_new(void);
/* Grow the scratch space for lookups in `r`. Call this once per table. Returns 0, or -1 if allocation fails. */
int fc_router_scratch_fit(fc_router_scratch *s, const fc_router *r);
void fc_router_scratch_free(fc_router_scratch *s);

/* Find the route for request `q`. Sets only the members of *out that apply to the result. REQUIRES:
 * fc_router_scratch_fit(s, r) has succeeded. */
fc_router_result fc_router_find(const fc_router *r, const fc_router_request *q, fc_router_match *out,
                                fc_router_scratch *s);

/* Return whether the route of `rank` precedes the route that `q` matches, if any, or has all of its access checks. Like
 * fc_router_find, this overwrites the scratch space. */
bool fc_router_grants_access(const fc_router *r, const fc_router_request *q, uint32_t rank, fc_router_scratch *s);

/* Return whether the rewritten path in q->path is safe to forward. `match` is the result of routing the original
 * request, and stays valid.
 *
 * A rewrite must not let a client bypass a protection such as authentication. For example, "/users/{id}" with the id
 * "1%2Fkeys" could reach "/users/1/keys" on an upstream that decodes %2F. The path is therefore unsafe if decoding
 * could lead to a rule with an additional protection: one that neither the original request's rule nor the rule for the
 * intended path ("/users/{id}") has. It is also unsafe if decoding could produce a "." or ".." segment. */
bool fc_router_allows_rewrite(const fc_router *r, const fc_router_request *q, const fc_router_match *match,
                              fc_router_scratch *s);

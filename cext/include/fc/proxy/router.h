/* fc/proxy/router.h - which route does a request take: an immutable table, built once, asked for every request.
 *
 * A rule says: hosts, one path rule, methods, header and query conditions, a priority. All of it must hold. Rules go
 * into a builder; fc_router_build freezes them into a table that never changes, so that a reload is a pointer swap and
 * requests in flight finish on the table they began with.
 *
 * Precedence, the first difference decides
 *    1. priority, higher first
 *    2. host: exact, then the longest wildcard, then any
 *    3. path: exact, then template, then regex, then prefix. Between two templates literal segments beat parameters and
 *       parameters beat a catch-all, from left to right; of two regexes the one with the longer literal beginning; of
 *       two prefixes the longer.
 *    4. more conditions (a method set counts as one, each header and query condition as one)
 *    5. a rule that lists HEAD without GET, so that a rule for GET does not hide it
 *    6. the order in which rules were added
 * This is one total order over (rule, host) pairs, fixed when the table is built: each pair is an entry and its place
 * in the order is its rank. Matching means finding the lowest rank that holds; a rule whose conditions fail is passed
 * over. When no rule holds but some failed by the method only, the answer is FC_ROUTER_METHOD with the union of their
 * methods.
 *
 * Paths. out->path is the path to forward: dot segments are resolved, and everything else keeps the client's spelling.
 * Rules are matched against its canonical form, decoded and with slashes merged (fc/proxy/path_variant.h), and their
 * own paths are converted in the same way. If the path contains %2F, the form in which that stays inside its segment is
 * matched as well, and the rule of higher precedence wins. A %2F in a rule matches in that form only. exact     /a/b
 * the same path; a trailing slash matters prefix    /a               /a, /a/, /a/x, never /ab; a prefix that ends with
 * '/' matches only what is below it template  /u/{id}/f/{name} a parameter is one whole non-empty segment; {rest*},
 * last only, is all that follows the slash, possibly nothing. Values keep the client's spelling. regex
 * fc/proxy/regex.h, must match the whole path; its groups are parameters Hosts. Letter case, port and one trailing dot
 * do not count. "*.example.com" stands for one label or more. Conditions. A header condition holds when any field of
 * that name satisfies it (FC_COND_ABSENT: when there is none); a query condition likewise over the name=value pairs,
 * compared after decoding %XX and '+'. Regexes match whole values. Methods. A rule for GET also matches HEAD (RFC
 * 9110 9.3.2).
 *
 * Ambiguous requests. An upstream may read a request differently: as another variant of the path, with another value of
 * a repeated header or parameter, or with the method from X-HTTP-Method-Override. A rule's guards are opaque numbers
 * for the protections that it applies. The result is FC_ROUTER_AMBIGUOUS if another reading
 *    - could select a rule with a guard that the selected rule lacks, or
 *    - selects another rule, or none, and the path hides a dot segment, as "/a/..%2Fb" does, or
 *    - has a method that no rule allows, or
 *    - cannot be checked, because the path has too many variants for its length.
 * A request with a plain path (fc_path_is_plain) and none of these headers or parameters takes one lookup.
 *
 * Lenient upstreams ignore ASCII letter case and a trailing slash, or let the last parameter be empty. Ordinary
 * requests have such readings, so only access guards count for them. The result is also FC_ROUTER_AMBIGUOUS if a rule
 * of higher precedence matches leniently and has an access guard that the selected rule lacks, unless the selected rule
 * does not forward or was written for this spelling: it names the whole path, or differs from the other rule only in
 * case or a trailing slash. This takes one more lookup, rarely two, in a second table that holds only the rules with
 * access guards.
 *
 * Cost. Per host level that applies (exact, each wildcard, any) a trie of segments: at most one hash lookup per node
 * visited. A node has at most one literal child that fits and one parameter child, and as the trie is a tree every node
 * is visited at most once, so trying parameters cannot run away. Subtrees whose best rank is worse than what is found
 * already are skipped. A regex sits at the node of the whole segments of its literal beginning, sorted by that: one
 * binary search there finds those worth running. Building computes the most nodes, entries and regexes that any one
 * request can touch and refuses a table above `visits_max`. Segments beyond the deepest rule are not looked at. What
 * 10,000 routes cost more than ten is cache misses (perf/bench_router.py).
 *
 * Invariants
 *    1. After fc_router_build nothing in the table changes but its reference count.
 *    2. fc_router_find allocates nothing and follows no more than visits_worst nodes, entries and regexes per lookup.
 *    3. Slices in the answer point into the request, the scratch or the table; they are good until the scratch is used
 *       again or the table is released.
 *    4. Host names and path segments are hashed with the caller's key (fc/base/hash.h).
 *
 * Thread and process safety: a table and its reference count belong to one thread, as does a scratch; a table built
 * before fork is shared by copy-on-write, each process counting for itself.
 */
#ifndef FC_PROXY_ROUTER_H
#define FC_PROXY_ROUTER_H

#include <stdbool.h>

#include "fc/base/base.h"
#include "fc/base/hash.h"
#include "fc/proto/http1.h"
#include "fc/proxy/path.h"

/* --- building --------------------------------------------------------------------------------------------------- */

#define FC_ROUTER_PARAMS_MAX 16u  /* parameters of one template */
#define FC_ROUTER_METHODS_MAX 16u /* methods without an fc_http_method, per rule and in one answer */

typedef enum fc_router_kind { /* in order of precedence */
                              FC_ROUTER_EXACT = 0,
                              FC_ROUTER_TEMPLATE,
                              FC_ROUTER_REGEX,
                              FC_ROUTER_PREFIX,
                              FC_ROUTER_KIND_COUNT
} fc_router_kind;

typedef enum fc_cond_place { FC_COND_HEADER = 0, FC_COND_QUERY } fc_cond_place;
typedef enum fc_cond_test { FC_COND_PRESENT = 0, FC_COND_ABSENT, FC_COND_EQUALS, FC_COND_REGEX } fc_cond_test;

typedef struct fc_router_cond {
    fc_cond_place place;
    fc_cond_test test;
    fc_slice name;    /* header: any letter case; query: decoded */
    fc_slice value;   /* EQUALS; query: decoded */
    fc_slice program; /* REGEX */
} fc_router_cond;

typedef struct fc_router_rule {
    uint32_t index; /* handed back by matching; also names the rule in errors */
    int32_t priority;
    fc_router_kind kind;
    fc_slice path;    /* all but REGEX */
    fc_slice program; /* REGEX */
    const fc_slice *hosts;
    uint32_t hosts_len; /* 0: any host */
    uint32_t methods;   /* 1u << fc_http_method for each */
    const fc_slice *other_methods;
    uint32_t other_methods_len; /* none of both: any method */
    const fc_router_cond *conds;
    uint32_t conds_len;
    const uint32_t *guards; /* in ascending order */
    uint32_t guards_len;
    const uint32_t *access_guards; /* those of `guards` that can deny access, in ascending order */
    uint32_t access_guards_len;
    bool responds; /* its requests are not forwarded */
} fc_router_rule;

typedef struct fc_router_limits {
    uint32_t path_max;     /* bytes of a request's path; of a query value that a regex can match */
    uint32_t segments_max; /* of one rule; at most 255 */
    uint32_t visits_max;   /* nodes, entries and regexes one request may touch */
    size_t bytes_max;      /* of the table's memory */
    fc_hash_key key;       /* random */
} fc_router_limits;

/* 16 KB of path: above the parser's default for targets. 32 segments: twice the deepest public API. 4096 visits: 50 us.
 * 256 MB: some 400,000 routes. */
#define FC_ROUTER_LIMITS \
    ((fc_router_limits){.path_max = 16384, .segments_max = 32, .visits_max = 4096, .bytes_max = (size_t)256 << 20})

typedef struct fc_router_error {
    char text[240]; /* one sentence */
    bool pair;      /* two rules collide: first and second are their indexes */
    uint32_t first;
    uint32_t second;
} fc_router_error;

typedef struct fc_router_builder fc_router_builder;
typedef struct fc_router fc_router;

fc_router_builder *fc_router_builder_new(const fc_router_limits *limits);
/* Copies everything it needs. 0, or -1 with the reason in *error; the builder is then as before. */
int fc_router_builder_add(fc_router_builder *b, const fc_router_rule *rule, fc_router_error *error);
/* Freezes the rules; the builder is used up either way and must still be freed. NULL with the reason in *error. */
fc_router *fc_router_build(fc_router_builder *b, fc_router_error *error);
void fc_router_builder_free(fc_router_builder *b);

fc_router *fc_router_ref(fc_router *r);
void fc_router_unref(fc_router *r); /* frees at zero; NULL is fine */

typedef struct fc_router_stats {
    uint32_t rules, entries, hosts, nodes, literals;
    uint32_t visits_worst;
    size_t bytes;
} fc_router_stats;

fc_router_stats fc_router_get_stats(const fc_router *r);

/* --- matching --------------------------------------------------------------------------------------------------- */

/* The header names of the conditions that were evaluated for a request. Starts zeroed; the names belong to the router.
 */
typedef struct fc_router_tested {
    const fc_slice *names[6];
    uint8_t len;
    bool overflow; /* There were more. */
} fc_router_tested;

/* Return whether a header with this name, in any spelling, might have changed the request's route. */
bool fc_router_tested_has(const fc_router_tested *tested, fc_slice name);

typedef struct fc_router_request {
    fc_http_method method_id;
    fc_slice method; /* looked at only for FC_METHOD_OTHER */
    fc_slice host;   /* with or without port; empty when there is none */
    fc_slice path;   /* as sent */
    fc_slice query;  /* without '?'; empty when there is none */
    const fc_http1_field *fields;
    uint32_t fields_len;
    const char *buf; /* what the fields' spans count from */
    /* Optional. Returns whether the upstream will not see a header, which makes a condition on it ambiguous. */
    bool (*is_stripped)(const void *context, const fc_http1_field *field);
    const void *context;
    fc_router_tested *tested; /* Optional. Lookups add to it. */
} fc_router_request;

typedef struct fc_router_param {
    fc_slice name; /* empty for a regex group without one */
    fc_span value; /* in out->path; off is FC_ROUTER_UNSET for a regex group that took no part */
} fc_router_param;

#define FC_ROUTER_UNSET UINT32_MAX

typedef enum fc_router_answer {
    FC_ROUTER_FOUND = 0,
    FC_ROUTER_NONE,      /* 404 */
    FC_ROUTER_METHOD,    /* 405 with allowed and other_methods */
    FC_ROUTER_BAD_PATH,  /* 400, or 414 for FC_PATH_TOO_LONG: path_error and error_at */
    FC_ROUTER_AMBIGUOUS, /* 400 */
} fc_router_answer;

typedef struct fc_router_match {
    uint32_t index;
    uint32_t rank;
    fc_slice path; /* to forward; the request's own bytes unless it had dot segments */
    uint32_t params_len;
    fc_router_param params[FC_ROUTER_PARAMS_MAX];
    uint32_t allowed; /* 1u << fc_http_method for each */
    uint32_t other_methods_len;
    fc_slice other_methods[FC_ROUTER_METHODS_MAX]; /* further ones are left out */
    fc_path_result path_error;
    size_t error_at;
} fc_router_match;

typedef struct fc_router_scratch fc_router_scratch;

fc_router_scratch *fc_router_scratch_new(void);
/* Make room for matching against r: once for every table that is put to use. 0, or -1 without memory. */
int fc_router_scratch_fit(fc_router_scratch *s, const fc_router *r);
void fc_router_scratch_free(fc_router_scratch *s);

/* Members of *out that the answer has no use for are not set. The scratch must have been fitted to r. */
fc_router_answer fc_router_find(const fc_router *r, const fc_router_request *q, fc_router_match *out,
                                fc_router_scratch *s);

/* Return whether it is safe to forward a request that gave `match` with the rewritten path in q->path. It is not if any
 * variant of that path has a dot segment, or leads to a guard that neither the selected rule nor the rule for the path
 * as it is written has: "/users/{id}" with the id "1%2Fkeys" must not get past a rule for "/users/{id}/keys". `match`
 * stays valid. */
bool fc_router_allows_rewrite(const fc_router *r, const fc_router_request *q, const fc_router_match *match,
                              fc_router_scratch *s);

#endif

/* Route lookup and detection of ambiguous requests. */
#include <string.h>

#include "build.h"
#include "fc/proxy/header_name.h"
#include "fc/proxy/query.h"
#include "scratch.h"

/* Limits the work for one request when its path is looked up in every form to which an upstream might decode it. Each
 * lookup counts as the path's length plus LOOKUP_COST bytes. That allows 512 lookups of a short path, or 16 of an 8 KB
 * path. */
#define VARIANT_BYTES_MAX (256u * 1024u)
#define LOOKUP_COST 128u
#define OVERRIDE_BYTES_MAX 32u

/* --- conditions --------------------------------------------------------------------------------------------------- */

static bool value_holds(const cond *c, const char *p, size_t n)
{
    if (c->test == FC_COND_EQUALS)
        return fc_slice_equals(c->value, p, n);
    if (c->test == FC_COND_REGEX)
        return fc_regex_matches(c->regex, (fc_slice){p, n}, NULL);
    return true;
}

bool fc_router_tested_has(const fc_router_tested *tested, fc_slice name)
{
    for (uint32_t i = 0; i < tested->len && !tested->overflow; i++)
        if (fc_header_name_same(*tested->names[i], name))
            return true;
    return tested->overflow;
}

bool fc_router_tested_misspells(const fc_router_tested *tested, fc_slice name)
{
    if (!tested->misspelled)
        return false;
    for (uint32_t i = 0; i < tested->len; i++)
        if (fc_header_name_same(*tested->names[i], name))
            return !fc_slice_equal_nocase(*tested->names[i], name);
    return tested->overflow && !fc_header_name_is_plain(name);
}

static void add_tested(fc_router_tested *tested, const fc_slice *name)
{
    if (fc_router_tested_has(tested, *name))
        return;
    tested->overflow = tested->len == FC_ARRAY_LEN(tested->names);
    if (!tested->overflow)
        tested->names[tested->len++] = name;
}

/* Evaluate a header condition. Sets *ambiguous if the upstream could reach another result: it may use the first, the
 * last or the joined values of a repeated header, read another spelling as this name, or not receive the header. */
static bool header_holds(const cond *c, const fc_router_request *q, bool *ambiguous)
{
    bool found = false, repeated = false, tests_value = c->test == FC_COND_EQUALS || c->test == FC_COND_REGEX;
    if (q->tested != NULL)
        add_tested(q->tested, &c->name);
    for (uint32_t i = 0; i < q->fields_len; i++) {
        const fc_http1_field *f = &q->fields[i];
        fc_slice name = {q->buf + f->name.off, f->name.len};
        if (!fc_header_name_same(name, c->name))
            continue;
        bool exact = fc_slice_equal_nocase(c->name, name);
        if (!exact && q->tested != NULL)
            q->tested->misspelled = true;
        *ambiguous |= !exact || (repeated && tests_value) || (q->is_stripped && q->is_stripped(q->context, f));
        repeated = true;
        found = found || (exact && value_holds(c, q->buf + f->value.off, f->value.len));
    }
    return found != (c->test == FC_COND_ABSENT);
}

static bool query_value_holds(const cond *c, fc_slice value, fc_router_scratch *s, bool *ambiguous)
{
    if (c->test == FC_COND_EQUALS)
        return fc_query_equals(value, c->value);
    if (c->test != FC_COND_REGEX)
        return true;
    size_t n = fc_query_decode(value, s->query_value, s->path_max + 1);
    *ambiguous |= n > s->path_max;
    return n <= s->path_max && value_holds(c, s->query_value, n);
}

/* Evaluate a query condition. Sets *ambiguous if the result depends on which value of a repeated parameter is used. */
static bool query_holds(const cond *c, fc_slice query, fc_router_scratch *s, bool *ambiguous)
{
    bool passed = false, failed = false;
    fc_slice name, value;
    while (fc_query_next(&query, &name, &value)) {
        if (!fc_query_equals(name, c->name))
            continue;
        bool holds = query_value_holds(c, value, s, ambiguous);
        passed |= holds;
        failed |= !holds;
    }
    *ambiguous |= passed && failed;
    return passed != (c->test == FC_COND_ABSENT);
}

static bool condition_holds(const cond *c, const fc_router_request *q, fc_router_scratch *s, bool *ambiguous)
{
    if (c->source == FC_COND_HEADER)
        return header_holds(c, q, ambiguous);
    if (c->source == FC_COND_QUERY)
        return query_holds(c, q->query, s, ambiguous);
    fc_slice value = c->source == FC_COND_SCHEME ? q->scheme : q->listener;
    return value.n > 0 && value_holds(c, value.p, value.n);
}

/* Return whether the request meets all of the route's conditions. Sets *ambiguous if the upstream
 * could conclude otherwise, for example by using another value of a repeated header. */
static bool conditions_hold(const entry *e, const fc_router_request *q, fc_router_scratch *s, bool *ambiguous)
{
    bool all = true, any_ambiguous = false;
    for (uint32_t i = 0; i < e->conds_len; i++) {
        const cond *c = &e->conds[i];
        bool this_ambiguous = false;
        bool holds = condition_holds(c, q, s, &this_ambiguous);
        if (!holds && !this_ambiguous)
            return false;
        all &= holds;
        any_ambiguous |= this_ambiguous;
    }
    *ambiguous |= any_ambiguous;
    return all;
}

static bool method_fits(const entry *e, const fc_router_request *q)
{
    if (e->methods == 0 && e->other_methods_len == 0)
        return true;
    if (q->method_id != FC_METHOD_OTHER)
        return e->methods >> q->method_id & 1;
    for (uint32_t i = 0; i < e->other_methods_len; i++)
        if (fc_slice_equals(e->other_methods[i], q->method.p, q->method.n))
            return true;
    return false;
}

/* --- finding ------------------------------------------------------------------------------------------------------ */

typedef struct search {
    const fc_router *r;
    const fc_router_request *q;
    fc_router_match *out;
    fc_router_scratch *s;
    fc_slice path;
    /* Number of path segments in s->segments. Splitting stops one segment past the depth of the route trie. */
    uint32_t segments_len;
    uint32_t best; /* Index of the best matching route so far (a lower index takes precedence), or NONE. */
    bool method_failed;
    bool ambiguous; /* An upstream might evaluate one of the route conditions differently. */
    /* After a route is selected, further lookups check whether an upstream could read the request as belonging to
     * another route. The remaining fields are for those lookups. */
    const entry *selected; /* The route that was selected for the request. NULL during the first lookup. */
    /* When checking a rewritten path: the route that it matches if %2F is not decoded to a slash. Otherwise NULL. */
    const entry *intended;
    /* Index of a route that the request might match as the upstream reads it, and that has a protection (such as
     * authentication) which `selected` lacks. NONE if there is no such route. */
    uint32_t bypassed;
    uint32_t empty_params; /* Number of path parameters so far that matched an empty segment. */
    /* A lookup may be repeated ignoring letter case and trailing slashes. In the repeated lookup, this points to the
     * original one, and the fields below apply. Otherwise it is NULL. */
    const struct search *strict;
    bool has_upper_case; /* The path had an upper-case letter before it was lowercased. */
    bool ends_at_param;  /* The path ended where a route expects a parameter, as /a/ does for /a/{id}. */
    bool empty_last;     /* Treat the path's trailing slash as an empty last parameter, so that /a/ matches /a/{id}. */
} search;

static void allow(fc_router_match *out, const entry *e)
{
    out->allowed |= e->methods;
    for (uint32_t i = 0; i < e->other_methods_len; i++) {
        uint32_t known = 0;
        while (known < out->other_methods_len &&
               !fc_slice_equals(out->other_methods[known], e->other_methods[i].p, e->other_methods[i].n))
            known++;
        if (known == out->other_methods_len && known < FC_ROUTER_METHODS_MAX)
            out->other_methods[out->other_methods_len++] = e->other_methods[i];
    }
}

static bool has_guards_of(const entry *e, const entry *other)
{
    uint32_t found = 0;
    for (uint32_t i = 0; i < e->guards_len && found < other->guards_len; i++)
        found += e->guards[i] == other->guards[found];
    return found == other->guards_len;
}

static bool loses_guard(const search *f, const entry *e)
{
    return !has_guards_of(f->selected, e) && !(f->intended && has_guards_of(f->intended, e));
}

static bool request_has(const fc_router_request *q, const cond *c)
{
    fc_slice query = q->query, name, value;
    while (c->source == FC_COND_QUERY && fc_query_next(&query, &name, &value))
        if (fc_query_equals(name, c->name))
            return true;
    for (uint32_t i = 0; c->source == FC_COND_HEADER && i < q->fields_len; i++)
        if (fc_header_name_same((fc_slice){q->buf + q->fields[i].name.off, q->fields[i].name.len}, c->name))
            return true;
    return false;
}

static bool overwrites(const rule *u, const cond *c)
{
    for (uint32_t i = 0; i < u->overwritten_len; i++)
        if (u->overwritten[i].source == c->source && fc_slice_equals(u->overwritten[i].name, c->name.p, c->name.n))
            return true;
    return false;
}

/* Return whether forwarding the request by the selected route could avoid a protection of the route at `rank`. */
static bool escapes(const search *f, uint32_t rank)
{
    uint32_t own_rank = (uint32_t)(f->selected - f->r->entries);
    const rule *own = f->r->rules[own_rank], *other = f->r->rules[rank];
    /* A route of higher precedence counts even with another backend, which may run the same application. */
    if (own->responds ||
        (rank > own_rank && own->backend != 0 && other->backend != 0 && own->backend != other->backend))
        return false;
    for (uint32_t i = 0; i < other->overwritten_len; i++) {
        const cond *c = &other->overwritten[i];
        if (request_has(f->q, c) && !overwrites(own, c) &&
            !(f->intended && overwrites(f->r->rules[f->intended - f->r->entries], c)))
            return true;
    }
    return loses_guard(f, &f->r->entries[rank]);
}

/* Check whether the route at index `rank` could match the request as an upstream might read it, e.g. with %2F decoded.
 * If so, and the route has a protection (such as authentication) that the selected route lacks, record it in
 * f->bypassed. */
static void consider_alternative(search *f, uint32_t rank)
{
    const entry *e = &f->r->entries[rank];
    bool ambiguous = false;
    if (!method_fits(e, f->q) || (!conditions_hold(e, f->q, f->s, &ambiguous) && !ambiguous))
        return;
    if (e->regex != NULL && !fc_regex_matches(e->regex, f->path, NULL))
        return;
    if (rank < f->bypassed && escapes(f, rank))
        f->bypassed = rank;
    if (!ambiguous && f->empty_params == 0)
        f->best = rank;
}

static bool regex_matches(const rule *u, const char *p, size_t n)
{
    return fc_regex_matches(u->regex, (fc_slice){p, n}, NULL);
}

/* Return whether the rule's regex, which did not match the path exactly, matches when letter case or a trailing slash
 * is ignored. */
static bool regex_matches_leniently(const search *f, const rule *u)
{
    fc_slice path = f->strict->path;
    if ((f->has_upper_case || u->regex->has_upper_case) && regex_matches(u, path.p, path.n))
        return true;
    if (path.p[path.n - 1] == '/')
        return path.n > 1 && regex_matches(u, path.p, path.n - 1);
    if (!u->ends_with_slash)
        return false;
    char *text = memmove(f->s->variant, path.p, path.n);
    text[path.n] = text[path.n + 1] = '/';
    /* Test whether the path only lacks the regex's trailing slash, as /admin does for "/admin/". A catch-all such as
     * ".+/" would match every path that way. Exclude such regexes, which also match with two slashes appended. */
    return regex_matches(u, text, path.n + 1) && !regex_matches(u, text, path.n + 2);
}

/* Return whether the configuration deliberately routes this spelling of the path separately from the rule `lenient`,
 * which matches only if case or a trailing slash is ignored. For example, if both /Admin and /admin have routes, a
 * request for /Admin is not a bypass of the access checks on /admin. */
static bool is_deliberate(const search *f, const rule *lenient)
{
    const search *strict = f->strict;
    if (strict->best == NONE)
        return false;
    const rule *u = strict->r->rules[strict->best];
    return fc_router_literal_len(u) + f->empty_last >= strict->path.n || fc_router_spelled_alike(u, lenient);
}

/* Check whether the route at index `rank` matches, ignoring letter case and trailing slashes. If so, and it has an
 * access check that the request's own route (f->selected) lacks, store `rank` in f->best to report a possible
 * bypass. */
static void consider_lenient(search *f, uint32_t rank)
{
    const entry *e = &f->r->entries[rank];
    const rule *u = f->r->rules[rank];
    bool ambiguous = false;
    if (f->empty_last && (f->empty_params == 0 || u->ends_with_slash || u->below))
        /* This lookup reads /a/ as /a/{id} with an empty id, so skip routes that do not end with such a parameter. */
        return;
    if (!loses_guard(f, e) || !method_fits(e, f->q) || is_deliberate(f, u))
        return;
    if ((conditions_hold(e, f->q, f->s, &ambiguous) || ambiguous) &&
        (e->regex == NULL || regex_matches_leniently(f, u)))
        f->best = rank;
}

/* Check whether the route entry at index `rank` is the best match so far. The caller has already matched its host and,
 * unless the entry is a regex, its path. */
static void consider(search *f, uint32_t rank)
{
    if (FC_UNLIKELY(f->selected != NULL)) {
        (f->strict != NULL ? consider_lenient : consider_alternative)(f, rank);
        return;
    }
    const entry *e = &f->r->entries[rank];
    bool method_ok = method_fits(e, f->q);
    if (!method_ok && f->best != NONE)
        /* A route with the wrong method matters only for the Allow header of a 405 response. Another route already
         * matches, so there will be no 405. */
        return;
    if (e->conds_len > 0 && !conditions_hold(e, f->q, f->s, &f->ambiguous))
        return;
    bool captures = method_ok && e->regex != NULL && e->regex->groups > 0;
    if (e->regex != NULL && !fc_regex_matches(e->regex, f->path, captures ? f->s->captures : NULL))
        return;
    if (!method_ok) {
        f->method_failed = true;
        allow(f->out, e);
        return;
    }
    f->best = rank;
    if (captures)
        memcpy(f->s->best_captures, f->s->captures, e->regex->groups * sizeof f->s->captures[0]);
}

static void consider_list(search *f, uint32_t rank, bool more)
{
    for (; rank < f->best; rank = f->r->entries[rank].next)
        if (more || !f->r->entries[rank].below)
            consider(f, rank);
}

static void try_regexes(search *f, const node *n)
{
    const literal *all = f->r->literals;
    uint32_t low = n->literals, high = n->literals + n->literals_len;
    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        if (fc_slice_compare(all[middle].text, f->path) <= 0)
            low = middle + 1;
        else
            high = middle;
    }
    for (uint32_t i = low > n->literals ? low - 1 : NONE; i != NONE; i = all[i].parent)
        if (fc_slice_begins(f->path, all[i].text))
            consider_list(f, all[i].entries, true);
}

static uint32_t literal_child(search *f, uint32_t at, segment *seg)
{
    const fc_router *r = f->r;
    uint32_t only = r->nodes[at].only;
    if (only != NONE) {
        const node *child = &r->nodes[only];
        return only != 0 && fc_slice_equals(seg->text, child->text, child->text_len) ? only : 0;
    }
    if (!seg->hashed) {
        seg->hash = fc_hash(&r->key, seg->text.p, seg->text.n);
        seg->hashed = true;
    }
    uint32_t hash = fc_router_child_hash(seg->hash, at);
    return fc_router_child_slot(r->children, r->children_mask, hash, at, seg->text)->child;
}

static void walk(search *f, uint32_t at, uint32_t depth)
{
    const node *n = &f->r->nodes[at];
    if (n->best >= f->best)
        return;
    bool more = depth < f->segments_len;
    if (more) {
        segment *seg = &f->s->segments[depth];
        uint32_t child = literal_child(f, at, seg);
        if (child != 0)
            walk(f, child, depth + 1);
        if (n->param != 0 && seg->text.n > 0) {
            walk(f, n->param, depth + 1);
        } else if (n->param != 0 && f->selected != NULL && depth + 1 < f->segments_len) {
            /* Some frameworks, such as Falcon, accept an empty parameter: /a//b matches /a/{id}/b. */
            f->empty_params++;
            walk(f, n->param, depth + 1);
            f->empty_params--;
        } else {
            f->ends_at_param |= n->param != 0;
        }
    } else {
        consider_list(f, n->ends, true);
    }
    if (n->literals_len > 0)
        try_regexes(f, n);
    consider_list(f, n->opens, more);
}

static void try_hosts(search *f)
{
    const fc_router *r = f->r;
    char name[HOST_MAX];
    size_t n = r->stats.hosts > 0 ? fc_router_host_normalise(f->q->host, name) : 0;
    if (n > 0) {
        const host_slot *slot = fc_router_host_slot(r->hosts, r->hosts_mask, &r->key, (fc_slice){name, n}, false);
        if (slot->name.p != NULL)
            walk(f, slot->root, 0);
    }
    for (size_t i = 1; r->wildcards && i + 1 < n; i++) {
        if (name[i] != '.')
            continue;
        fc_slice suffix = {name + i + 1, n - i - 1};
        const host_slot *slot = fc_router_host_slot(r->hosts, r->hosts_mask, &r->key, suffix, true);
        if (slot->name.p != NULL)
            walk(f, slot->root, 0);
    }
    if (r->any_root != 0)
        walk(f, r->any_root, 0);
}

static void split(search *f)
{
    const char *p = f->path.p + 1, *end = f->path.p + f->path.n;
    uint32_t n = 0;
    while (n <= f->r->depth) {
        const char *stop = memchr(p, '/', (size_t)(end - p));
        f->s->segments[n++] = (segment){.text = {p, (size_t)((stop != NULL ? stop : end) - p)}};
        if (stop == NULL)
            break;
        p = stop + 1;
    }
    f->segments_len = n;
}

static void fill(search *f)
{
    const entry *e = &f->r->entries[f->best];
    fc_router_match *out = f->out;
    out->rank = f->best;
    out->index = e->index;
    out->params_len = 0;
    for (uint32_t i = 0; e->regex != NULL && i < e->regex->groups; i++) {
        fc_slice text = f->s->best_captures[i];
        uint32_t at = text.p != NULL ? (uint32_t)(text.p - f->path.p) : FC_ROUTER_UNSET;
        out->params[out->params_len++] = (fc_router_param){e->regex->names[i], {at, (uint32_t)text.n}};
    }
    for (uint32_t i = 0; i < e->params_len; i++) {
        fc_slice text = f->s->segments[e->params[i].segment].text;
        uint32_t off = (uint32_t)(text.p - f->path.p);
        bool rest = e->below && i + 1 == e->params_len;
        uint32_t len = rest ? (uint32_t)f->path.n - off : (uint32_t)text.n;
        out->params[out->params_len++] = (fc_router_param){e->params[i].name, {off, len}};
    }
}

/* Find the best route entry for f->path among those with a rank below `limit`; a lower rank means higher precedence. If
 * there is none, sets f->best to NONE and returns false. */
static bool look_up(search *f, uint32_t limit)
{
    f->best = limit;
    split(f);
    try_hosts(f);
    if (f->best == limit)
        f->best = NONE;
    return f->best != NONE;
}

static void use_variant(search *f, uint32_t variant)
{
    f->path = (fc_slice){f->s->variant, fc_path_variant(f->out->path, variant, f->s->variant)};
}

/* Decode the path according to the FC_VARIANT_* flags in `variant`, and look up its route. `rank` identifies the best
 * route so far, or is NONE. If the route found has equal or higher precedence, store it in f->out and return its rank.
 * Otherwise return `rank`. */
static uint32_t select_variant(search *f, uint32_t variant, uint32_t rank)
{
    fc_router_match *out = f->out;
    use_variant(f, variant);
    if (!look_up(f, rank == NONE ? NONE : rank + 1))
        return rank;
    fill(f);
    for (uint32_t i = 0; i < out->params_len; i++)
        if (out->params[i].value.off != FC_ROUTER_UNSET)
            out->params[i].value = fc_path_variant_source(out->path, variant, out->params[i].value);
    return f->best;
}

/* Return whether the request could bypass an access check on an upstream that ignores letter case or trailing slashes.
 * For example, /ADMIN may match a public catch-all route (`selected`), while the upstream serves the protected
 * /admin. */
static bool bypasses_leniently(const search *strict, const entry *selected)
{
    const fc_router *r = strict->r;
    if (r->lenient == NULL || r->rules[selected - r->entries]->responds)
        return false;
    char *lower = strict->s->lower;
    size_t n = strict->path.n;
    for (size_t i = 0; i < n; i++)
        lower[i] = fc_ascii_lower(strict->path.p[i]);
    lower[n] = '/';
    bool has_slash = lower[n - 1] == '/';
    search f = {.r = r->lenient,
                .q = strict->q,
                .s = strict->s,
                .path = {lower, n + !has_slash},
                .selected = selected,
                .intended = strict->intended,
                .strict = strict,
                .has_upper_case = memcmp(lower, strict->path.p, n) != 0};
    if (look_up(&f, strict->best))
        return true;
    f.path.n++;
    /* Some frameworks, such as Falcon, read a trailing slash as an empty parameter: /a/ matches /a/{id}. */
    f.empty_last = true;
    return has_slash && f.ends_at_param && look_up(&f, strict->best);
}

/* Look up the path in every form to which an upstream might decode it: one per combination of the FC_VARIANT_* `flags`.
 * Sets *routed if any form matches a route.
 *
 * Returns true if the request must be rejected, for one of three reasons. A form matches a route with a protection that
 * f->selected lacks. Or decoding can produce a "." or ".." segment, and not all forms match f->selected. Or there are
 * too many forms to check. */
static bool any_variant_bypasses(search *f, uint32_t flags, bool *routed)
{
    if ((f->out->path.n + LOOKUP_COST) << __builtin_popcount(flags) > VARIANT_BYTES_MAX)
        return true;
    for (uint32_t variant = flags;; variant = (variant - 1) & flags) {
        use_variant(f, variant);
        f->bypassed = NONE;
        bool found = look_up(f, NONE);
        *routed |= found && !f->r->rules[f->best]->only_checks;
        if ((f->bypassed != NONE && f->bypassed <= f->best) || bypasses_leniently(f, f->selected))
            return true;
        if ((flags & FC_VARIANT_RESOLVE_DOTS) && (!found || f->r->entries[f->best].index != f->selected->index))
            return true;
        if (variant == 0)
            return false;
    }
}

/* Copy the method from X-HTTP-Method-Override and similar headers to `method`, in upper case. Returns its length, 0 if
 * there is no override, or -1 if the values are invalid or conflict. */
static int find_method_override(const fc_router_request *q, char method[OVERRIDE_BYTES_MAX])
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < q->fields_len; i++) {
        const fc_http1_field *f = &q->fields[i];
        if (f->value.len == 0 || !fc_header_name_overrides_method((fc_slice){q->buf + f->name.off, f->name.len}))
            continue;
        if (f->value.len > OVERRIDE_BYTES_MAX || (n > 0 && f->value.len != n))
            return -1;
        for (uint32_t k = 0; k < f->value.len; k++) {
            char c = q->buf[f->value.off + k];
            c = c >= 'a' && c <= 'z' ? (char)(c & ~0x20) : c;
            if (((c < 'A' || c > 'Z') && c != '-') || (n > 0 && method[k] != c))
                return -1;
            method[k] = c;
        }
        n = f->value.len;
    }
    return (int)n;
}

/* Return whether the request that matched the route at index `rank` must be rejected because an upstream may read its
 * path, method or headers differently. For example, the upstream might decode the path to one that requires
 * authentication. `flags` are the FC_VARIANT_* decoding options that would change this path. */
static bool is_ambiguous(const search *primary, uint32_t rank, uint32_t flags)
{
    const fc_router *r = primary->r;
    char method[OVERRIDE_BYTES_MAX];
    int override = r->has_methods ? find_method_override(primary->q, method) : 0;
    bool check_path = (flags & FC_VARIANT_RESOLVE_DOTS) || (r->has_guards && (flags != 0 || primary->ambiguous));
    if (!check_path && bypasses_leniently(primary, &r->entries[rank]))
        return true;
    if (FC_LIKELY(!check_path && override == 0))
        return false;
    search f = *primary;
    f.selected = &r->entries[rank];
    bool routed = false;
    if (override < 0 || (check_path && any_variant_bypasses(&f, flags, &routed)))
        return true;
    if (override == 0)
        return false;
    fc_router_request overridden = *f.q;
    overridden.method = (fc_slice){method, (size_t) override};
    overridden.method_id = fc_http_method_id(method, (size_t) override);
    f.q = &overridden;
    routed = false;
    return any_variant_bypasses(&f, flags, &routed) || (!routed && !r->rules[rank]->only_checks);
}

fc_router_result fc_router_find(const fc_router *r, const fc_router_request *q, fc_router_match *out,
                                fc_router_scratch *s)
{
    search f = {.r = r, .q = q, .out = out, .s = s, .path = q->path};
    uint32_t rank, flags = 0;
    out->path = q->path;
    out->allowed = 0;
    out->other_methods_len = 0;
    if (FC_LIKELY(q->path.n <= r->path_max && fc_path_is_plain(q->path.p, q->path.n))) {
        if (look_up(&f, NONE))
            fill(&f);
        rank = f.best;
    } else {
        size_t at = r->path_max;
        fc_path_result result = FC_PATH_TOO_LONG;
        if (q->path.n <= r->path_max)
            result = fc_path_normalise(q->path.p, q->path.n, FC_PATH_KEEP_ESCAPES, s->path, r->path_max, &at);
        if (result < 0) {
            out->path_error = result;
            out->error_at = at;
            return FC_ROUTER_BAD_PATH;
        }
        if (result == FC_PATH_CHANGED)
            out->path = (fc_slice){s->path, at};
        flags = fc_path_variant_flags(out->path);
        rank = select_variant(&f, 0, NONE);
        if (flags & FC_VARIANT_KEEP_SLASH)
            rank = select_variant(&f, FC_VARIANT_KEEP_SLASH, rank);
    }
    if (rank == NONE)
        return f.method_failed ? FC_ROUTER_METHOD : FC_ROUTER_NONE;
    fc_slice path = out->path;
    if (flags != 0 && r->rules[rank]->strips_prefix) {
        while (out->path.n > 1 && out->path.p[1] == '/')
            out->path = (fc_slice){out->path.p + 1, out->path.n - 1};
        flags = fc_path_variant_flags(out->path);
    }
    bool ambiguous = is_ambiguous(&f, rank, flags);
    out->path = path;
    return ambiguous ? FC_ROUTER_AMBIGUOUS : FC_ROUTER_FOUND;
}

bool fc_router_grants_access(const fc_router *r, const fc_router_request *q, uint32_t rank, fc_router_scratch *s)
{
    fc_router_match match;
    fc_router_result result = r->has_guards ? fc_router_find(r, q, &match, s) : FC_ROUTER_NONE;
    if (result != FC_ROUTER_FOUND)
        return result == FC_ROUTER_NONE || result == FC_ROUTER_METHOD;
    const rule *other = r->rules[match.rank];
    return rank < match.rank || has_guards_of(&r->entries[rank], &(entry){.guards = other->access_guards,
                                                                          .guards_len = other->access_guards_len});
}

bool fc_router_allows_rewrite(const fc_router *r, const fc_router_request *q, const fc_router_match *match,
                              fc_router_scratch *s)
{
    uint32_t flags = fc_path_is_plain(q->path.p, q->path.n) ? 0 : fc_path_variant_flags(q->path);
    if (flags == 0 || !r->has_guards || (flags & FC_VARIANT_RESOLVE_DOTS))
        return !(flags & FC_VARIANT_RESOLVE_DOTS);
    if (q->path.n > r->path_max)
        return false;
    fc_router_match rewritten = {.path = q->path};
    search f = {.r = r, .q = q, .out = &rewritten, .s = s};
    use_variant(&f, FC_VARIANT_KEEP_SLASH);
    f.intended = look_up(&f, NONE) ? &r->entries[f.best] : NULL;
    f.selected = &r->entries[match->rank];
    bool routed = false;
    return !any_variant_bypasses(&f, flags, &routed);
}

/* --- lookups shared with building --------------------------------------------------------------------------------- */

size_t fc_router_host_normalise(fc_slice host, char *out)
{
    if (host.n == 0)
        return 0;
    const char *end = memchr(host.p, host.p[0] == '[' ? ']' : ':', host.n);
    size_t n = host.n;
    if (end != NULL)
        n = (size_t)(end - host.p) + (host.p[0] == '[');
    if (n > 0 && host.p[n - 1] == '.')
        n--;
    if (n > HOST_MAX)
        return 0;
    for (size_t i = 0; i < n; i++)
        out[i] = fc_ascii_lower(host.p[i]);
    return n;
}

host_slot *fc_router_host_slot(host_slot *slots, uint32_t mask, const fc_hash_key *key, fc_slice name, bool wildcard)
{
    for (uint32_t i = (uint32_t)fc_hash(key, name.p, name.n) & mask;; i = (i + 1) & mask) {
        host_slot *slot = &slots[i];
        if (slot->name.p == NULL || (slot->wildcard == wildcard && fc_slice_equals(slot->name, name.p, name.n)))
            return slot;
    }
}

static bool is_child(const child_slot *slot, uint32_t hash, uint32_t parent, fc_slice text)
{
    if (slot->hash != hash || slot->parent != parent || slot->len != text.n)
        return false;
    return memcmp(text.n <= CHILD_INLINE ? slot->text.inside : slot->text.outside, text.p, text.n) == 0;
}

child_slot *fc_router_child_slot(child_slot *slots, uint32_t mask, uint32_t hash, uint32_t parent, fc_slice text)
{
    for (uint32_t i = hash & mask;; i = (i + 1) & mask)
        if (slots[i].child == 0 || is_child(&slots[i], hash, parent, text))
            return &slots[i];
}

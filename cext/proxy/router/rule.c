/* Validates, normalizes and copies rules as they are added, so that table construction sees only valid ones. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "build.h"
#include "fc/base/array.h"

static int fail(fc_router_error *error, const char *format, ...)
{
    va_list args;
    *error = (fc_router_error){.pair = false};
    va_start(args, format);
    vsnprintf(error->text, sizeof error->text, format, args);
    va_end(args);
    return -1;
}

static int no_memory(const fc_router_builder *b, fc_router_error *error)
{
    return fail(error, "the routes need more than %zu bytes of memory.", b->limits.bytes_max);
}

/* Arguments for "%.*s" that truncate a value in an error message to 80 bytes. */
#define QUOTED(slice) ((slice).n < 80 ? (int)(slice).n : 80), (slice).p

static int copy_slice(fc_router_builder *b, fc_slice *out, fc_slice in, fc_router_error *error)
{
    char *copy = fc_arena_copy(&b->arena, in.p, in.n);
    if (copy == NULL)
        return no_memory(b, error);
    *out = (fc_slice){copy, in.n};
    return 0;
}

static int compare_slice_items(const void *a, const void *b)
{
    return fc_slice_compare(*(const fc_slice *)a, *(const fc_slice *)b);
}

int fc_router_compare_conds(const void *a, const void *b)
{
    const cond *x = a, *y = b;
    if (x->source != y->source)
        return x->source < y->source ? -1 : 1;
    if (x->test != y->test)
        return x->test < y->test ? -1 : 1;
    int order = fc_slice_compare(x->name, y->name);
    if (order == 0)
        order = fc_slice_compare(x->value, y->value);
    return order != 0 || x->regex == NULL ? order : fc_slice_compare(x->regex->pattern, y->regex->pattern);
}

/* --- hosts -------------------------------------------------------------------------------------------------------- */

static bool is_host_char(char c) { return (c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') || c == '-' || c == '_'; }

static bool is_host_name(fc_slice host)
{
    if (host.n == 0)
        return false;
    if (host.p[0] == '[') {
        for (size_t i = 1; i + 1 < host.n; i++)
            if (!is_host_char(host.p[i]) && host.p[i] != ':' && host.p[i] != '.')
                return false;
        return host.n > 2 && host.p[host.n - 1] == ']';
    }
    char before = '.';
    for (size_t i = 0; i < host.n; before = host.p[i++])
        if (!is_host_char(host.p[i]) && (host.p[i] != '.' || before == '.'))
            return false;
    return before != '.';
}

static int add_hosts(fc_router_builder *b, rule *u, const fc_router_rule *in, fc_router_error *error)
{
    u->hosts = fc_arena_array(&b->arena, in->hosts_len, sizeof *u->hosts);
    if (u->hosts == NULL)
        return no_memory(b, error);
    for (uint32_t i = 0; i < in->hosts_len; i++) {
        char name[HOST_MAX];
        fc_slice given = in->hosts[i], host = {name, 0};
        bool wildcard = given.n > 2 && memcmp(given.p, "*.", 2) == 0;
        fc_slice bare = wildcard ? (fc_slice){given.p + 2, given.n - 2} : given;
        host.n = fc_router_host_normalise(bare, name);
        /* Reject a host with a port. fc_router_host_normalise strips only a port and a trailing dot, so any difference
         * in length beyond that dot means that there was a port. */
        if (!is_host_name(host) || bare.n > host.n + 1 || (bare.n == host.n + 1 && bare.p[host.n] != '.'))
            return fail(error,
                        "the host '%.*s' must be a name without a port, such as api.example.com or *.example.com.",
                        QUOTED(given));
        char *copy = fc_arena_alloc(&b->arena, host.n + 2);
        if (copy == NULL)
            return no_memory(b, error);
        memcpy(copy, "*.", 2);
        memcpy(copy + 2 * wildcard, host.p, host.n);
        host = (fc_slice){copy, host.n + 2 * wildcard};
        bool known = false;
        for (uint32_t j = 0; j < u->hosts_len; j++)
            known = known || fc_slice_compare(u->hosts[j], host) == 0;
        if (!known)
            u->hosts[u->hosts_len++] = host;
    }
    return 0;
}

/* --- paths -------------------------------------------------------------------------------------------------------- */

static size_t count_braces(fc_slice path) { return count_char(path, '{') + count_char(path, '}'); }

/* Convert a rule's path to the form that requests are matched in. */
static int normalise_path(fc_router_builder *b, fc_slice in, fc_slice *out, fc_router_error *error)
{
    size_t at;
    char *copy = fc_arena_alloc(&b->arena, in.n + 1);
    if (copy == NULL)
        return no_memory(b, error);
    fc_path_result result = fc_path_normalise(in.p, in.n, FC_PATH_KEEP_ESCAPES, copy, in.n, &at);
    if (result < 0)
        return fail(error, "the path '%.*s' is invalid: %s, at offset %zu.", QUOTED(in), fc_path_error_text(result),
                    at);
    if (memchr(in.p, '?', in.n) != NULL || memchr(in.p, '#', in.n) != NULL)
        return fail(error, "the path '%.*s' must not contain '?' or '#'; use query conditions instead.", QUOTED(in));
    fc_slice resolved = {result == FC_PATH_SAME ? in.p : copy, at};
    *out = (fc_slice){copy, fc_path_variant(resolved, FC_VARIANT_KEEP_SLASH, copy)};
    return 0;
}

static bool is_param_name(fc_slice name)
{
    for (size_t i = 0; i < name.n; i++) {
        char c = fc_ascii_lower(name.p[i]);
        if (!((c >= 'a' && c <= 'z') || c == '_' || (i > 0 && c >= '0' && c <= '9')))
            return false;
    }
    return name.n > 0;
}

static int add_param(rule *u, fc_slice name, uint8_t segment, fc_slice path, fc_router_error *error)
{
    if (!is_param_name(name))
        return fail(error, "parameter names in the template '%.*s' must be identifiers, such as {id}.", QUOTED(path));
    if (u->params_len == FC_ROUTER_PARAMS_MAX)
        return fail(error, "the template '%.*s' has more than %u parameters.", QUOTED(path), FC_ROUTER_PARAMS_MAX);
    for (uint32_t i = 0; i < u->params_len; i++)
        if (fc_slice_compare(u->params[i].name, name) == 0)
            return fail(error, "the template '%.*s' has two parameters named '%.*s'.", QUOTED(path), QUOTED(name));
    u->params[u->params_len++] = (param){name, segment};
    return 0;
}

/* Parse a template. Collects its parameter names and replaces them with {} and {*}, so that equivalent templates
 * compare equal. */
static int read_template(fc_router_builder *b, rule *u, fc_slice path, fc_router_error *error)
{
    size_t params = count_char(path, '{');
    u->params =
        fc_arena_array(&b->arena, params < FC_ROUTER_PARAMS_MAX ? params : FC_ROUTER_PARAMS_MAX, sizeof *u->params);
    char *shape = fc_arena_alloc(&b->arena, u->depth);
    char *text = fc_arena_alloc(&b->arena, path.n);
    if (u->params == NULL || shape == NULL || text == NULL)
        return no_memory(b, error);
    u->shape = (fc_slice){shape, u->depth};
    size_t len = 0;
    const char *p = path.p, *end = path.p + path.n;
    for (uint8_t i = 0; i < u->depth; i++) {
        const char *stop = memchr(p + 1, '/', (size_t)(end - p - 1));
        fc_slice seg = {p + 1, (size_t)((stop != NULL ? stop : end) - p - 1)};
        p += 1 + seg.n;
        text[len++] = '/';
        if (count_braces(seg) == 0) {
            memcpy(text + len, seg.p, seg.n);
            len += seg.n;
            continue;
        }
        if (seg.n < 3 || seg.p[0] != '{' || seg.p[seg.n - 1] != '}')
            return fail(error,
                        "in the template '%.*s', the segment '%.*s' must be exactly one parameter, such as {id}.",
                        QUOTED(path), QUOTED(seg));
        bool rest = seg.p[seg.n - 2] == '*';
        if (rest && stop != NULL)
            return fail(error, "in the template '%.*s', the catch-all '%.*s' must be the last segment.", QUOTED(path),
                        QUOTED(seg));
        if (add_param(u, (fc_slice){seg.p + 1, seg.n - 2 - rest}, i, path, error) != 0)
            return -1;
        shape[i] = rest ? 2 : 1;
        u->below = rest;
        memcpy(text + len, rest ? "{*}" : "{}", 2 + rest);
        len += 2 + rest;
    }
    u->path = (fc_slice){text, len};
    return 0;
}

static int add_path(fc_router_builder *b, rule *u, const fc_router_rule *in, fc_router_error *error)
{
    fc_slice path;
    if (normalise_path(b, in->path, &path, error) != 0)
        return -1;
    if (u->kind != FC_ROUTER_TEMPLATE && count_braces(in->path) > 0)
        return fail(error, "the path '%.*s' must not contain braces; use a template for parameters.", QUOTED(in->path));
    if (u->kind == FC_ROUTER_TEMPLATE && count_braces(path) > count_braces(in->path))
        return fail(error, "the template '%.*s' must not contain percent-encoded braces.", QUOTED(in->path));
    u->path = path;
    if (u->kind == FC_ROUTER_PREFIX && path.p[path.n - 1] == '/') {
        u->below = true;
        u->path.n--;
    }
    size_t depth = count_char(u->path, '/');
    if (depth > b->limits.segments_max)
        return fail(error, "the path '%.*s' has more than %u segments.", QUOTED(path), b->limits.segments_max);
    u->depth = (uint8_t)depth;
    return u->kind == FC_ROUTER_TEMPLATE ? read_template(b, u, path, error) : 0;
}

/* --- regexes, methods, conditions --------------------------------------------------------------------------------- */

/* Make the builder the owner of `regex`, and store it in *out. If it is NULL, report `reason` instead. */
static int own_regex(fc_router_builder *b, fc_regex *regex, const char *reason, const fc_regex **out,
                     fc_router_error *error)
{
    if (regex == NULL)
        return fail(error, "the regular expression is invalid: %s.", reason);
    owned_regex *owned = fc_arena_alloc(&b->arena, sizeof *owned);
    if (owned == NULL) {
        fc_regex_free(regex);
        return no_memory(b, error);
    }
    *owned = (owned_regex){regex, b->regexes};
    b->regexes = owned;
    *out = regex;
    return 0;
}

static int add_path_regex(fc_router_builder *b, rule *u, const fc_router_rule *in, fc_router_error *error)
{
    char reason[FC_REGEX_ERROR_MAX];
    /* If "." did not match a newline, "/admin/%0A" would bypass the access checks of "/admin/.*". */
    if (own_regex(b, fc_regex_new(in->path, true, reason), reason, &u->regex, error) != 0)
        return -1;
    if (in->access_guards_len == 0)
        return 0;
    return own_regex(b, fc_regex_ignoring_literal_case(u->regex, reason), reason, &u->lenient_regex, error);
}

static int add_methods(fc_router_builder *b, rule *u, const fc_router_rule *in, fc_router_error *error)
{
    u->methods = in->methods | (in->methods >> FC_METHOD_GET & 1) << FC_METHOD_HEAD;
    u->other_methods_len = in->other_methods_len;
    if (in->other_methods_len > FC_ROUTER_METHODS_MAX)
        return fail(error, "a route must not have more than %u non-standard methods.", FC_ROUTER_METHODS_MAX);
    u->other_methods = fc_arena_array(&b->arena, in->other_methods_len, sizeof *u->other_methods);
    if (u->other_methods == NULL)
        return no_memory(b, error);
    for (uint32_t i = 0; i < in->other_methods_len; i++)
        if (copy_slice(b, &u->other_methods[i], in->other_methods[i], error) != 0)
            return -1;
    qsort(u->other_methods, u->other_methods_len, sizeof *u->other_methods, compare_slice_items);
    return 0;
}

static int add_conds(fc_router_builder *b, rule *u, const fc_router_rule *in, fc_router_error *error)
{
    u->conds_len = in->conds_len;
    u->conds = fc_arena_array(&b->arena, in->conds_len, sizeof *u->conds);
    if (u->conds == NULL)
        return no_memory(b, error);
    for (uint32_t i = 0; i < in->conds_len; i++) {
        const fc_router_cond *from = &in->conds[i];
        cond *c = &u->conds[i];
        c->source = from->source;
        c->test = from->test;
        char *name = fc_arena_copy(&b->arena, from->name.p, from->name.n);
        if (name == NULL)
            return no_memory(b, error);
        for (size_t j = 0; c->source == FC_COND_HEADER && j < from->name.n; j++)
            name[j] = fc_ascii_lower(name[j]);
        c->name = (fc_slice){name, from->name.n};
        if (c->name.n == 0)
            return fail(error, "a header or query condition must have a name.");
        if (c->test == FC_COND_EQUALS && copy_slice(b, &c->value, from->value, error) != 0)
            return -1;
        char reason[FC_REGEX_ERROR_MAX];
        if (c->test == FC_COND_REGEX &&
            own_regex(b, fc_regex_new(from->value, false, reason), reason, &c->regex, error) != 0)
            return -1;
    }
    qsort(u->conds, u->conds_len, sizeof *u->conds, fc_router_compare_conds);
    uint32_t count = u->conds_len + (u->methods != 0 || u->other_methods_len > 0);
    u->conditions = count < UINT8_MAX ? (uint8_t)count : UINT8_MAX;
    return 0;
}

static int add_guards(fc_router_builder *b, rule *u, const fc_router_rule *in, fc_router_error *error)
{
    uint32_t *guards = fc_arena_array(&b->arena, in->guards_len + in->access_guards_len, sizeof *guards);
    if (guards == NULL)
        return no_memory(b, error);
    for (uint32_t i = 0; i < in->guards_len; i++)
        guards[i] = in->guards[i];
    for (uint32_t i = 0; i < in->access_guards_len; i++)
        guards[in->guards_len + i] = in->access_guards[i];
    u->guards = guards;
    u->guards_len = in->guards_len;
    u->access_guards = guards + in->guards_len;
    u->access_guards_len = in->access_guards_len;
    u->overwritten_len = in->overwritten_len;
    if ((u->overwritten = fc_arena_array(&b->arena, in->overwritten_len, sizeof *u->overwritten)) == NULL)
        return no_memory(b, error);
    for (uint32_t i = 0; i < in->overwritten_len; i++) {
        u->overwritten[i].source = in->overwritten[i].source;
        if (copy_slice(b, &u->overwritten[i].name, in->overwritten[i].name, error) != 0)
            return -1;
    }
    return 0;
}

/* --- the builder -------------------------------------------------------------------------------------------------- */

fc_router_builder *fc_router_builder_new(const fc_router_limits *limits)
{
    fc_router_builder *b = calloc(1, sizeof *b);
    if (b == NULL)
        return NULL;
    b->limits = *limits;
    if (b->limits.segments_max > UINT8_MAX)
        b->limits.segments_max = UINT8_MAX;
    fc_arena_init(&b->arena, limits->bytes_max);
    return b;
}

void fc_router_builder_free(fc_router_builder *b)
{
    if (b == NULL)
        return;
    free(b->rules);
    free_regexes(b->regexes);
    fc_arena_free(&b->arena);
    free(b);
}

int fc_router_builder_add(fc_router_builder *b, const fc_router_rule *in, fc_router_error *error)
{
    if (b->rules_len == b->rules_capacity && !FC_ARRAY_GROW(b->rules, b->rules_capacity, 64))
        return no_memory(b, error);
    rule *u = fc_arena_alloc(&b->arena, sizeof *u);
    if (u == NULL)
        return no_memory(b, error);
    u->index = in->index;
    u->priority = in->priority;
    u->kind = in->kind;
    u->responds = in->responds;
    u->only_checks = in->only_checks;
    u->strips_prefix = in->strips_prefix;
    u->backend = in->backend;
    int bad = u->kind == FC_ROUTER_REGEX ? add_path_regex(b, u, in, error) : add_path(b, u, in, error);
    if (bad != 0 || add_hosts(b, u, in, error) != 0 || add_methods(b, u, in, error) != 0 ||
        add_conds(b, u, in, error) != 0 || add_guards(b, u, in, error) != 0)
        return -1;
    b->rules[b->rules_len++] = u;
    b->hosts_len += u->hosts_len;
    b->entries_len += u->hosts_len > 0 ? u->hosts_len : 1;
    return 0;
}

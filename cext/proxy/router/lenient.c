/* Builds copies of routing rules that ignore ASCII letter case and a trailing slash. Some upstreams treat /Admin/ as
 * /admin, so the router uses these copies to detect requests that would bypass the access checks on /admin. */
#include "build.h"

static fc_slice without_trailing_slash(fc_slice path)
{
    path.n -= path.n > 0 && path.p[path.n - 1] == '/';
    return path;
}

/* Return a lowercase copy of `text`, with '/' appended if `slash` is true. The result's pointer is NULL if out of
 * memory. */
static fc_slice lower_case_copy(fc_arena *arena, fc_slice text, bool slash)
{
    char *copy = fc_arena_alloc(arena, text.n + 1);
    for (size_t i = 0; copy != NULL && i <= text.n; i++)
        copy[i] = i < text.n ? fc_ascii_lower(text.p[i]) : '/';
    return (fc_slice){copy, text.n + slash};
}

const rule *fc_router_lenient_rule(fc_arena *arena, const rule *original)
{
    rule *u = fc_arena_alloc(arena, sizeof *u);
    if (u == NULL)
        return NULL;
    *u = *original;
    u->guards = u->access_guards;
    u->guards_len = u->access_guards_len;
    if (u->kind == FC_ROUTER_REGEX) {
        u->regex = u->lenient_regex;
        u->ends_with_slash = u->regex->ends_with_slash;
        return u;
    }
    fc_slice path = without_trailing_slash(u->path);
    u->ends_with_slash = path.n < u->path.n;
    u->path = lower_case_copy(arena, path, u->kind != FC_ROUTER_PREFIX && !u->below);
    return u->path.p != NULL ? u : NULL;
}

bool fc_router_spelled_alike(const rule *a, const rule *b)
{
    fc_slice x = without_trailing_slash(a->path), y = without_trailing_slash(b->path);
    if (a->kind != b->kind || a->kind == FC_ROUTER_REGEX || x.n != y.n)
        return false;
    for (size_t i = 0; i < x.n; i++)
        if (fc_ascii_lower(x.p[i]) != fc_ascii_lower(y.p[i]))
            return false;
    return true;
}

size_t fc_router_literal_len(const rule *u)
{
    return u->kind == FC_ROUTER_REGEX ? u->regex->literal.n : u->params_len > 0 ? 0 : u->path.n + u->below;
}

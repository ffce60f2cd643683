/* The target of the upstream request: rewrites its path and edits its query. */
#include "proxy/exchange/credentials.h"
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "proxy/exchange/route.h"
#include "proxy/exchange/url.h"
#include "transform.h"

static const fc_router_param *find_param(const fc_router_match *match, const fc_path_part *part)
{
    if (!part->text.n)
        return part->number < match->params_len ? &match->params[part->number] : NULL;
    for (uint32_t i = 0; i < match->params_len; i++)
        if (fc_slice_equal(match->params[i].name, part->text))
            return &match->params[i];
    return NULL;
}

/* Append `piece`, which is fixed text or a path parameter's value, to the rewritten path that begins at `start`.
 * Ensures that the path starts with a slash, and that joining the two does not double a slash. */
static void put_piece(fc_text *out, const char *start, fc_slice piece)
{
    bool leading_slash = piece.n && *piece.p == '/';
    if (out->p == start && !leading_slash)
        FC_TEXT_LIT(out, "/");
    else if (out->p > start && out->p[-1] == '/' && leading_slash)
        piece.p++, piece.n--;
    fc_text_slice(out, piece);
}

static void put_param(fc_text *out, const char *start, fc_slice path, fc_span value)
{
    if (out->p == start)
        FC_TEXT_LIT(out, "/");
    /* The router merges repeated slashes, so /a//b matches /a/{id}. Write the extra slashes that preceded the
     * parameter, so that the upstream receives them as the client sent them. */
    for (uint32_t i = value.off; i >= 2 && path.p[i - 1] == '/' && path.p[i - 2] == '/' && out->p[-1] == '/'; i--)
        FC_TEXT_LIT(out, "/");
    put_piece(out, start, fc_slice_at(path.p, value));
}

static void put_rewritten_path(fc_text *out, const fc_route *route, const fc_router_match *match)
{
    char *start = out->p;
    for (uint32_t i = 0; i < route->parts_len; i++) {
        const fc_path_part *part = &route->parts[i];
        if (part->kind == FC_PART_LITERAL) {
            put_piece(out, start, part->text);
        } else if (part->kind == FC_PART_TAIL) {
            fc_slice rest = fc_path_after_prefix(match->path, part->text);
            if (rest.p)
                put_piece(out, start, (fc_slice){"/", 1});
            fc_text_slice(out, rest);
        } else {
            const fc_router_param *param = find_param(match, part);
            if (param && param->value.off != FC_ROUTER_UNSET)
                put_param(out, start, match->path, param->value);
        }
    }
    if (out->p == start)
        FC_TEXT_LIT(out, "/");
    exchange_merge_leading_slashes(out, start);
}

/* Write the path, applying the route's rewrite if it has one. Returns false if the upstream could decode the rewritten
 * path to one that has a dot segment or bypasses another route's protections. */
static bool put_path(fc_text *out, fc_exchange *ex)
{
    if (!ex->route->parts) {
        fc_text_slice(out, ex->match.path);
        return true;
    }
    const char *start = out->p;
    put_rewritten_path(out, ex->route, &ex->match);
    fc_router_request q = exchange_router_request(ex);
    q.path = (fc_slice){start, (size_t)(out->p - start)};
    /* A truncated path needs no check, because the request is refused for its size. */
    return out->overflow || fc_router_allows_rewrite(ex->table->router, &q, &ex->match, proxy_of(ex->req)->scratch);
}

static void put_parameter(fc_text *out, bool *first, fc_slice name, fc_slice rest)
{
    fc_text_put(out, *first ? "?" : "&", 1);
    *first = false;
    fc_text_slice(out, name);
    fc_text_slice(out, rest);
}

/* Write "?" and the query after applying edits and removing credentials. Writes nothing if no parameter remains. */
static void put_edited_query(fc_text *out, const fc_exchange *ex, const fc_edits *edits)
{
    fc_slice query = fc_http_slice(ex->req, ex->req->head.query);
    bool first = true, more = ex->req->head.has_query;
    uint64_t seen = 0;
    while (more) {
        fc_slice name, value, renamed = {NULL, 0};
        size_t n = fc_query_parameter(query, &name, &value);
        fc_slice rest = {name.p + name.n, n - name.n};
        bool withheld = exchange_withholds_parameter(ex, name);
        fc_edit_action action = route_edit(edits, name, &seen, &renamed);
        if (!withheld && action != FC_ACTION_DROP)
            put_parameter(out, &first, action == FC_ACTION_RENAME ? renamed : name, rest);
        more = n < query.n;
        query.p += n + more;
        query.n -= n + more;
    }
    for (uint32_t i = 0; i < edits->len; i++) {
        const fc_edit *e = &edits->edits[i];
        if (e->kind < FC_EDIT_SET || (e->kind == FC_EDIT_DEFAULT && seen >> i & 1))
            continue;
        put_parameter(out, &first, e->name, (fc_slice){"=", 1});
        exchange_put_value(out, ex, &e->value, true);
    }
}

bool transform_target(fc_exchange *ex, message *request)
{
    const fc_http_req *req = ex->req;
    fc_text *out = &request->text;
    const char *start = out->p;
    if (!put_path(out, ex))
        return exchange_send_error(ex, PROBLEM_BAD_REQUEST,
                                   "the rewritten path must not contain a dot segment or be ambiguous", NULL);
    if (ex->route->query_edits) {
        put_edited_query(out, ex, ex->route->query_edits);
    } else if (exchange_may_withhold(ex)) {
        exchange_put_query(out, ex);
    } else if (req->head.has_query) {
        FC_TEXT_LIT(out, "?");
        fc_text_slice(out, fc_http_slice(req, req->head.query));
    }
    request->head.target = message_span_from(request, start);
    return true;
}

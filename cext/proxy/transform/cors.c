/* CORS response headers and preflight requests. Handling CORS in the gateway also covers its own error responses: a
 * script cannot read a 401 without these headers. */
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "transform.h"

static const fc_slice ORIGIN = {"Origin", 6};
static const fc_slice REQUEST_METHOD = {"Access-Control-Request-Method", 29};
static const fc_slice REQUEST_HEADERS = {"Access-Control-Request-Headers", 30};

/* Return whether `s` is one or more DNS labels. This keeps a wildcard from matching across a scheme or port. */
static bool is_labels(fc_slice s)
{
    for (size_t i = 0; i < s.n; i++) {
        char c = s.p[i];
        if (!((c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') || c == '-' || c == '.'))
            return false;
    }
    return s.n > 0 && s.p[0] != '.' && s.p[s.n - 1] != '.';
}

bool fc_cors_allows(const fc_cors *cors, fc_slice origin)
{
    if (!origin.n)
        return false;
    for (uint32_t i = 0; i < cors->origins_len; i++) {
        const fc_origin *o = &cors->origins[i];
        if (!o->pattern) {
            if (fc_slice_equal(o->text, origin))
                return true;
            continue;
        }
        size_t fixed = o->text.n + o->after.n;
        if (origin.n > fixed && memcmp(origin.p, o->text.p, o->text.n) == 0 &&
            memcmp(origin.p + origin.n - o->after.n, o->after.p, o->after.n) == 0 &&
            is_labels((fc_slice){origin.p + o->text.n, origin.n - fixed}))
            return true;
    }
    return cors->any;
}

static fc_slice origin_of(const fc_exchange *ex) { return exchange_unique_header(ex->req, ORIGIN); }

static bool is_cors(fc_slice name) { return name.n > 15 && fc_slice_starts_with_nocase(name, "access-control-"); }

/* After X-Accel-Redirect or an error, the route that answered the preflight still decides. */
static const fc_cors *policy_of(const fc_exchange *ex)
{
    const fc_route *route = ex->redirects.route && ex->redirects.route->cors ? ex->redirects.route : ex->route;
    return route ? route->cors : NULL;
}

bool cors_remove_upstream_headers(fc_exchange *ex, response *r)
{
    if (policy_of(ex))
        message_remove_named(&r->message, is_cors);
    return true;
}

bool cors_add_headers(fc_exchange *ex, response *r)
{
    const fc_cors *cors = policy_of(ex);
    if (!cors)
        return true;
    message *m = &r->message;
    fc_slice origin = origin_of(ex);
    bool star = cors->any && !cors->credentials;
    /* Send Vary even if the request has no Origin, so that caches do not reuse the response for cross-origin
     * requests. */
    if (!star)
        message_add(m, SLICE("Vary"), ORIGIN);
    if (!fc_cors_allows(cors, origin))
        return true;
    message_add(m, SLICE("Access-Control-Allow-Origin"), star ? SLICE("*") : origin);
    if (cors->credentials)
        message_add(m, SLICE("Access-Control-Allow-Credentials"), SLICE("true"));
    if (cors->expose.n)
        message_add(m, SLICE("Access-Control-Expose-Headers"), cors->expose);
    return true;
}

/* If the request is a preflight, return the route that the actual request would match, provided that it has a policy.
 */
static const fc_route *find_preflight_route(fc_exchange *ex)
{
    if (ex->req->head.method_id != FC_METHOD_OPTIONS || !ex->table->has_cors || !origin_of(ex).n)
        return NULL;
    fc_router_request q = exchange_router_request(ex);
    q.method = exchange_unique_header(ex->req, REQUEST_METHOD);
    const fc_route *route = NULL;
    if (q.method.n) {
        q.method_id = fc_http_method_id(q.method.p, q.method.n);
        route = exchange_find_route(ex, &q);
    }
    return route && route->cors ? route : NULL;
}

bool cors_route_preflight(fc_exchange *ex)
{
    ex->route = find_preflight_route(ex);
    return true;
}

bool cors_answer_preflight(fc_exchange *ex)
{
    const fc_cors *cors = ex->route->cors;
    if (!cors || !find_preflight_route(ex))
        return true;
    fc_slice headers = cors->headers.n ? cors->headers : exchange_header(ex->req, REQUEST_HEADERS);
    response *r = exchange_new_response(ex, FROM_GATEWAY, 204);
    if (fc_cors_allows(cors, origin_of(ex))) {
        message_add(&r->message, SLICE("Access-Control-Allow-Methods"),
                    cors->methods.n ? cors->methods : exchange_header(ex->req, REQUEST_METHOD));
        if (headers.n)
            message_add(&r->message, SLICE("Access-Control-Allow-Headers"), headers);
        message_add_number(&r->message, SLICE("Access-Control-Max-Age"), cors->max_age_s);
    }
    return exchange_respond(ex, r, SLICE(""));
}

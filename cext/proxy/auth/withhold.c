/* Removes credentials from forwarded requests and from redirects. */
#include "fc/proxy/cookie.h"
#include "proxy/auth/access_control.h"
#include "proxy/exchange.h"

bool exchange_withholds(const fc_exchange *ex, fc_http_field id, fc_slice name)
{
    const fc_route_auth *auth = ex->route->auth;
    for (uint32_t i = 0; i < auth->providers_len; i++) {
        const fc_auth_provider *p = auth->providers[i];
        if (p->forward || p->source == FC_AUTH_QUERY || p->source == FC_AUTH_CERTIFICATE)
            continue;
        if (p->source == FC_AUTH_HEADER ? fc_header_name_same(p->name, name) : id == FC_FIELD_AUTHORIZATION)
            return true;
    }
    return false;
}

static bool is_credential_parameter(const fc_route_auth *auth, fc_slice name, bool even_if_forwarded)
{
    for (uint32_t i = 0; auth && i < auth->providers_len; i++) {
        const fc_auth_provider *p = auth->providers[i];
        fc_slice parameter = p->source == FC_AUTH_QUERY ? p->name : p->query;
        if ((even_if_forwarded || !p->forward) && parameter.n && fc_query_equals(name, parameter))
            return true;
    }
    return false;
}

bool exchange_withholds_parameter(const fc_exchange *ex, fc_slice name)
{
    return is_credential_parameter(ex->route->auth, name, false);
}

/* The other parameters are copied byte for byte, because the upstream may verify a signature over them. */
static void put_query(fc_text *out, const fc_route_auth *auth, fc_slice query, bool even_if_forwarded)
{
    bool first = true;
    for (bool more = true; more;) {
        fc_slice name, value;
        size_t n = fc_query_parameter(query, &name, &value);
        if (!is_credential_parameter(auth, name, even_if_forwarded)) {
            fc_text_put(out, first ? "?" : "&", 1);
            fc_text_put(out, query.p, n);
            first = false;
        }
        more = n < query.n;
        query.p += n + more;
        query.n -= n + more;
    }
}

void exchange_put_query(fc_text *out, const fc_exchange *ex, fc_slice query)
{
    put_query(out, ex->route->auth, query, false);
}

void exchange_put_public_query(fc_text *out, const fc_http_req *req, const fc_route *route)
{
    if (req->head.has_query)
        put_query(out, route ? route->auth : NULL, fc_http_slice(req, req->head.query), true);
}

static bool withholds_cookie(const fc_route_auth *auth, fc_slice name)
{
    for (uint32_t i = 0; i < auth->providers_len; i++) {
        const fc_auth_provider *p = auth->providers[i];
        if (!p->forward && p->cookie.n && fc_query_equals(name, p->cookie))
            return true;
    }
    return false;
}

bool exchange_auth_reads_cookies(const fc_exchange *ex)
{
    const fc_route_auth *auth = ex->route->auth;
    for (uint32_t i = 0; i < auth->providers_len; i++)
        if (auth->providers[i]->cookie.n || auth->providers[i]->source == FC_AUTH_REQUEST)
            return true;
    return false;
}

void exchange_withhold_cookies(fc_text *out, const fc_exchange *ex, char *line, fc_slice cookies)
{
    if (out->p == line || out->overflow)
        return;
    char *value = out->p -= cookies.n + 2;
    bool removed = false;
    for (fc_cookie cookie; fc_cookie_next(&cookies, &cookie);) {
        if (withholds_cookie(ex->route->auth, cookie.name))
            removed = true;
        else /* Copy the pair together with its semicolon. */
            fc_text_put(out, cookie.pair.p, (size_t)(cookies.p - cookie.pair.p));
    }
    if (removed && out->p > value && out->p[-1] == ';')
        out->p--;
    if (removed && out->p == value)
        out->p = line;
    else
        FC_TEXT_LIT(out, "\r\n");
}

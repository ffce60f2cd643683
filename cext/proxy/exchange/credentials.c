#include "credentials.h"
#include "fc/base/slice.h"
#include "fc/proxy/header_name.h"
#include "fc/proxy/query.h"

#define GENERATED_KEY_PREFIX "fc_" /* The start of every API key that fastcore generates. */

/* Return provider number `index` of `route` followed by the first `earlier` routes of the request, or NULL. */
static const fc_auth_provider *provider_at(const fc_exchange *ex, const fc_route *route, uint32_t earlier,
                                           uint32_t index)
{
    for (const fc_route_auth *auth = route ? route->auth : NULL;; auth = ex->redirects.earlier[--earlier]->auth) {
        if (auth && index < auth->providers_len)
            return auth->providers[index];
        if (!earlier)
            return NULL;
        index -= auth ? auth->providers_len : 0;
    }
}

static const fc_auth_provider *any_provider(const fc_exchange *ex, uint32_t index)
{
    return provider_at(ex, ex->route, ex->redirects.count, index);
}

/* Return what follows the scheme of an Authorization header, or the whole value if it has none. */
static fc_slice after_scheme(fc_slice value)
{
    size_t start = value.n;
    while (start && value.p[start - 1] != ' ' && value.p[start - 1] != '\t')
        start--;
    return (fc_slice){value.p + start, value.n - start};
}

bool exchange_has_unverified_key(const fc_exchange *ex, const fc_auth_provider *admitting)
{
    /* Keys are tried before tokens, so for these sources a key in Authorization has already been recognized. */
    if (admitting->source == FC_AUTH_BEARER_KEY || admitting->source == FC_AUTH_BEARER)
        return false;
    const fc_http1_head *head = &ex->req->head;
    fc_slice admitted = {NULL, 0};
    if (admitting->source == FC_AUTH_HEADER || admitting->source == FC_AUTH_QUERY)
        fc_auth_find(admitting, head, ex->req->base, &admitted);
    for (uint32_t i = 0; i < head->fields_len; i++) {
        if (head->fields[i].id != FC_FIELD_AUTHORIZATION)
            continue;
        fc_slice value = after_scheme(fc_http_slice(ex->req, head->fields[i].value));
        bool is_copy = admitted.n && fc_slice_equal(value, admitted);
        if (is_copy ? !admitting->forward : fc_slice_starts_with_nocase(value, GENERATED_KEY_PREFIX))
            return true;
    }
    return false;
}

bool exchange_withholds_header(const fc_exchange *ex, fc_http_field id, fc_slice name)
{
    const fc_auth_provider *p;
    for (uint32_t i = 0; (p = any_provider(ex, i)); i++) {
        if (p->forward || p->source == FC_AUTH_QUERY || p->source == FC_AUTH_CERTIFICATE)
            continue;
        /* Only verification tells a key from a token, and an error may have preceded it. */
        if (p->source == FC_AUTH_BEARER_KEY && !ex->identity.withholds_key &&
            (ex->identity.subject.n || !ex->redirects.route))
            continue;
        if (p->source == FC_AUTH_HEADER ? fc_header_name_same(p->name, name) : id == FC_FIELD_AUTHORIZATION)
            return true;
    }
    return false;
}

bool exchange_withholds_cookie(const fc_exchange *ex, fc_slice name)
{
    const fc_auth_provider *p;
    for (uint32_t i = 0; (p = any_provider(ex, i)); i++)
        if (!p->forward && p->cookie.n && fc_query_equals(name, p->cookie))
            return true;
    return false;
}

bool exchange_may_carry_credential(const fc_exchange *ex, fc_http_field id, fc_slice name)
{
    if (id == FC_FIELD_AUTHORIZATION || id == FC_FIELD_COOKIE || fc_slice_is_nocase(name, "Proxy-Authorization"))
        return true;
    const fc_auth_provider *p;
    for (uint32_t i = 0; (p = any_provider(ex, i)); i++)
        if (p->source == FC_AUTH_HEADER && fc_header_name_same(p->name, name))
            return true;
    return false;
}

bool exchange_auth_reads_cookies(const fc_exchange *ex)
{
    const fc_auth_provider *p;
    for (uint32_t i = 0; (p = any_provider(ex, i)); i++)
        if (p->cookie.n || p->source == FC_AUTH_REQUEST)
            return true;
    return false;
}

static bool is_credential_parameter(const fc_exchange *ex, const fc_route *route, fc_slice name, bool even_if_forwarded)
{
    uint32_t earlier = ex->redirects.route ? 0 : ex->redirects.count; /* Only a fallback keeps the client's query. */
    const fc_auth_provider *p;
    for (uint32_t i = 0; (p = provider_at(ex, route, earlier, i)); i++) {
        fc_slice parameter = p->source == FC_AUTH_QUERY ? p->name : p->query;
        if ((even_if_forwarded || !p->forward) && parameter.n && fc_query_equals(name, parameter))
            return true;
    }
    return false;
}

bool exchange_withholds_parameter(const fc_exchange *ex, fc_slice name)
{
    return is_credential_parameter(ex, ex->route, name, false);
}

bool exchange_is_credential_parameter(const fc_exchange *ex, fc_slice name)
{
    return is_credential_parameter(ex, ex->route, name, true);
}

/* The other parameters are copied byte for byte, because the upstream may verify a signature over them. */
static void put_query(fc_text *out, const fc_exchange *ex, const fc_route *route, bool even_if_forwarded)
{
    fc_slice query = fc_http_slice(ex->req, ex->req->head.query);
    for (bool first = true, more = ex->req->head.has_query; more;) {
        fc_slice name, value;
        size_t n = fc_query_parameter(query, &name, &value);
        if (!is_credential_parameter(ex, route, name, even_if_forwarded)) {
            fc_text_put(out, first ? "?" : "&", 1);
            fc_text_put(out, query.p, n);
            first = false;
        }
        more = n < query.n;
        query.p += n + more;
        query.n -= n + more;
    }
}

void exchange_put_query(fc_text *out, const fc_exchange *ex) { put_query(out, ex, ex->route, false); }

void exchange_put_public_query(fc_text *out, const fc_exchange *ex, const fc_route *route)
{
    put_query(out, ex, route, true);
}

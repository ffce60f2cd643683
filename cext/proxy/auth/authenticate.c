/* Request authentication: tries the route's providers in order until one accepts the credential. */
#include "proxy/exchange.h"

/* Error details for clients. They are static, so they cannot leak any part of a credential. */
static const char *const reasons[FC_AUTH_REASON_COUNT] = {
    [FC_AUTH_OK] = "",
    [FC_AUTH_MISSING] = "this route requires authentication",
    [FC_AUTH_MALFORMED] = "the token is malformed",
    [FC_AUTH_ALGORITHM] = "the token's algorithm does not match its signing key",
    [FC_AUTH_UNKNOWN_KEY] = "the token's signing key is unknown",
    [FC_AUTH_SIGNATURE] = "the token's signature is invalid",
    [FC_AUTH_CRITICAL] = "the token has unsupported critical extensions",
    [FC_AUTH_ISSUER] = "the token's issuer is not accepted",
    [FC_AUTH_AUDIENCE] = "the token is meant for another audience",
    [FC_AUTH_EXPIRED] = "the token has expired",
    [FC_AUTH_EARLY] = "the token is not valid yet",
    [FC_AUTH_CLAIM] = "the token lacks a required claim",
    [FC_AUTH_UNKNOWN] = "the API key is invalid",
    [FC_AUTH_INACTIVE] = "the token is not active",
    [FC_AUTH_REVOKED] = "the credential has been revoked",
    [FC_AUTH_SCOPE] = "the credential lacks a scope that this route requires",
    [FC_AUTH_UNAVAILABLE] = "credential verification is temporarily unavailable",
    [FC_AUTH_BUSY] = "the credential verification queue is full",
};

static void count_auth(const fc_exchange *ex, uint32_t cell)
{
    const fc_proxy *proxy = proxy_of(ex->req);
    if (proxy->metrics.row)
        proxy->metrics.row[proxy->auth->cell[cell]]++;
}

/* Send an authentication error. The challenge has no error code if no credential was sent (RFC 6750 3). The realm and
 * scope names are tokens and need no escaping. */
static void reject(fc_exchange *ex, fc_auth_reason reason)
{
    const fc_route_auth *auth = ex->route->auth;
    enum problem problem = (enum problem)(PROBLEM_AUTH + reason);
    char lines[1536];
    fc_text out = fc_text_at(lines, sizeof lines - 1);
    count_auth(ex, FC_AUTH_CELL_REFUSED + reason);
    if (reason == FC_AUTH_UNAVAILABLE || reason == FC_AUTH_BUSY) {
        proxy_send_error(ex, problem, reasons[reason], "Retry-After: 1\r\n");
        return;
    }
    bool takes_bearer = false, takes_key = false;
    for (uint32_t i = 0; i < auth->providers_len; i++) {
        takes_bearer |= auth->providers[i]->source == FC_AUTH_BEARER;
        takes_key |= auth->providers[i]->source != FC_AUTH_CERTIFICATE;
    }
    if (takes_bearer)
        FC_TEXT_LIT(&out, "WWW-Authenticate: Bearer realm=\"");
    else if (takes_key)
        FC_TEXT_LIT(&out, "WWW-Authenticate: ApiKey realm=\"");
    else
        FC_TEXT_LIT(&out, "WWW-Authenticate: Certificate realm=\"");
    fc_text_put(&out, proxy_of(ex->req)->settings.name, proxy_of(ex->req)->name_len);
    FC_TEXT_LIT(&out, "\"");
    if (reason == FC_AUTH_SCOPE)
        FC_TEXT_LIT(&out, ", error=\"insufficient_scope\"");
    else if (reason != FC_AUTH_MISSING)
        FC_TEXT_LIT(&out, ", error=\"invalid_token\"");
    if (reason != FC_AUTH_MISSING) {
        FC_TEXT_LIT(&out, ", error_description=\"");
        fc_text_put(&out, reasons[reason], strlen(reasons[reason]));
        FC_TEXT_LIT(&out, "\"");
    }
    if (auth->scope_text.n && auth->scope_text.n < 1024 && (reason == FC_AUTH_SCOPE || reason == FC_AUTH_MISSING)) {
        FC_TEXT_LIT(&out, ", scope=\"");
        fc_text_slice(&out, auth->scope_text);
        FC_TEXT_LIT(&out, "\"");
    }
    FC_TEXT_LIT(&out, "\r\n");
    *out.p = 0;
    proxy_send_error(ex, problem, reasons[reason], out.overflow ? NULL : lines);
}

/* Apply the verification result in ex->identity. Returns true if the credential is valid and has the required
 * scopes. */
static bool apply_result(fc_exchange *ex)
{
    const fc_auth_result *v = (const fc_auth_result *)(const void *)ex->identity->data;
    fc_auth_reason reason = (fc_auth_reason)v->reason;
    uint64_t wanted = ex->route->auth->scopes;
    if (reason == FC_AUTH_OK && (v->scopes & wanted) != wanted)
        reason = FC_AUTH_SCOPE;
    if (reason == FC_AUTH_OK) {
        const char *text = ex->identity->data + sizeof *v;
        ex->subject = (fc_slice){text, v->subject_len};
        ex->identity_fields = (fc_slice){text + v->subject_len, v->fields_len};
        return true;
    }
    /* Report the first provider's error, unless a later one found a valid credential with insufficient scope. */
    if (ex->auth_reason == FC_AUTH_MISSING || reason == FC_AUTH_SCOPE)
        ex->auth_reason = (uint8_t)reason;
    return false;
}

static fc_auth_found find_credential(const fc_auth_provider *provider, fc_http_req *req, fc_slice *credential)
{
    fc_conn *conn = &req->conn->conn;
    if (provider->source != FC_AUTH_CERTIFICATE)
        return fc_auth_find(provider, &req->head, req->base, credential);
    if (conn->transport)
        *credential = conn->transport->ops->certificate(conn);
    if (!credential->n)
        return FC_AUTH_ABSENT;
    return credential->n <= FC_AUTH_CREDENTIAL_MAX ? FC_AUTH_FOUND : FC_AUTH_AMBIGUOUS;
}

/* Try the remaining providers. Returns true if the request may proceed, or false if it was rejected or is waiting for
 * verification. */
static bool try_providers(fc_exchange *ex)
{
    fc_http_req *req = ex->req;
    fc_auth *auth = proxy_of(req)->auth;
    const fc_route_auth *wanted = ex->route->auth;
    for (; ex->auth_next < wanted->providers_len; ex->auth_next++) {
        const fc_auth_provider *provider = wanted->providers[ex->auth_next];
        unsigned char key[FC_AUTH_KEY_BYTES];
        fc_slice credential = {NULL, 0};
        fc_auth_found found = find_credential(provider, req, &credential);
        if (found == FC_AUTH_ABSENT)
            continue;
        if (found == FC_AUTH_AMBIGUOUS) {
            count_auth(ex, FC_AUTH_CELL_REFUSED + FC_AUTH_MALFORMED);
            proxy_send_error(ex, PROBLEM_BAD_REQUEST, "the credential is malformed or was sent more than once",
                             "WWW-Authenticate: Bearer error=\"invalid_request\"\r\n");
            return false;
        }
        if (!ex->identity && !(ex->identity = fc_buf_get(req->server->loop->bufs, FC_AUTH_RESULT_MAX))) {
            proxy_send_error(ex, PROBLEM_OVERLOADED, "the gateway is out of buffers for network I/O", NULL);
            return false;
        }
        fc_auth_key(auth, provider, credential, key);
        if (fc_auth_lookup(auth, key, ex->identity->data)) {
            if (apply_result(ex)) {
                count_auth(ex, FC_AUTH_CELL_CACHE_HITS);
                return true;
            }
            continue;
        }
        if (fc_auth_enqueue(auth, &ex->wait, provider, key, credential) < 0) {
            reject(ex, FC_AUTH_BUSY);
            return false;
        }
        count_auth(ex, FC_AUTH_CELL_QUEUED);
        ex->state = EX_AUTH_WAIT;
        if (!req->body_done)
            fc_http_pause(req); /* Do not read more of the body until verification completes. */
        return false;
    }
    if (ex->auth_reason == FC_AUTH_MISSING && !wanted->required) {
        count_auth(ex, FC_AUTH_CELL_ANONYMOUS);
        return true;
    }
    reject(ex, (fc_auth_reason)ex->auth_reason);
    return false;
}

static void on_complete(fc_auth_wait *wait, const fc_auth_result *result)
{
    fc_exchange *ex = FC_CONTAINER_OF(wait, fc_exchange, wait);
    ex->state = EX_ROUTE;
    memcpy(ex->identity->data, result, sizeof *result + result->subject_len + result->fields_len);
    if (apply_result(ex)) {
        exchange_resume_user_limits(ex);
        return;
    }
    ex->auth_next++;
    if (try_providers(ex))
        exchange_resume_user_limits(ex);
}

bool exchange_authenticate(fc_exchange *ex)
{
    ex->auth_next = 0;
    ex->auth_reason = FC_AUTH_MISSING;
    ex->wait.on_complete = on_complete;
    return try_providers(ex);
}

bool exchange_is_identity_header(const fc_route_table *table, fc_slice name)
{
    for (uint32_t i = 0; i < table->identity_headers_len; i++)
        if (fc_header_name_same(table->identity_headers[i], name))
            return true;
    return false;
}

bool exchange_withholds(const fc_exchange *ex, fc_http_field id, fc_slice name)
{
    const fc_route_auth *auth = ex->route->auth;
    for (uint32_t i = 0; i < auth->providers_len; i++) {
        const fc_auth_provider *p = auth->providers[i];
        if (!p->forward && ((p->source == FC_AUTH_BEARER && id == FC_FIELD_AUTHORIZATION) ||
                            (p->source == FC_AUTH_HEADER && fc_header_name_same(p->name, name))))
            return true;
    }
    return false;
}

bool exchange_withholds_parameter(const fc_exchange *ex, fc_slice name)
{
    const fc_route_auth *auth = ex->route->auth;
    for (uint32_t i = 0; i < auth->providers_len; i++) {
        const fc_auth_provider *p = auth->providers[i];
        if (!p->forward && p->source == FC_AUTH_QUERY && fc_query_equals(name, p->name))
            return true;
    }
    return false;
}

/* Write the query string without the credentials that must not be forwarded. All other parameters are copied byte for
 * byte, because the upstream may verify a signature over them. */
void exchange_put_query(fc_text *out, const fc_exchange *ex, fc_slice query)
{
    bool first = true;
    for (bool more = true; more;) {
        fc_slice name, value;
        size_t n = fc_query_parameter(query, &name, &value);
        if (!exchange_withholds_parameter(ex, name)) {
            fc_text_put(out, first ? "?" : "&", 1);
            fc_text_put(out, query.p, n);
            first = false;
        }
        more = n < query.n;
        query.p += n + more;
        query.n -= n + more;
    }
}

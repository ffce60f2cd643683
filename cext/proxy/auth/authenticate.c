/* Request authentication: tries the route's providers in order until one accepts the credential. */
#include "auth.h"
#include "forward_auth.h"
#include "proxy/exchange/credentials.h"
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "throttle.h"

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
    [FC_AUTH_EXPIRED] = "the credential has expired",
    [FC_AUTH_EARLY] = "the token is not valid yet",
    [FC_AUTH_CLAIM] = "the token has a missing or unacceptable claim",
    [FC_AUTH_KIND] = "the token is not an access token",
    [FC_AUTH_UNKNOWN] = "the API key is invalid",
    [FC_AUTH_INACTIVE] = "the token is not active",
    [FC_AUTH_REVOKED] = "the credential has been revoked",
    [FC_AUTH_SCOPE] = "the credential lacks a scope or claim that this route requires",
    [FC_AUTH_PLAN] = "the credential's plan is not configured",
    [FC_AUTH_SUSPENDED] = "the consumer is suspended",
    [FC_AUTH_UNAVAILABLE] = "credential verification is temporarily unavailable",
    [FC_AUTH_BUSY] = "the credential verification queue is full",
    [FC_AUTH_TOO_LARGE] = "the credential's subject or claims are too large to forward",
    [FC_AUTH_PASSWORD] = "the user name or password is wrong",
    [FC_AUTH_LOGIN] = "the auth service requires a login",
    [FC_AUTH_FORBIDDEN] = "the auth service denied the request",
};

/* How far a request has come in the route's list of providers. */
typedef struct auth_progress {
    uint32_t next;
    fc_auth_reason reason; /* The reason to report if no provider accepts the request. */
    bool may_be_token;     /* `reason` says only that a bearer token is not an API key. */
    bool is_key;           /* The bearer token is a valid API key, so no other provider may see it. */
    bool had_turn;         /* The request has waited in its address's throttle. */
    bool is_forged;        /* A provider with `verify` has refused a token that was not merely expired. */
    uint64_t verify_ns;    /* The time spent in `verify`. */
} auth_progress;

/* The context of a request that waits for its credential to be verified, or for its turn. */
typedef struct auth_context {
    exchange_context context;
    fc_exchange *ex;
    fc_auth_wait wait;
    fc_auth_turn turn;
    auth_progress progress;
} auth_context;

static void count_auth(const fc_exchange *ex, uint32_t cell)
{
    const fc_proxy *proxy = proxy_of(ex->req);
    if (proxy->metrics.row)
        proxy->metrics.row[proxy->auth->cell[cell]]++;
}

/* Record that the worker has a legitimate request to serve, and return true. */
static bool admit(const fc_exchange *ex)
{
    fc_auth *auth = proxy_of(ex->req)->auth;
    if (auth)
        auth->admitted_ns = auth->loop->now_ns;
    return true;
}

/* Write the challenge for tokens, API keys and certificates. It has no error code if none was sent (RFC 6750 3). The
 * realm and scope names are tokens and need no escaping. */
static void put_token_challenge(fc_text *out, const fc_exchange *ex, const char *scheme, fc_auth_reason reason)
{
    const fc_route_auth *auth = ex->route->auth;
    FC_TEXT_LIT(out, "WWW-Authenticate: ");
    fc_text_put(out, scheme, strlen(scheme));
    FC_TEXT_LIT(out, " realm=\"");
    fc_text_put(out, proxy_of(ex->req)->settings.name, proxy_of(ex->req)->name_len);
    FC_TEXT_LIT(out, "\"");
    if (reason == FC_AUTH_SCOPE)
        FC_TEXT_LIT(out, ", error=\"insufficient_scope\"");
    else if (reason != FC_AUTH_MISSING)
        FC_TEXT_LIT(out, ", error=\"invalid_token\"");
    if (reason != FC_AUTH_MISSING) {
        FC_TEXT_LIT(out, ", error_description=\"");
        fc_text_put(out, reasons[reason], strlen(reasons[reason]));
        FC_TEXT_LIT(out, "\"");
    }
    if (auth->scope_text.n && auth->scope_text.n < 1024 && (reason == FC_AUTH_SCOPE || reason == FC_AUTH_MISSING)) {
        FC_TEXT_LIT(out, ", scope=\"");
        fc_text_slice(out, auth->scope_text);
        FC_TEXT_LIT(out, "\"");
    }
    FC_TEXT_LIT(out, "\r\n");
}

static void put_challenges(fc_text *out, const fc_exchange *ex, fc_auth_reason reason)
{
    const fc_route_auth *auth = ex->route->auth;
    const fc_auth_provider *first[FC_AUTH_REQUEST + 1] = {0};
    for (uint32_t i = auth->providers_len; i-- > 0;)
        first[auth->providers[i]->source] = auth->providers[i];
    if (first[FC_AUTH_BASIC] && reason != FC_AUTH_SCOPE) {
        FC_TEXT_LIT(out, "WWW-Authenticate: Basic realm=\"");
        fc_text_slice(out, first[FC_AUTH_BASIC]->name);
        FC_TEXT_LIT(out, "\", charset=\"UTF-8\"\r\n");
    }
    const char *scheme = first[FC_AUTH_BEARER]                           ? "Bearer"
                         : first[FC_AUTH_HEADER] || first[FC_AUTH_QUERY] ? "ApiKey"
                         : first[FC_AUTH_BEARER_KEY]                     ? "Bearer"
                         : first[FC_AUTH_CERTIFICATE]                    ? "Certificate"
                                                                         : NULL;
    if (scheme)
        put_token_challenge(out, ex, scheme, reason == FC_AUTH_PASSWORD ? FC_AUTH_MISSING : reason);
}

static void reject(fc_exchange *ex, fc_auth_reason reason)
{
    count_auth(ex, FC_AUTH_CELL_REFUSED + reason);
    if ((reason == FC_AUTH_LOGIN || reason == FC_AUTH_FORBIDDEN) && !ex->grpc.is_call &&
        ex->redirects.kind != REDIRECT_ERROR) {
        forward_auth_relay_denial(ex);
        return;
    }
    char lines[2048];
    fc_text out = fc_text_at(lines, sizeof lines - 1);
    if (reason == FC_AUTH_UNAVAILABLE || reason == FC_AUTH_BUSY)
        FC_TEXT_LIT(&out, "Retry-After: 1\r\n");
    else if (reason != FC_AUTH_PLAN && reason != FC_AUTH_SUSPENDED)
        put_challenges(&out, ex, reason);
    *out.p = 0;
    exchange_send_error(ex, (enum problem)(PROBLEM_AUTH + reason), reasons[reason], out.overflow ? NULL : lines);
}

static void reject_ambiguous(fc_exchange *ex)
{
    count_auth(ex, FC_AUTH_CELL_REFUSED + FC_AUTH_MALFORMED);
    exchange_send_error(ex, PROBLEM_BAD_REQUEST, "the credential is malformed or was sent more than once",
                        "WWW-Authenticate: Bearer error=\"invalid_request\"\r\n");
}

static bool has_grants(fc_slice granted, fc_slice wanted)
{
    for (size_t i = 0; i < wanted.n; i++)
        if (wanted.p[i] & ~(i < granted.n ? granted.p[i] : 0))
            return false;
    return true;
}

/* Apply the result in ex->identity.result, which is that of the provider progress->next. Returns true if the credential
 * is valid and meets the route's rules. */
static bool apply_result(fc_exchange *ex, auth_progress *progress)
{
    const fc_auth_provider *provider = ex->route->auth->providers[progress->next];
    const fc_auth_result *v = exchange_auth_result(ex);
    fc_auth_reason reason = (fc_auth_reason)v->reason;
    fc_slice subject = {ex->identity.result->data + sizeof *v, v->subject_len};
    fc_slice grants = {subject.p + subject.n, v->grants_len};
    if (reason == FC_AUTH_OK && !has_grants(grants, ex->route->auth->grants))
        reason = FC_AUTH_SCOPE;
    if (provider->source == FC_AUTH_BEARER_KEY && (v->reason == FC_AUTH_OK || reason == FC_AUTH_SUSPENDED)) {
        progress->is_key = true;
        ex->identity.withholds_key |= !provider->forward;
    }
    if (reason == FC_AUTH_OK) {
        ex->identity.withholds_key |= exchange_has_unverified_key(ex, provider);
        ex->identity.authority = v->is_consumer ? SLICE("") : provider->authority;
        ex->identity.subject = subject;
        ex->identity.claims = (fc_slice){grants.p + grants.n, v->claims_len};
        ex->identity.fields = (fc_slice){grants.p + grants.n + v->claims_len, v->fields_len};
        return admit(ex);
    }
    bool is_genuine = reason == FC_AUTH_SCOPE || reason == FC_AUTH_PLAN || reason == FC_AUTH_SUSPENDED;
    progress->is_forged |=
        provider->verify && !is_genuine && reason != FC_AUTH_EXPIRED && reason != FC_AUTH_UNAVAILABLE;
    /* Report the first provider's error, unless a later one found a valid credential that grants no access. */
    if (progress->reason == FC_AUTH_MISSING || is_genuine || (progress->may_be_token && reason != FC_AUTH_MALFORMED)) {
        progress->reason = reason;
        progress->may_be_token = provider->source == FC_AUTH_BEARER_KEY && reason == FC_AUTH_UNKNOWN;
    }
    return false;
}

/* Return whether a provider after the one at `index` has accepted the bearer token with the cache key `key`. Rejections
 * are cached only briefly, so such a token would otherwise be looked up as an API key again and again. */
static bool is_known_token(const fc_exchange *ex, uint32_t index, const unsigned char key[FC_AUTH_KEY_BYTES])
{
    const fc_route_auth *auth = ex->route->auth;
    while (++index < auth->providers_len) {
        const fc_auth_provider *p = auth->providers[index];
        unsigned char other[FC_AUTH_KEY_BYTES];
        fc_cache_item item;
        memcpy(other, key, sizeof other);
        fc_auth_rekey(p, other);
        if (p->source == FC_AUTH_BEARER &&
            fc_cache_find(proxy_of(ex->req)->auth->verified, (fc_slice){(const char *)other, sizeof other},
                          exchange_loop(ex)->now_ns, &item) == FC_CACHE_FRESH)
            return true;
    }
    return false;
}

static fc_auth_found find_credential(const fc_auth_provider *provider, fc_http_req *req, char *buffer,
                                     fc_slice *credential)
{
    fc_conn *conn = &req->conn->conn;
    if (provider->source == FC_AUTH_REQUEST) {
        *credential = SLICE("");
        return FC_AUTH_FOUND;
    }
    if (provider->source != FC_AUTH_CERTIFICATE)
        return fc_auth_find_token(provider, &req->head, req->base, buffer, credential);
    if (conn->transport)
        *credential = conn->transport->ops->certificate(conn);
    if (!credential->n)
        return FC_AUTH_ABSENT;
    return credential->n <= FC_AUTH_CREDENTIAL_MAX ? FC_AUTH_FOUND : FC_AUTH_AMBIGUOUS;
}

static void end_wait(fc_exchange *ex, exchange_context *context)
{
    throttle_leave(exchange_loop(ex), &((auth_context *)context)->turn);
    fc_auth_cancel(&((auth_context *)context)->wait);
}

static void on_timeout(fc_exchange *ex)
{
    exchange_send_error(ex, (enum problem)(PROBLEM_AUTH + FC_AUTH_UNAVAILABLE), "credential verification timed out",
                        "Retry-After: 1\r\n");
}

static const context_type auth_type = {.end = end_wait, .timeout = on_timeout};

static void on_complete(fc_auth_wait *wait, const fc_auth_result *result);

/* Suspend the request until `credential` has been verified, or reject it if its share of the queue is full. */
static void await_verification(fc_exchange *ex, auth_progress progress, const fc_auth_provider *provider,
                               const unsigned char *key, fc_slice credential)
{
    auth_context *c = exchange_attach(ex, &auth_type, sizeof *c);
    if (!c ||
        fc_auth_enqueue(proxy_of(ex->req)->auth, &c->wait, provider, key, credential, exchange_client(ex->req)) < 0) {
        reject(ex, FC_AUTH_BUSY);
        return;
    }
    c->ex = ex;
    c->progress = progress;
    c->wait.on_complete = on_complete;
    count_auth(ex, FC_AUTH_CELL_QUEUED);
    exchange_suspend(ex, &c->context);
}

static fc_auth_debt *debt_of(const fc_exchange *ex)
{
    fc_auth *auth = proxy_of(ex->req)->auth;
    return &auth->debts[fc_account_of(&auth->key, exchange_client(ex->req))];
}

static void on_turn(fc_auth_turn *turn);

/* If the client's address is throttled, suspend the request and return true. It continues at `progress`. */
static bool await_turn(fc_exchange *ex, auth_progress progress)
{
    if (progress.had_turn || !throttle_is_active(debt_of(ex), exchange_loop(ex)))
        return false;
    auth_context *c = exchange_attach(ex, &auth_type, sizeof *c);
    if (!c) {
        reject(ex, FC_AUTH_BUSY);
        return true;
    }
    c->ex = ex;
    c->progress = progress;
    c->progress.had_turn = true;
    c->turn.on_turn = on_turn;
    throttle_join(debt_of(ex), exchange_loop(ex), &c->turn);
    count_auth(ex, FC_AUTH_CELL_DELAYED);
    exchange_suspend(ex, &c->context);
    return true;
}

/* Charge the address for a request that is about to be refused, or return false if the request must wait first.
 *
 * Only refusals count, because a valid token may also fail at the providers before its own. A cheap verification does
 * not wait, so that it never delays a valid token; its refusal waits instead. */
static bool charge_for_refusal(fc_exchange *ex, auth_progress progress)
{
    if (!progress.is_forged)
        return true;
    if (await_turn(ex, progress))
        return false;
    throttle_charge(debt_of(ex), proxy_of(ex->req)->auth, progress.verify_ns);
    return true;
}

/* Return the reason to report after all providers have failed. The result of forward auth overrides a rejected cookie,
 * because a browser keeps sending an expired token and must still reach the login page. */
static fc_auth_reason final_reason(const fc_exchange *ex, fc_auth_reason reason, char *buffer)
{
    const fc_route_auth *auth = ex->route->auth;
    for (uint32_t i = 0; i < auth->providers_len; i++) {
        if (auth->providers[i]->source == FC_AUTH_REQUEST)
            return exchange_auth_result(ex)->reason == FC_AUTH_OK ? FC_AUTH_SCOPE
                                                                  : (fc_auth_reason)exchange_auth_result(ex)->reason;
        fc_auth_provider without_cookie = *auth->providers[i];
        without_cookie.cookie.n = 0;
        if (find_credential(&without_cookie, ex->req, buffer, &(fc_slice){NULL, 0}) != FC_AUTH_ABSENT)
            break;
    }
    return reason;
}

/* Return whether the route's upstream expects verified tokens in the Authorization header. */
static bool forwards_tokens(const fc_route_auth *auth)
{
    for (uint32_t i = 0; i < auth->providers_len; i++)
        if (auth->providers[i]->source == FC_AUTH_BEARER && auth->providers[i]->forward)
            return true;
    return false;
}

typedef enum check_result { ACCEPTED, REFUSED, WAITING } check_result;

/* Apply the cached result for a credential of the current provider, verify it, or wait for that. */
static check_result check_credential(fc_exchange *ex, auth_progress *progress, fc_slice credential)
{
    fc_auth *auth = proxy_of(ex->req)->auth;
    const fc_auth_provider *provider = ex->route->auth->providers[progress->next];
    unsigned char key[FC_AUTH_KEY_BYTES];
    fc_auth_key(auth, provider, credential, key);
    fc_buf *cached = fc_auth_lookup(auth, key);
    if (!cached && provider->source == FC_AUTH_BEARER_KEY && is_known_token(ex, progress->next, key))
        return REFUSED;
    fc_buf *result = cached;
    if (!result && provider->verify) {
        if (provider->is_costly && !is_known_token(ex, progress->next, key) && await_turn(ex, *progress))
            return WAITING;
        uint64_t start_ns = fc_monotonic_ns();
        result = provider->verify(provider->verifier, auth->loop->bufs, key, credential);
        fc_loop_touch(auth->loop);
        progress->verify_ns += auth->loop->now_ns - start_ns;
    }
    if (!result) {
        await_verification(ex, *progress, provider, key, credential);
        return WAITING;
    }
    fc_buf_clear(&ex->identity.result);
    ex->identity.result = result;
    if (!apply_result(ex, progress))
        return REFUSED;
    if (cached)
        count_auth(ex, FC_AUTH_CELL_CACHE_HITS);
    return ACCEPTED;
}

static forward_auth_callback on_service_result;

/* Try the remaining providers. Returns true if the request may proceed, or false if it was rejected or is waiting for
 * verification. */
static bool try_providers(fc_exchange *ex, auth_progress progress)
{
    fc_http_req *req = ex->req;
    const fc_route_auth *wanted = ex->route->auth;
    char buffer[FC_BUF_LARGE];
    for (; progress.next < wanted->providers_len; progress.next++) {
        const fc_auth_provider *provider = wanted->providers[progress.next];
        fc_slice credential = {NULL, 0};
        if (provider->service) {
            count_auth(ex, FC_AUTH_CELL_QUEUED);
            forward_auth_begin(ex, provider->service, on_service_result, progress.reason);
            return false;
        }
        fc_auth_found found = find_credential(provider, req, buffer, &credential);
        if (found == FC_AUTH_ABSENT || (progress.is_key && provider->source == FC_AUTH_BEARER))
            continue;
        if (found == FC_AUTH_AMBIGUOUS) {
            if (!charge_for_refusal(ex, progress))
                return false;
            if (provider->source == FC_AUTH_BASIC)
                reject(ex, FC_AUTH_PASSWORD);
            else
                reject_ambiguous(ex);
            return false;
        }
        check_result result = check_credential(ex, &progress, credential);
        if (result != REFUSED)
            return result == ACCEPTED;
    }
    if ((progress.reason == FC_AUTH_MISSING || progress.reason == FC_AUTH_LOGIN) && !wanted->required) {
        if (forwards_tokens(wanted) && fc_auth_may_hold_token(&req->head, req->base)) {
            reject_ambiguous(ex);
            return false;
        }
        count_auth(ex, FC_AUTH_CELL_ANONYMOUS);
        return admit(ex);
    }
    if (charge_for_refusal(ex, progress))
        reject(ex, final_reason(ex, progress.reason, buffer));
    return false;
}

/* Continue with the current provider's result. */
static void continue_with(fc_exchange *ex, auth_progress progress, const fc_auth_result *result)
{
    fc_buf_clear(&ex->identity.result);
    if (!(ex->identity.result = exchange_alloc(ex, fc_auth_result_size(result)))) {
        exchange_send_no_buffers(ex);
        return;
    }
    memcpy(ex->identity.result->data, result, fc_auth_result_size(result));
    bool accepted = apply_result(ex, &progress);
    progress.next++;
    if (accepted || try_providers(ex, progress))
        exchange_resume(ex);
}

static void on_complete(fc_auth_wait *wait, const fc_auth_result *result)
{
    auth_context *c = FC_CONTAINER_OF(wait, auth_context, wait);
    fc_exchange *ex = c->ex;
    auth_progress progress = c->progress;
    ex->state = EX_PHASES;
    exchange_detach(ex, &c->context);
    continue_with(ex, progress, result);
}

static void on_turn(fc_auth_turn *turn)
{
    auth_context *c = FC_CONTAINER_OF(turn, auth_context, turn);
    fc_exchange *ex = c->ex;
    auth_progress progress = c->progress;
    ex->state = EX_PHASES;
    exchange_detach(ex, &c->context);
    if (try_providers(ex, progress))
        exchange_resume(ex);
}

/* Forward auth is always a route's last provider. */
static void on_service_result(fc_exchange *ex, uint32_t earlier_reason, fc_auth_reason reason, fc_slice credential)
{
    auth_progress progress = {.next = ex->route->auth->providers_len - 1, .reason = (fc_auth_reason)earlier_reason};
    if (reason != FC_AUTH_OK) {
        continue_with(ex, progress, &(fc_auth_result){.reason = (uint8_t)reason});
        return;
    }
    check_result result = check_credential(ex, &progress, credential);
    progress.next++;
    if (result == ACCEPTED || (result == REFUSED && try_providers(ex, progress)))
        exchange_resume(ex);
}

bool auth_verify(fc_exchange *ex)
{
    if (!ex->route->auth)
        return admit(ex);
    fc_buf_clear(&ex->identity.result); /* An internal redirect does not carry over another route's result. */
    ex->identity = (exchange_identity){.withholds_key = ex->identity.withholds_key};
    return try_providers(ex, (auth_progress){.reason = FC_AUTH_MISSING});
}

/* Enforces a route's rate and concurrency limits: key computation, charging, refunds and waiting for Redis.
 * fc/proxy/limit.h describes the semantics. */
#include <sys/param.h>

#include "limits.h"
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"

/* When a query parameter, a cookie or a claim is part of a rate limit key, it is truncated to this many bytes. */
#define DECODED_MAX 4096
/* Maximum Redis round trips per request. Several are needed only at the limit, when Redis grants fewer units than the
 * waiting requests need. */
#define ROUNDS_MAX 3
/* Upper bound on the size of the Retry-After and RateLimit header lines. */
#define HEADERS_MAX (128 + FC_LIMITS_MAX * (FC_LIMIT_POLICY_MAX + FC_LIMIT_NAME_MAX + 48))

struct fc_limit_state {
    exchange_context context;
    uint32_t n; /* The number of limits in `uses`. */
    /* Limits are checked in two phases, before and after authentication. This is the index in `uses` at which the
     * current phase starts. */
    uint32_t first;
    uint32_t rounds;                  /* Redis round trips made for the limits that are currently being checked. */
    fc_quota_wait *wait;              /* Set while waiting for Redis. */
    const fc_limit *refused;          /* The first limit that rejected the request. */
    const fc_limit *dry_run_exceeded; /* The first dry-run limit that was exceeded. */
    fc_limit_use uses[FC_LIMITS_MAX];
};

_Static_assert(sizeof(struct fc_limit_state) <= FC_BUF_SMALL, "fc_limit_state must fit in a small buffer");

static void end_limits(fc_exchange *ex, exchange_context *context);

static void on_timeout(fc_exchange *ex)
{
    exchange_send_error(ex, PROBLEM_TOTAL_TIMEOUT, "the route's total timeout expired during the rate limit check",
                        NULL);
}

static const context_type limit_type = {.end = end_limits, .timeout = on_timeout, .survives_redirect = true};

static struct fc_limit_state *state_of(const fc_exchange *ex) { return exchange_context_of(ex, &limit_type); }

static void count_limit(fc_proxy *proxy, const fc_limit *limit, fc_limit_cell cell)
{
    if (proxy->metrics.row)
        proxy->metrics.row[limit->cells[cell]]++;
}

/* --- the key ------------------------------------------------------------------------------------------------------ */

struct scratch {
    fc_addr client;
    char host[FC_HOST_MAX], decoded[DECODED_MAX];
};

static bool is_identity_part(const fc_exchange *ex, const fc_limit_part *part)
{
    return part->by == FC_LIMIT_USER || part->by == FC_LIMIT_CLAIM ||
           (part->by == FC_LIMIT_HEADER && table_is_identity_header(ex->table, part->name));
}

/* Return whether the limit's key is known only after authentication. */
static bool needs_identity(const fc_exchange *ex, const fc_limit *limit)
{
    for (uint32_t i = 0; i < limit->parts_len; i++)
        if (is_identity_part(ex, &limit->parts[i]))
            return true;
    return false;
}

static fc_slice client_value(const fc_exchange *ex, const fc_limit *limit, struct scratch *s)
{
    s->client = exchange_client(ex->req);
    fc_limit_mask(limit, &s->client);
    return (fc_slice){(const char *)s->client.ip, sizeof s->client.ip};
}

/* Return `value`, or else the user, or else the client's address. Control characters, which no claim contains, mark a
 * substitute and end the authority, so different users never share a counter. The gateway's ratelimit/limits.py
 * writes the same format. A consumer's value has no authority, because it is the same for all providers. */
static fc_slice identity_value(const fc_exchange *ex, const fc_limit *limit, fc_slice value, struct scratch *s)
{
    const exchange_identity *identity = &ex->identity;
    if (value.n && !identity->authority.n)
        return value;
    fc_text out = fc_text_at(s->decoded, sizeof s->decoded);
    if (!value.n && !identity->subject.n) {
        FC_TEXT_LIT(&out, "\2");
        fc_text_slice(&out, client_value(ex, limit, s));
        return (fc_slice){s->decoded, fc_text_len(&out)};
    }
    if (identity->authority.n) {
        fc_text_slice(&out, identity->authority);
        FC_TEXT_LIT(&out, "\3");
    }
    if (!value.n) {
        FC_TEXT_LIT(&out, "\1");
        value = identity->subject;
    }
    fc_text_put(&out, value.p, MIN(value.n, (size_t)(out.end - out.p)));
    return (fc_slice){s->decoded, fc_text_len(&out)};
}

static fc_slice part_value(const fc_exchange *ex, const fc_limit *limit, const fc_limit_part *part, struct scratch *s)
{
    const fc_http_req *req = ex->req;
    fc_slice value = {NULL, 0};
    switch (part->by) {
    case FC_LIMIT_IP:
        return client_value(ex, limit, s);
    case FC_LIMIT_USER:
        return identity_value(ex, limit, ex->identity.subject, s);
    case FC_LIMIT_CLAIM:
        return identity_value(ex, limit, exchange_claim(ex, part->name), s);
    case FC_LIMIT_ROUTE:
        return ex->route->limit_key;
    case FC_LIMIT_HOST:
        value = exchange_host(req, s->host);
        value.n -= value.n && value.p[value.n - 1] == '.';
        return value;
    case FC_LIMIT_HEADER:
        return is_identity_part(ex, part) ? identity_value(ex, limit, exchange_identity_header(ex, part->name), s)
                                          : exchange_unique_header(req, part->name);
    case FC_LIMIT_COOKIE:
        value = exchange_unique_cookie(req, part->name);
        break;
    case FC_LIMIT_QUERY:
        value = exchange_unique_query(req, part->name);
        break;
    }
    return (fc_slice){s->decoded, fc_query_decode(value, s->decoded, sizeof s->decoded)};
}

/* Return a hash of the request values, such as the client IP or a header, that form this limit's key. The values are
 * hashed one at a time, because they share one scratch buffer. */
static uint64_t key_fingerprint(const fc_exchange *ex, const fc_limit *limit)
{
    struct scratch scratch;
    uint64_t hashes[FC_LIMIT_PARTS_MAX];
    for (uint32_t i = 0; i < limit->parts_len; i++) {
        fc_slice value = part_value(ex, limit, &limit->parts[i], &scratch);
        hashes[i] = fc_hash(limit->key, value.p, value.n);
    }
    return fc_limit_fingerprint(limit, hashes);
}

/* --- charging ----------------------------------------------------------------------------------------------------- */

static fc_limiter_limit rate_of(const fc_limit_use *use)
{
    const fc_limit *limit = use->limit;
    return (fc_limiter_limit){.limiter = limit->table,
                              .quota = &limit->quota,
                              .windows = limit->windows,
                              .window = &limit->window,
                              .overflow = limit->overflow,
                              .fingerprint = use->fingerprint,
                              .cost = 1,
                              .overflowed = use->overflowed};
}

static void peek(fc_limit_use *use, uint64_t now_ns)
{
    fc_limiter_limit rate = rate_of(use);
    fc_limiter_limit_peek(&rate, now_ns);
    use->result = rate.result;
}

static void acquire_permit(fc_limit_use *use)
{
    const fc_limit *limit = use->limit;
    uint32_t held;
    use->permit = fc_inflight_acquire(limit->inflight, use->fingerprint, limit->max_concurrent, &held);
    bool allowed = use->permit >= 0 || (use->permit == FC_INFLIGHT_FULL && !limit->reject_when_full);
    use->result = (fc_gcra_result){
        .limit = limit->max_concurrent,
        .remaining = allowed && held < limit->max_concurrent ? limit->max_concurrent - held : 0,
        .allowed = allowed,
    };
    if (use->permit < 0)
        use->permit = -1;
}

/* Fill in the result of a distributed limit from its last known state, for the RateLimit headers. */
static void fill_distributed_result(fc_limit_use *use, uint64_t now_ns, bool allowed, uint64_t left, uint64_t until_ns)
{
    fc_gcra_result *a = &use->result;
    peek(use, now_ns);
    a->remaining = a->remaining + left < a->limit ? a->remaining + left : a->limit;
    if (!allowed && a->retry_ns == 0)
        a->retry_ns = until_ns > now_ns ? until_ns - now_ns : 1;
    if (allowed)
        a->retry_ns = 0;
    a->allowed = allowed;
}

static void refund(fc_limit_use *use, uint64_t now_ns)
{
    const fc_limit *limit = use->limit;
    if (use->permit >= 0) {
        fc_inflight_release(limit->inflight, use->permit, use->fingerprint);
        use->permit = -1;
    }
    if (use->charged) {
        fc_limiter_limit rate = rate_of(use);
        if (!use->allowance)
            fc_limiter_limit_refund(&rate, use->charged_ns);
        else if (!limit->windows)
            fc_allowance_refund(limit->allowances, use->fingerprint, now_ns, 1);
        peek(use, now_ns);
        /* The summary of a distributed sliding window does not show the refund until Redis has replied. */
        if (use->allowance && limit->windows && use->result.remaining < use->result.limit)
            use->result.remaining++;
        /* The peek tested whether a further request would pass. This request did pass the limit, so report it as
         * allowed. */
        use->result.allowed = true;
        use->charged = false;
    }
}

/* Charge a distributed limit against the quota already leased from Redis. `rounds` is the number of Redis round trips
 * so far. Returns true if more quota must be fetched before deciding. */
static bool take_units(const fc_quota_queue *queue, uint32_t rounds, fc_limit_use *use, uint64_t now_ns)
{
    const fc_limit *limit = use->limit;
    uint64_t left = 0, until_ns = now_ns;
    if (fc_quota_unreachable(queue)) {
        bool allowed = limit->on_redis_error == FC_LIMIT_FALLBACK_ADMIT;
        fill_distributed_result(use, now_ns, allowed, 0, now_ns + queue->retry_ns);
        return false;
    }
    fc_allowance_result result = fc_allowance_take(limit->allowances, use->fingerprint, now_ns, 1, &left, &until_ns);
    if (result == FC_ALLOWANCE_NONE && rounds < ROUNDS_MAX)
        return true;
    use->charged = use->allowance = result == FC_ALLOWANCE_TAKEN;
    fill_distributed_result(use, now_ns, use->charged, left, until_ns);
    return false;
}

typedef enum outcome { CHARGED, REFUSED, NEEDS_FETCH } outcome;

/* Count the request against the limits that are being checked. Concurrency permits and quota from Redis are taken
 * first, because they are easy to return if another limit rejects the request. Then either all local rate limits are
 * charged or none is. When called again after waiting for Redis, this skips the limits that are already charged. */
static outcome charge(const fc_quota_queue *queue, struct fc_limit_state *state, uint64_t now_ns)
{
    fc_limiter_limit rates[FC_LIMITS_MAX];
    fc_limit_use *by_rate[FC_LIMITS_MAX];
    uint32_t len = 0;
    bool allowed = true, needs_fetch = false;
    for (uint32_t i = state->first; i < state->n; i++) {
        fc_limit_use *use = &state->uses[i];
        const fc_limit *limit = use->limit;
        if (limit->allowances && !use->charged &&
            !(fc_quota_unreachable(queue) && limit->on_redis_error == FC_LIMIT_FALLBACK_LOCAL)) {
            bool unknown = take_units(queue, state->rounds, use, now_ns);
            use->decided = !unknown;
            needs_fetch = needs_fetch || unknown;
            allowed = allowed && (use->result.allowed || limit->dry_run);
        } else if (use->charged || limit->dry_run) {
            continue;
        } else if (limit->table) {
            rates[len] = rate_of(use);
            by_rate[len++] = use;
        } else if (use->permit < 0) {
            acquire_permit(use);
            allowed = allowed && use->result.allowed;
        }
    }
    if (allowed && !needs_fetch)
        allowed = fc_limiter_hit_all(rates, len, now_ns);
    else
        for (uint32_t i = 0; i < len; i++) {
            fc_limiter_limit_peek(&rates[i], now_ns);
            allowed = allowed && rates[i].result.allowed;
        }
    for (uint32_t i = 0; i < len; i++) {
        by_rate[i]->result = rates[i].result;
        by_rate[i]->charged = allowed && !needs_fetch && !rates[i].full;
        by_rate[i]->charged_ns = now_ns;
        by_rate[i]->overflowed = rates[i].overflowed;
    }
    return !allowed ? REFUSED : needs_fetch ? NEEDS_FETCH : CHARGED;
}

static void check_dry_run(struct fc_limit_state *state, fc_limit_use *use, uint64_t now_ns)
{
    const fc_limit *limit = use->limit;
    if (use->decided) {
        use->decided = false;
    } else if (limit->table) {
        fc_limiter_limit rate = rate_of(use);
        fc_limiter_limit_hit(&rate, now_ns);
        use->result = rate.result;
        use->charged = !rate.full && rate.result.allowed;
        use->charged_ns = now_ns;
        use->overflowed = rate.overflowed;
    } else {
        acquire_permit(use);
    }
    if (!use->result.allowed && !state->dry_run_exceeded)
        state->dry_run_exceeded = limit;
}

/* --- rejection ---------------------------------------------------------------------------------------------------- */

static void reject(fc_exchange *ex, struct fc_limit_state *state)
{
    char lines[HEADERS_MAX];
    char members[64 + FC_LIMITS_MAX * (FC_LIMIT_NAME_MAX + 4)];
    fc_text out = fc_text_at(lines, sizeof lines - 1), json = fc_text_at(members, sizeof members - 1);
    FC_TEXT_LIT(&json, ",\"violated-policies\":[");
    for (uint32_t i = 0; i < state->n; i++) {
        const fc_limit *limit = state->uses[i].limit;
        if (limit->dry_run || state->uses[i].result.allowed)
            continue;
        if (state->refused)
            FC_TEXT_LIT(&json, ",");
        else
            state->refused = limit;
        FC_TEXT_LIT(&json, "\"");
        fc_text_slice(&json, limit->name);
        FC_TEXT_LIT(&json, "\"");
        count_limit(proxy_of(ex->req), limit, FC_LIMIT_REFUSED);
    }
    if (proxy_of(ex->req)->metrics.row)
        proxy_of(ex->req)->metrics.row[route_metrics(ex)->limited]++;
    FC_TEXT_LIT(&json, "]");
    put_number_header(&out, "Retry-After: ", fc_limit_retry_after(state->uses, state->n));
    fc_limit_put_headers(&out, state->uses, state->n, true);
    *out.p = *json.p = 0;
    exchange_send_error_with(ex, PROBLEM_QUOTA, "a rate or concurrency limit was exceeded", lines, members);
}

/* --- waiting for Redis -------------------------------------------------------------------------------------------- */

/* A waiter has one quota request for each limit for which this is true, in the order of the limits. */
static bool needs_quota(const fc_limit_use *use) { return use->limit->allowances && !use->charged && !use->decided; }

static bool add_quota_request(fc_quota_wait *wait, const fc_exchange *ex, const fc_limit_use *use)
{
    const fc_limit *limit = use->limit;
    struct scratch scratch;
    fc_quota_request *request = &wait->requests[wait->n++];
    *request = (fc_quota_request){.fingerprint = use->fingerprint,
                                  .lease_ns = limit->lease_ns,
                                  .quota = limit->quota,
                                  .window_limit = limit->window.limit,
                                  .window_ns = limit->window.period_ns,
                                  .charged_ns = use->charged_ns,
                                  .refund = use->charged,
                                  .reject_when_full = limit->reject_when_full,
                                  .name_at = (uint32_t)wait->text.len,
                                  .name_len = (uint32_t)limit->shared_name.n};
    bool ok = fc_grow_add(&wait->text, limit->shared_name.p, limit->shared_name.n);
    request->text_at = (uint32_t)wait->text.len;
    for (uint32_t i = 0; ok && i < limit->parts_len; i++) {
        fc_slice value = part_value(ex, limit, &limit->parts[i], &scratch);
        uint32_t n = (uint32_t)value.n;
        ok = fc_grow_add(&wait->text, (const char *)&n, sizeof n) && fc_grow_add(&wait->text, value.p, value.n);
    }
    request->text_len = (uint32_t)(wait->text.len - request->text_at);
    return ok;
}

/* Refund all limits of a request that will not be served. If the queue is full, the units of distributed sliding
 * windows stay charged. */
static void refund_all(fc_exchange *ex, struct fc_limit_state *state, uint64_t now_ns)
{
    for (uint32_t i = 0; i < state->n; i++) {
        fc_limit_use *use = &state->uses[i];
        fc_quota_wait *wait = NULL;
        if (use->charged && use->allowance && use->limit->windows)
            wait = fc_quota_wait_new(proxy_of(ex->req)->quotas, 1, NULL, NULL);
        if (wait && add_quota_request(wait, ex, use))
            fc_quota_submit(wait);
        else if (wait)
            fc_quota_cancel(wait, false);
        refund(use, now_ns);
    }
}

static void on_complete(fc_quota_wait *wait);

static void wait_for_quota(fc_exchange *ex, struct fc_limit_state *state)
{
    fc_http_req *req = ex->req;
    fc_quota_wait *wait = fc_quota_wait_new(proxy_of(req)->quotas, state->n - state->first, ex, on_complete);
    bool ok = wait != NULL;
    for (uint32_t i = state->first; ok && i < state->n; i++)
        if (needs_quota(&state->uses[i]))
            ok = add_quota_request(wait, ex, &state->uses[i]);
    if (!ok) {
        if (wait)
            fc_quota_cancel(wait, false);
        refund_all(ex, state, exchange_loop(ex)->now_ns);
        exchange_send_error(ex, PROBLEM_OVERLOADED, "too many requests are waiting for a distributed rate limit check",
                            "Retry-After: 1\r\n");
        return;
    }
    state->wait = wait;
    state->rounds++;
    exchange_suspend(ex, &state->context);
    fc_quota_submit(wait);
}

/* Evaluate the limits of the current phase (before or after authentication). Returns true if the request may proceed,
 * or false if it was rejected or is waiting for Redis. */
static bool decide(fc_exchange *ex, struct fc_limit_state *state)
{
    uint64_t now_ns = exchange_loop(ex)->now_ns;
    switch (charge(proxy_of(ex->req)->quotas, state, now_ns)) {
    case REFUSED:
        for (uint32_t i = state->first; i < state->n; i++) {
            fc_limit_use *use = &state->uses[i];
            /* Another limit rejected the request before Redis was queried for this one, so report its last known
             * state. */
            if (use->limit->allowances && !use->result.limit)
                fill_distributed_result(use, now_ns, true, 0, now_ns);
        }
        refund_all(ex, state, now_ns);
        reject(ex, state);
        return false;
    case NEEDS_FETCH:
        wait_for_quota(ex, state);
        return false;
    case CHARGED:
        break;
    }
    for (uint32_t i = state->first; i < state->n; i++)
        if (state->uses[i].limit->dry_run)
            check_dry_run(state, &state->uses[i], now_ns);
    return true;
}

/* Mark a limit as charged with units that Redis granted to this request. They bypass the allowance, where they could
 * expire, or be taken by another request, before this one resumes. */
static void accept_grant(fc_limit_use *use, const fc_quota_request *request, uint64_t now_ns)
{
    uint64_t left, until_ns;
    fc_allowance_take(use->limit->allowances, use->fingerprint, now_ns, 0, &left, &until_ns);
    use->charged = use->allowance = use->decided = true;
    use->charged_ns = request->charged_ns;
    fill_distributed_result(use, now_ns, true, left, now_ns);
}

static void on_complete(fc_quota_wait *wait)
{
    fc_exchange *ex = wait->owner;
    struct fc_limit_state *state = state_of(ex);
    const fc_quota_request *request = wait->requests;
    for (uint32_t i = state->first; i < state->n; i++)
        if (needs_quota(&state->uses[i]) && request++->granted)
            accept_grant(&state->uses[i], request - 1, exchange_loop(ex)->now_ns);
    state->wait = NULL;
    ex->state = EX_PHASES;
    if (decide(ex, state))
        exchange_resume(ex);
}

/* Returns false if they do not fit. The configuration ensures that those of one route and its plans do. */
static bool add_uses(const fc_exchange *ex, struct fc_limit_state *state, const fc_route_limits *set, bool after_auth)
{
    for (uint32_t i = 0; set && i < set->len; i++) {
        const fc_limit *limit = set->limits[i];
        bool skip = needs_identity(ex, limit) != after_auth;
        for (uint32_t j = 0; j < state->n; j++) /* The plan, or the route before a redirect, may also list it. */
            skip = skip || state->uses[j].limit == limit;
        if (!skip && state->n == FC_LIMITS_MAX)
            return false;
        if (!skip)
            state->uses[state->n++] = (fc_limit_use){
                .limit = limit, .fingerprint = key_fingerprint(ex, limit), .permit = -1, .result = {.allowed = true}};
    }
    return true;
}

static bool check_limits(fc_exchange *ex, bool after_auth)
{
    const fc_route_limits *set = ex->route->limits;
    struct fc_limit_state *state = state_of(ex);
    if (!state && !(state = exchange_attach(ex, &limit_type, sizeof *state)))
        return exchange_send_no_buffers(ex);
    state->first = state->n;
    state->rounds = 0;
    uint32_t plan = ex->identity.subject.n ? exchange_auth_result(ex)->plan : 0;
    if (!add_uses(ex, state, set, after_auth) ||
        (plan && plan <= set->plans_len && !add_uses(ex, state, set->plans[plan - 1], after_auth))) {
        state->n = state->first;
        return exchange_send_error(ex, PROBLEM_BAD_REDIRECT,
                                   "the routes of an internal redirect have too many rate limits in total", NULL);
    }
    return decide(ex, state);
}

bool limit_before_auth(fc_exchange *ex) { return !ex->route->limits || check_limits(ex, false); }
bool limit_after_auth(fc_exchange *ex) { return !ex->route->limits || check_limits(ex, true); }

bool limit_add_headers(fc_exchange *ex, response *r)
{
    const struct fc_limit_state *state = state_of(ex);
    if (state) {
        char lines[HEADERS_MAX];
        fc_text out = fc_text_at(lines, sizeof lines);
        fc_limit_put_headers(&out, state->uses, state->n, false);
        message_add_lines(&r->message, (fc_slice){lines, fc_text_len(&out)});
    }
    return true;
}

static void end_limits(fc_exchange *ex, exchange_context *context)
{
    struct fc_limit_state *state = (struct fc_limit_state *)context;
    if (state->refused)
        ex->report.limit = state->refused->name;
    if (state->dry_run_exceeded)
        ex->report.limit_dry_run = state->dry_run_exceeded->name;
    if (state->wait) {
        fc_quota_cancel(state->wait, true);
        for (uint32_t i = 0; i < state->n; i++)
            if (state->uses[i].allowance) /* Refund the rate limit quota, because the request was never served. */
                refund(&state->uses[i], exchange_loop(ex)->now_ns);
    }
    for (uint32_t i = 0; i < state->n; i++) {
        fc_limit_use *use = &state->uses[i];
        if (use->permit >= 0)
            fc_inflight_release(use->limit->inflight, use->permit, use->fingerprint);
        if (state->refused)
            continue;
        count_limit(proxy_of(ex->req), use->limit, use->result.allowed ? FC_LIMIT_ADMITTED : FC_LIMIT_DRY);
    }
}

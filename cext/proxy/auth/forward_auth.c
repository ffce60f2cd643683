/* Forward auth: a subrequest asks an HTTP service about each request, like nginx's auth_request.
 *
 * If the service admits the request, the headers that it returned are the request's credential. The verifier turns them
 * into an identity, and that result is cached like any other. The service's decision is never cached. */
#include "forward_auth.h"
#include "auth.h"
#include "proxy/exchange/credentials.h"
#include "proxy/exchange/forward.h"
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "proxy/exchange/url.h"
#include "proxy/percent.h"
#include "variants.h"

#define HEADERS_MAX (24u * 1024u)
#define BODY_MAX (32u * 1024u) /* A longer body of a denial is dropped. */

/* The context of the client's exchange. */
typedef struct service_check {
    exchange_context context;
    const fc_forward_auth *service;
    forward_auth_callback *on_result;
    uint32_t token;
    fc_exchange *subrequest;
    /* The strictest response so far. `headers` are the credential, or the headers of a denial. */
    fc_auth_reason reason;
    uint16_t status;
    fc_grow headers, body;
    fc_grow cookies;   /* The Set-Cookie lines of all responses. */
    fc_slice variants; /* Those that remain to be checked. */
    char text[];
} service_check;

/* The context of the subrequest. */
typedef struct service_call {
    exchange_context context;
    body_filter filter;  /* Collects the body of a denial. */
    fc_exchange *client; /* NULL if it has ended. */
} service_call;

static void end_call(fc_exchange *subrequest, exchange_context *context);
static const context_type call_type = {.end = end_call};

static void end_check(fc_exchange *ex, exchange_context *context)
{
    service_check *check = (service_check *)context;
    if (check->subrequest) {
        ((service_call *)exchange_context_of(check->subrequest, &call_type))->client = NULL;
        exchange_cancel_subrequest(check->subrequest);
    }
    fc_grow_reset(&check->headers, 0);
    fc_grow_reset(&check->body, 0);
    fc_grow_reset(&check->cookies, 0);
}

static void on_timeout(fc_exchange *ex)
{
    exchange_send_error(ex, (enum problem)(PROBLEM_AUTH + FC_AUTH_UNAVAILABLE), "the auth service timed out",
                        "Retry-After: 1\r\n");
}

static const context_type check_type = {.end = end_check, .timeout = on_timeout, .survives_redirect = true};

static service_check *check_of(const fc_exchange *ex) { return exchange_context_of(ex, &check_type); }
static fc_slice text_of(const fc_grow *text) { return (fc_slice){text->p ? text->p : "", text->len}; }

/* --- the request -------------------------------------------------------------------------------------------------- */

/* Return whether the service must not get this header from the client. Services learn about the request from the first
 * few, and even a trusted proxy may pass on forged ones. */
static bool is_withheld(fc_slice name)
{
    char buffer[32];
    fc_slice folded = {buffer, fc_header_name_fold(name, buffer, sizeof buffer)};
    return fc_slice_starts_with_nocase(folded, "x-forwarded-") || fc_slice_starts_with_nocase(folded, "x-original-") ||
           fc_slice_is_nocase(folded, "forwarded") || fc_slice_is_nocase(folded, "x-real-ip") ||
           fc_slice_is_nocase(folded, "accept-encoding") || fc_slice_is_nocase(folded, "content-encoding") ||
           exchange_is_condition(name);
}

/* Write the host that selected the route, without a final dot. */
static void put_host(fc_text *out, const fc_http_req *req)
{
    fc_slice port = fc_http_slice(req, req->head.authority), host = take_until(&port, ":");
    host.n -= host.n && host.p[host.n - 1] == '.';
    fc_text_lower(out, host);
    fc_text_lower(out, port);
}

/* Add the headers that describe one variant. The X-Original names are those of nginx configurations. */
static void describe_variant(message *m, const fc_exchange *ex, fc_slice method, fc_slice path)
{
    fc_http1_field url = message_begin_header(m, SLICE("X-Original-URL"));
    fc_text_slice(&m->text, exchange_scheme(ex->req));
    FC_TEXT_LIT(&m->text, "://");
    fc_slice host = {m->text.p, 0};
    put_host(&m->text, ex->req);
    host.n = (size_t)(m->text.p - host.p);
    fc_slice uri = {m->text.p, 0};
    fc_text_slice(&m->text, path);
    exchange_put_public_query(&m->text, ex, ex->route);
    uri.n = (size_t)(m->text.p - uri.p);
    message_end_header(m, url);
    message_add(m, SLICE("X-Original-Method"), method);
    message_add(m, SLICE("X-Original-URI"), uri);
    message_add(m, SLICE("X-Forwarded-Method"), method);
    message_add(m, SLICE("X-Forwarded-Proto"), exchange_scheme(ex->req));
    message_add(m, SLICE("X-Forwarded-Host"), host);
    message_add(m, SLICE("X-Forwarded-Uri"), uri);
    /* An unknown address is 0.0.0.0, because the service may grant more access to that of the trusted proxy. */
    char text[FC_ADDR_TEXT_MAX];
    fc_addr address;
    fc_slice client =
        exchange_find_client(ex->req, &address) ? (fc_slice){text, fc_addr_text(&address, text)} : SLICE("0.0.0.0");
    message_add(m, SLICE("X-Forwarded-For"), client);
    message_add(m, SLICE("X-Real-IP"), client);
}

static upstream_request *make_request(const fc_exchange *ex, const fc_forward_auth *service, fc_slice method,
                                      fc_slice path)
{
    const fc_http_req *req = ex->req;
    message m = scratch_message(ex);
    m.head.method_id = FC_METHOD_GET;
    m.head.method = message_store(&m, SLICE("GET"));
    m.head.target = message_store(&m, service->target);
    message_add(&m, SLICE("Host"), service->host);
    for (const fc_http1_field *f = req->head.fields; f < req->head.fields + req->head.fields_len; f++) {
        fc_slice name = fc_http_slice(req, f->name);
        if (f->id == FC_FIELD_AUTHORIZATION || (exchange_admits_header(ex, f->id, name) && !is_withheld(name)))
            message_add(&m, name, fc_http_slice(req, f->value));
    }
    exchange_remove_second_spellings(&m);
    describe_variant(&m, ex, method, path);
    message_add(&m, SLICE("X-Request-Id"), exchange_request_id(ex));
    return upstream_request_new(ex, &m);
}

/* Check the next variant, or report the result if none remains that could change it. */
static void check_next(fc_exchange *ex, service_check *check)
{
    fc_slice method, path;
    if (check->reason == FC_AUTH_FORBIDDEN || check->reason == FC_AUTH_UNAVAILABLE ||
        !take_header_line(&check->variants, &method, &path)) {
        ex->state = EX_PHASES;
        check->on_result(ex, check->token, check->reason, text_of(&check->headers));
        return;
    }
    upstream_request *request = make_request(ex, check->service, method, path);
    fc_exchange *subrequest = request ? exchange_begin_subrequest(ex, check->service->route, request, false) : NULL;
    service_call *call = subrequest ? exchange_attach(subrequest, &call_type, sizeof *call) : NULL;
    upstream_request_clear(&request);
    if (!call) {
        if (subrequest)
            exchange_cancel_subrequest(subrequest);
        exchange_send_no_buffers(ex);
        return;
    }
    call->client = ex;
    check->subrequest = subrequest;
    subrequest->req->conn->extra_stream = ex->req->conn->extra_stream; /* It uses the client's share of connections. */
    fc_loop *loop = exchange_loop(ex);
    fc_loop_timer(loop, &subrequest->total, fc_loop_now_ms(loop) + subrequest->route->total_ms);
    exchange_connect(subrequest);
}

void forward_auth_begin(fc_exchange *ex, const fc_forward_auth *service, forward_auth_callback *on_result,
                        uint32_t token)
{
    /* An upstream could resolve such a path to one outside the prefix that the service sees. */
    fc_slice path = ex->match.path;
    if ((path.n > 1 && path.p[1] == '/') || fc_path_variant_flags(path) & FC_VARIANT_RESOLVE_DOTS) {
        exchange_send_error(ex, PROBLEM_BAD_REQUEST,
                            "the path must not start with // or contain an encoded dot segment", NULL);
        return;
    }
    char buffer[FC_BUF_LARGE - sizeof(service_check)];
    fc_text variants = fc_text_at(buffer, sizeof buffer);
    if (!auth_put_variants(&variants, ex)) {
        exchange_send_error(ex, PROBLEM_BAD_REQUEST, "the request's path or method override is ambiguous", NULL);
        return;
    }
    service_check *check = exchange_attach(ex, &check_type, sizeof *check + fc_text_len(&variants));
    if (!check) {
        exchange_send_no_buffers(ex);
        return;
    }
    check->service = service;
    check->on_result = on_result;
    check->token = token;
    check->headers.max = check->cookies.max = HEADERS_MAX;
    check->variants = (fc_slice){memcpy(check->text, buffer, fc_text_len(&variants)), fc_text_len(&variants)};
    exchange_suspend(ex, &check->context);
    check_next(ex, check);
}

/* --- the response ------------------------------------------------------------------------------------------------- */

static bool add_line(fc_grow *lines, fc_slice name, fc_slice value)
{
    return fc_grow_add(lines, name.p, name.n) && fc_grow_add(lines, ": ", 2) && fc_grow_add(lines, value.p, value.n) &&
           fc_grow_add(lines, "\r\n", 2);
}

static bool add_cookie(service_check *check, fc_slice cookie)
{
    for (fc_slice lines = text_of(&check->cookies), name, value; take_header_line(&lines, &name, &value);)
        if (fc_slice_equal(value, cookie))
            return true;
    return add_line(&check->cookies, SLICE("Set-Cookie"), cookie);
}

/* Return whether the header belongs to the credential or, in a denial, is relayed. */
static bool is_kept(const service_check *check, const upstream_response *received, const fc_http1_field *f)
{
    fc_slice name = fc_slice_at(received->base, f->name);
    if (check->reason != FC_AUTH_OK)
        return exchange_forwards_reply_header(received->base, received->head, f) && f->id != FC_FIELD_DATE &&
               f->id != FC_FIELD_SERVER && !fc_slice_is_nocase(name, "Cache-Control");
    for (uint32_t i = 0; i < check->service->headers_len; i++)
        if (fc_slice_equal_nocase(name, check->service->headers[i]))
            return true;
    return false;
}

static int collect_body(fc_exchange *subrequest, body_filter *self, fc_buf *buf, const char *p, size_t n)
{
    fc_grow *body = &check_of(FC_CONTAINER_OF(self, service_call, filter)->client)->body;
    if (!fc_grow_add(body, p, n)) {
        fc_grow_reset(body, 0);
        body->max = 0;
    }
    return 0;
}

static int end_body(fc_exchange *subrequest, body_filter *self) { return 0; }

static const body_filter_ops collect_ops = {.write = collect_body, .end = end_body};

static int strictness(fc_auth_reason reason) { return reason == FC_AUTH_OK ? 0 : reason == FC_AUTH_LOGIN ? 1 : 2; }

bool auth_read_service_response(fc_exchange *subrequest, const upstream_response *received)
{
    service_call *call = exchange_context_of(subrequest, &call_type);
    if (!call)
        return true;
    service_check *check = check_of(call->client);
    uint16_t status = received->head->status;
    fc_auth_reason reason = status < 300                    ? FC_AUTH_OK
                            : status < 400 || status == 401 ? FC_AUTH_LOGIN
                                                            : FC_AUTH_FORBIDDEN;
    bool decides = !check->status || strictness(reason) > strictness(check->reason), fits = true;
    if (decides) {
        check->reason = reason;
        check->status = status;
        check->headers.len = check->body.len = 0;
        check->body.max = BODY_MAX;
        if (reason != FC_AUTH_OK)
            exchange_add_body_filter(subrequest, &call->filter, &collect_ops);
    }
    for (const fc_http1_field *f = received->head->fields;
         fits && f < received->head->fields + received->head->fields_len; f++) {
        fc_slice name = fc_slice_at(received->base, f->name), value = fc_slice_at(received->base, f->value);
        if (fc_slice_is_nocase(name, "Set-Cookie"))
            fits = add_cookie(check, value);
        else if (decides && is_kept(check, received, f))
            fits = add_line(&check->headers, name, value);
    }
    if (fits && status < 500 && status != 304)
        return true;
    if (fits)
        fc_lease_log_failure(&subrequest->upstream.lease, "it responded with status", status);
    exchange_discard_response(subrequest, received->reusable);
    exchange_fail(subrequest, PROBLEM_BAD_RESPONSE,
                  fits ? "the auth service's status must be 2xx, a redirect or 4xx"
                       : "the auth service's response headers are too large",
                  NULL);
    return false;
}

static void end_call(fc_exchange *subrequest, exchange_context *context)
{
    fc_exchange *ex = ((service_call *)context)->client;
    if (!ex)
        return;
    service_check *check = check_of(ex);
    check->subrequest = NULL;
    if (subrequest->report.error) {
        check->reason = FC_AUTH_UNAVAILABLE;
        check->cookies.len = 0;
    }
    check_next(ex, check);
}

/* --- towards the client ------------------------------------------------------------------------------------------- */

/* Add the login URL with the return address. That is relative if the URL is, which needs no allow list. */
static void add_login_location(message *m, const fc_exchange *ex, fc_slice login_url)
{
    fc_text *out = &m->text;
    const char *address = out->p;
    if (*login_url.p != '/') {
        fc_text_slice(out, exchange_scheme(ex->req));
        FC_TEXT_LIT(out, "://");
        fc_text_lower(out, public_url(ex->req).authority);
    }
    fc_text_slice(out, ex->match.path);
    exchange_put_public_query(out, ex, ex->route);
    const char *end = out->p;
    fc_http1_field location = message_begin_header(m, SLICE("Location"));
    fc_text_slice(out, login_url);
    for (const char *p = address; p < end; p++)
        if (percent_is_unreserved((unsigned char)*p))
            fc_text_put(out, p, 1);
        else
            percent_put_escape(out, (unsigned char)*p);
    message_end_header(m, location);
}

static bool is_cors(fc_slice name) { return fc_slice_starts_with_nocase(name, "access-control-"); }

void forward_auth_relay_denial(fc_exchange *ex)
{
    const service_check *check = check_of(ex);
    bool redirects = check->status == 401 && check->service->login_url.n;
    fc_slice body = redirects ? SLICE("") : text_of(&check->body);
    ex->report.error = check->reason == FC_AUTH_LOGIN ? "auth_login" : "auth_forbidden";
    response *r = exchange_new_response(ex, FROM_GATEWAY, redirects ? 302 : check->status);
    message_add(&r->message, SLICE("Cache-Control"), SLICE("no-store"));
    if (redirects)
        add_login_location(&r->message, ex, check->service->login_url);
    else
        message_add_lines(&r->message, text_of(&check->headers));
    if (ex->route->cors)
        message_remove_named(&r->message, is_cors);
    message_set_length(&r->message, body.n);
    exchange_respond(ex, r, body);
}

bool auth_add_cookies(fc_exchange *ex, response *r)
{
    for (const exchange_context *context = ex->contexts; context; context = context->next)
        if (context->type == &check_type)
            message_add_lines(&r->message, text_of(&((const service_check *)context)->cookies));
    return true;
}

/* The errors that the gateway generates, as RFC 9457 problem details, as HTML or as gRPC statuses. */
#include "forward.h"
#include "request.h"
#include "response.h"

/* Fits the largest JSON body, which lists FC_LIMITS_MAX exceeded limits. */
#define PROBLEM_BYTES 2048

static const struct {
    uint16_t status;
    const char *slug, *title, *log_code;
} problems[] = {
    [PROBLEM_BAD_REQUEST] = {400, "bad-request", "Bad Request", "bad_request"},
    [PROBLEM_NO_ROUTE] = {404, "no-route", "Not Found", "no_route"},
    [PROBLEM_METHOD] = {405, "method-not-allowed", "Method Not Allowed", "method"},
    [PROBLEM_IP_DENIED] = {403, "address-denied", "Forbidden", "ip_filter"},
    [PROBLEM_HEADER_TIMEOUT] = {408, "request-timeout", "Request Timeout", "header_timeout"},
    [PROBLEM_BODY_TIMEOUT] = {408, "request-timeout", "Request Timeout", "body_timeout"},
    [PROBLEM_BODY_TOO_LARGE] = {413, "body-too-large", "Content Too Large", "body_limit"},
    [PROBLEM_URL_TOO_LONG] = {414, "url-too-long", "URI Too Long", "url_limit"},
    /* Registered problem types are given as full URIs. This one is from the RateLimit headers draft. */
    [PROBLEM_QUOTA] = {429, "https://iana.org/assignments/http-problem-types#quota-exceeded", "Too Many Requests",
                       "rate_limit"},
    [PROBLEM_HEADER_TOO_LARGE] = {431, "header-too-large", "Request Header Fields Too Large", "header_limit"},
    [PROBLEM_UNKNOWN_CODING] = {501, "unknown-coding", "Not Implemented", "not_implemented"},
    [PROBLEM_BAD_RESPONSE] = {502, "bad-response", "Bad Gateway", "bad_response"},
    [PROBLEM_UPSTREAM_CLOSED] = {502, "bad-response", "Bad Gateway", "upstream_closed"},
    [PROBLEM_CONNECT_FAILED] = {502, "connect-failed", "Bad Gateway", "connect"},
    [PROBLEM_NO_TARGET] = {503, "no-target", "Service Unavailable", "no_target"},
    [PROBLEM_BREAKER_OPEN] = {503, "breaker-open", "Service Unavailable", "breaker_open"},
    [PROBLEM_OVERLOADED] = {503, "overloaded", "Service Unavailable", "overload"},
    [PROBLEM_SHED] = {503, "overloaded", "Service Unavailable", "shed"},
    [PROBLEM_SPOOL] = {503, "buffering-failed", "Service Unavailable", "spool"},
    [PROBLEM_CONNECT_TIMEOUT] = {504, "connect-timeout", "Gateway Timeout", "connect_timeout"},
    [PROBLEM_SEND_TIMEOUT] = {504, "response-timeout", "Gateway Timeout", "send_timeout"},
    [PROBLEM_FIRST_BYTE_TIMEOUT] = {504, "response-timeout", "Gateway Timeout", "first_byte_timeout"},
    [PROBLEM_TOTAL_TIMEOUT] = {504, "response-timeout", "Gateway Timeout", "total_timeout"},
    [PROBLEM_NOT_CACHED] = {504, "not-cached", "Gateway Timeout", "not_cached"},
    [PROBLEM_VERSION] = {505, "http-version", "HTTP Version Not Supported", "version"},
    [PROBLEM_LOOP] = {508, "loop", "Loop Detected", "loop"},
    [PROBLEM_NO_FILE] = {404, "no-file", "Not Found", "no_file"},
    [PROBLEM_FILE_DENIED] = {403, "file-denied", "Forbidden", "file_denied"},
    [PROBLEM_FILE_ERROR] = {500, "file-error", "Internal Server Error", "file_error"},
    [PROBLEM_PRECONDITION] = {412, "precondition-failed", "Precondition Failed", "precondition"},
    [PROBLEM_RANGE] = {416, "range-not-satisfiable", "Range Not Satisfiable", "range"},
    [PROBLEM_HOOK] = {500, "hook-failed", "Internal Server Error", "hook"},
    [PROBLEM_REDIRECT_LOOP] = {500, "redirect-loop", "Internal Server Error", "redirect_loop"},
    [PROBLEM_BAD_REDIRECT] = {502, "bad-response", "Bad Gateway", "bad_redirect"},
    [PROBLEM_FILE_LINK] = {404, "no-file", "Not Found", "file_link"},
#define UNAUTHENTICATED(reason, log_code) [PROBLEM_AUTH + reason] = {401, "unauthenticated", "Unauthorized", log_code}
    UNAUTHENTICATED(FC_AUTH_MISSING, "no_credential"),
    UNAUTHENTICATED(FC_AUTH_MALFORMED, "token_malformed"),
    UNAUTHENTICATED(FC_AUTH_ALGORITHM, "token_algorithm"),
    UNAUTHENTICATED(FC_AUTH_UNKNOWN_KEY, "token_key"),
    UNAUTHENTICATED(FC_AUTH_SIGNATURE, "token_signature"),
    UNAUTHENTICATED(FC_AUTH_CRITICAL, "token_critical"),
    UNAUTHENTICATED(FC_AUTH_ISSUER, "token_issuer"),
    UNAUTHENTICATED(FC_AUTH_AUDIENCE, "token_audience"),
    UNAUTHENTICATED(FC_AUTH_EXPIRED, "token_expired"),
    UNAUTHENTICATED(FC_AUTH_EARLY, "token_early"),
    UNAUTHENTICATED(FC_AUTH_CLAIM, "token_claim"),
    UNAUTHENTICATED(FC_AUTH_KIND, "token_kind"),
    UNAUTHENTICATED(FC_AUTH_UNKNOWN, "api_key_unknown"),
    UNAUTHENTICATED(FC_AUTH_INACTIVE, "token_inactive"),
    UNAUTHENTICATED(FC_AUTH_REVOKED, "revoked"),
    UNAUTHENTICATED(FC_AUTH_TOO_LARGE, "claims_too_large"),
    UNAUTHENTICATED(FC_AUTH_PASSWORD, "password"),
    UNAUTHENTICATED(FC_AUTH_LOGIN, "auth_login"),
    [PROBLEM_AUTH + FC_AUTH_FORBIDDEN] = {403, "forbidden", "Forbidden", "auth_forbidden"},
    [PROBLEM_AUTH + FC_AUTH_SCOPE] = {403, "insufficient-scope", "Forbidden", "scope"},
    [PROBLEM_AUTH + FC_AUTH_PLAN] = {403, "forbidden", "Forbidden", "unknown_plan"},
    [PROBLEM_AUTH + FC_AUTH_SUSPENDED] = {403, "suspended", "Forbidden", "suspended"},
    [PROBLEM_AUTH + FC_AUTH_UNAVAILABLE] = {503, "auth-unavailable", "Service Unavailable", "auth_unavailable"},
    [PROBLEM_AUTH + FC_AUTH_BUSY] = {503, "auth-unavailable", "Service Unavailable", "auth_busy"},
};

uint16_t problem_status(enum problem problem) { return problems[problem].status; }
const char *problem_log_code(enum problem problem) { return problems[problem].log_code; }

enum problem problem_for_status(int status)
{
    for (unsigned i = 0; i < FC_ARRAY_LEN(problems); i++)
        if (problems[i].status == status)
            return (enum problem)i;
    return PROBLEM_BAD_REQUEST;
}

static void put_problem(fc_text *out, const fc_exchange *ex, enum problem problem, const char *detail,
                        const char *members)
{
    const char *title = problems[problem].title, *slug = problems[problem].slug;
    FC_TEXT_LIT(out, "{\"type\":\"");
    if (!strchr(slug, ':'))
        FC_TEXT_LIT(out, "urn:fastcore:problem:");
    fc_text_put(out, slug, strlen(slug));
    FC_TEXT_LIT(out, "\",\"title\":\"");
    fc_text_put(out, title, strlen(title));
    FC_TEXT_LIT(out, "\",\"status\":");
    fc_text_u64(out, ex->output.status);
    FC_TEXT_LIT(out, ",\"detail\":\"");
    fc_text_put(out, detail, strlen(detail)); /* Details contain no client input and need no escaping. */
    FC_TEXT_LIT(out, "\",\"request_id\":\"");
    fc_text_put(out, ex->request_id, ex->request_id_len);
    FC_TEXT_LIT(out, "\"");
    if (members)
        fc_text_put(out, members, strlen(members));
    FC_TEXT_LIT(out, "}\n");
}

/* Return whether a browser is loading a page. Scripts and API clients do not ask for HTML by name. */
static bool wants_html(const fc_exchange *ex)
{
    fc_slice accept = ex->req->head_len ? exchange_header(ex->req, SLICE("Accept")) : SLICE("");
    return fc_slice_starts_with_nocase(accept, "text/html");
}

static void put_page(fc_text *out, const fc_exchange *ex, const exchange_error *error)
{
    FC_TEXT_LIT(out, "<!doctype html>\n<html lang=\"en\"><meta name=\"viewport\" content=\"width=device-width\">\n");
    for (int i = 0; i < 2; i++) {
        fc_text_slice(out, i ? SLICE("<h1>") : SLICE("<title>"));
        fc_text_u64(out, problems[error->problem].status);
        FC_TEXT_LIT(out, " ");
        fc_text_slice(out, slice_of(problems[error->problem].title));
        fc_text_slice(out, i ? SLICE("</h1>\n<p>Reason: ") : SLICE("</title>\n"));
    }
    fc_text_slice(out, slice_of(error->detail));
    FC_TEXT_LIT(out, ".</p>\n<p>Request ID: ");
    for (const char *p = ex->request_id; p < ex->request_id + ex->request_id_len; p++) /* A proxy may have chosen it. */
        fc_text_slice(out, *p == '<' ? SLICE("&lt;") : *p == '&' ? SLICE("&amp;") : (fc_slice){p, 1});
    FC_TEXT_LIT(out, "</p></html>\n");
}

/* Begin the head of an error response. A gRPC client gets a Trailers-Only response. */
static response *begin_error(fc_exchange *ex, const exchange_error *error, size_t length)
{
    response *r = exchange_new_response(ex, FROM_ERROR, problems[error->problem].status);
    message *m = &r->message;
    if (ex->grpc.is_call) {
        message_add(m, SLICE("Content-Type"), SLICE("application/grpc"));
        exchange_add_grpc_status(ex, error->problem, error->detail, m);
    } else {
        m->head.reason = message_store(m, slice_of(problems[error->problem].title));
        message_add(m, SLICE("Content-Type"),
                    wants_html(ex) ? SLICE("text/html; charset=utf-8") : SLICE("application/problem+json"));
        message_add(m, SLICE("Cache-Control"), SLICE("no-store"));
        message_set_length(m, length);
    }
    if (error->extra)
        message_add_lines(m, slice_of(error->extra));
    return r;
}

bool exchange_send_plain_error(fc_exchange *ex, const exchange_error *error)
{
    uint16_t status = ex->output.status = problems[error->problem].status;
    ex->report.error = problems[error->problem].log_code;
    fc_lease_cancel(&ex->upstream.lease);
    char buffer[PROBLEM_BYTES];
    fc_text body = fc_text_at(buffer, sizeof buffer);
    if (!ex->grpc.is_call && wants_html(ex))
        put_page(&body, ex, error);
    else if (!ex->grpc.is_call)
        put_problem(&body, ex, error->problem, error->detail, error->members);
    response *r = begin_error(ex, error, fc_text_len(&body));
    if (!exchange_filter_response(ex, r))
        return false;
    if (!response_fits(r)) /* Omit the route's headers instead of the response. */
        r = begin_error(ex, error, fc_text_len(&body));
    if (ex->grpc.is_call)
        response_set_status(r, 200);
    if (!exchange_send_head(ex, r,
                            (fc_slice){buffer, ex->req->head.method_id == FC_METHOD_HEAD ? 0 : fc_text_len(&body)}))
        return false;
    ex->output.status = status; /* Logs and metrics use the problem's status for gRPC too. */
    exchange_end_body(ex, NULL, NULL);
    return false;
}

bool exchange_send_error_with(fc_exchange *ex, enum problem problem, const char *detail, const char *extra,
                              const char *members)
{
    const exchange_error error = {problem, detail, extra, members};
    ex->report.error = problems[problem].log_code;
    if (!ex->subrequest && !proxy_of(ex->req)->pipeline->error_phases(ex, &error))
        return false;
    return exchange_send_plain_error(ex, &error);
}

bool exchange_send_error(fc_exchange *ex, enum problem problem, const char *detail, const char *extra)
{
    return exchange_send_error_with(ex, problem, detail, extra, NULL);
}

bool exchange_send_no_buffers(fc_exchange *ex)
{
    return exchange_send_error(ex, PROBLEM_OVERLOADED, "the gateway is out of buffers for network I/O", NULL);
}

/* Internal redirects: the exchange continues with another URL, without a round trip to the client. */
#include "forward.h"
#include "proxy/percent.h"
#include "response.h"
#include "url.h"

/* Write a path or query with the bytes escaped that a request line cannot contain. */
static void put_escaped(fc_text *out, fc_slice text)
{
    for (size_t i = 0; i < text.n; i++) {
        unsigned char c = (unsigned char)text.p[i];
        if (c <= ' ' || c >= 0x7F || strchr("\"#<>\\^`{}", c) || (c == '%' && percent_escape_at(text, i) < 0))
            percent_put_escape(out, c);
        else
            fc_text_put(out, &text.p[i], 1);
    }
}

/* Replace the request's target. The new text follows a copy of the old, so that all other spans stay valid. Returns
 * false if it does not fit. */
static bool replace_target(fc_exchange *ex, fc_slice uri, bool becomes_get)
{
    fc_http_req *req = ex->req;
    size_t size = req->head_len + strlen("GET") + 3 * uri.n;
    fc_buf *buf = exchange_alloc(ex, size < FC_BUF_LARGE ? size : FC_BUF_LARGE);
    if (!buf)
        return false;
    message m = {req->head, fc_text_at(buf->data, buf->cap)};
    fc_text_put(&m.text, req->base, req->head_len);
    if (becomes_get && m.head.method_id != FC_METHOD_HEAD) {
        m.head.method = message_store(&m, SLICE("GET"));
        m.head.method_id = FC_METHOD_GET;
    }
    const char *target = m.text.p;
    put_escaped(&m.text, take_until(&uri, "?"));
    m.head.path = message_span_from(&m, target);
    const char *query = m.text.p + (uri.n > 0);
    put_escaped(&m.text, uri);
    if (m.text.overflow) {
        fc_buf_unref(buf);
        return false;
    }
    m.head.has_query = uri.n > 0;
    m.head.query = message_span_from(&m, query);
    m.head.target = message_span_from(&m, target);
    fc_buf_unref(req->head_buf);
    req->head = m.head;
    req->head_buf = buf;
    req->base = buf->data;
    req->head_len = buf->used = (uint32_t)fc_text_len(&m.text);
    return true;
}

/* Release everything that belongs to the previous route's response. */
static void abandon_response(fc_exchange *ex)
{
    fc_loop_timer_cancel(exchange_loop(ex), &ex->total);
    fc_lease_cancel(&ex->upstream.lease);
    exchange_admit_end(ex);
    for (exchange_context *context = ex->contexts, *next; context; context = next) {
        next = context->next;
        if (!context->type->survives_redirect || (ex->state == EX_SUSPENDED && context == ex->owner))
            exchange_detach(ex, context);
    }
    if (ex->upload.spool)
        spool_close(&ex->upload.spool);
    upstream_request_clear(&ex->request);
    exchange_drop_input(ex);
    ex->input = (exchange_input){0};
    ex->output = (exchange_output){0};
    ex->personalized = false;
}

bool exchange_redirect(fc_exchange *ex, fc_slice uri, redirect_kind kind)
{
    exchange_redirects *redirects = &ex->redirects;
    const fc_http1_head *head = &ex->req->head;
    if (redirects->count == REDIRECTS_MAX)
        return exchange_send_plain_error(
            ex, &(exchange_error){.problem = PROBLEM_REDIRECT_LOOP,
                                  .detail = "the request was redirected internally too many times"});
    if (redirects->count++ == 0)
        *redirects = (exchange_redirects){1, .method = head->method, .path = head->path, .query = head->query,
                                          .has_query = head->has_query};
    redirects->earlier[redirects->count - 1] = ex->route;
    char copy[FC_BUF_MEDIUM]; /* The text may belong to the response that is abandoned. */
    uri = uri.n <= sizeof copy ? (fc_slice){memcpy(copy, uri.p, uri.n), uri.n} : (fc_slice){NULL, 0};
    abandon_response(ex);
    if (!uri.p || !replace_target(ex, uri, kind != REDIRECT_FALLBACK))
        return exchange_send_plain_error(ex,
                                         &(exchange_error){.problem = PROBLEM_OVERLOADED,
                                                           .detail = "the internal redirect does not fit in a buffer"});
    if (kind != REDIRECT_FALLBACK) {
        ex->upload = (exchange_upload){.done = true, .ignored = true};
        if (!redirects->route)
            redirects->route = ex->route;
    }
    redirects->kind = (uint8_t)kind;
    ex->route = NULL;
    ex->state = EX_PHASES;
    proxy_of(ex->req)->pipeline->reroute(ex);
    return false;
}

void exchange_restore_request(fc_exchange *ex)
{
    fc_http1_head *head = &ex->req->head;
    head->method = ex->redirects.method;
    head->path = ex->redirects.path;
    head->query = ex->redirects.query;
    head->has_query = ex->redirects.has_query;
    if (ex->redirects.route)
        ex->route = ex->redirects.route;
}

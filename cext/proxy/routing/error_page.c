/* Error pages: an internal redirect supplies the body of an error, which keeps its status. */
#include "proxy/exchange/forward.h"
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "routing.h"

typedef struct page_context {
    exchange_context context;
    uint16_t status;
    exchange_error error; /* The gateway's error, with its strings in `text`. `detail` is NULL for the upstream's. */
    char text[];
} page_context;

static const context_type page_type = {.survives_redirect = true};

static fc_slice find_page(const fc_exchange *ex, unsigned status)
{
    for (uint32_t i = 0; ex->route && !ex->grpc.is_call && i < ex->route->error_pages_len; i++) {
        const fc_error_page *page = &ex->route->error_pages[i];
        if (page->statuses.first <= status && status <= page->statuses.last)
            return page->uri;
    }
    return (fc_slice){NULL, 0};
}

static const char *keep(fc_text *out, const char *text)
{
    const char *copy = out->p;
    fc_text_put(out, text ? text : "", text ? strlen(text) + 1 : 1);
    return copy;
}

/* Returns true if the error must be sent without a page. */
static bool show_page(fc_exchange *ex, fc_slice uri, uint16_t status, const exchange_error *error)
{
    size_t size = 3 + (error->detail ? strlen(error->detail) : 0) + (error->extra ? strlen(error->extra) : 0) +
                  (error->members ? strlen(error->members) : 0);
    page_context *c = exchange_attach(ex, &page_type, sizeof *c + size);
    if (!c)
        return true;
    fc_text out = fc_text_at(c->text, size);
    c->status = status;
    c->error.problem = error->problem;
    c->error.detail = error->detail ? keep(&out, error->detail) : NULL;
    c->error.extra = keep(&out, error->extra);
    c->error.members = keep(&out, error->members);
    /* The client's conditions and range are about the resource that it asked for. */
    message request = {.head = ex->req->head, .text.start = (char *)(uintptr_t)ex->req->base};
    message_remove_named(&request, exchange_is_condition);
    ex->req->head.fields_len = request.head.fields_len;
    return exchange_redirect(ex, uri, REDIRECT_ERROR);
}

/* If the page fails too, send the error that it was meant to describe. */
static bool abandon_page(fc_exchange *ex, page_context *c)
{
    c->status = 0;
    return !c->error.detail || exchange_send_plain_error(ex, &c->error);
}

bool routing_show_error_page(fc_exchange *ex, const exchange_error *error)
{
    page_context *c = exchange_context_of(ex, &page_type);
    if (c)
        return abandon_page(ex, c);
    uint16_t status = problem_status(error->problem);
    fc_slice uri = find_page(ex, status);
    return !uri.n || show_page(ex, uri, status, error);
}

bool routing_intercept_error(fc_exchange *ex, const upstream_response *received)
{
    uint16_t status = received->head->status;
    if (status < 400 || ex->subrequest)
        return true;
    page_context *c = exchange_context_of(ex, &page_type);
    if (c)
        return abandon_page(ex, c);
    fc_slice uri = ex->route->intercepts_errors ? find_page(ex, status) : (fc_slice){NULL, 0};
    if (!uri.n)
        return true;
    char buffer[2048];
    fc_text extra = fc_text_at(buffer, sizeof buffer - 1);
    for (const fc_http1_field *f = received->head->fields; f < received->head->fields + received->head->fields_len;
         f++) {
        fc_slice name = fc_slice_at(received->base, f->name);
        if (fc_slice_is_nocase(name, "WWW-Authenticate") || fc_slice_is_nocase(name, "Retry-After"))
            put_named_header(&extra, name, fc_slice_at(received->base, f->value));
    }
    *extra.p = 0;
    exchange_accept_response(ex, received);
    exchange_discard_response(ex, received->reusable);
    return show_page(ex, uri, status, &(exchange_error){.extra = extra.overflow ? NULL : buffer}) &&
           exchange_send_no_buffers(ex);
}

static bool allows_reuse(fc_slice name)
{
    static const char *const names[] = {"Cache-Control", "Expires", "ETag", "Last-Modified", "Accept-Ranges"};
    for (size_t i = 0; i < FC_ARRAY_LEN(names); i++)
        if (fc_slice_is_nocase(name, names[i]))
            return true;
    return false;
}

/* A page that redirects, or that has an error status of its own, keeps that status. */
bool routing_restore_error_status(fc_exchange *ex, response *r)
{
    const page_context *c = exchange_context_of(ex, &page_type);
    message *m = &r->message;
    if (!c || !c->status)
        return true;
    if (m->head.status == 200)
        response_set_status(r, ex->output.status = c->status);
    message_remove_named(m, allows_reuse);
    message_add(m, SLICE("Cache-Control"), SLICE("no-store"));
    message_add_lines(m, slice_of(c->error.extra));
    return true;
}

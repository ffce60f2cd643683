/* Request mirroring: sends a copy of a request to another upstream in a subrequest, and discards the response.
 *
 * The copy shares the head and body buffers by reference. It never slows down the original exchange: it is dropped if
 * it cannot keep up with a streamed body, or if the exchange ends before that body does. */
#include "proxy/exchange/forward.h"
#include "routing.h"

/* The context of the original exchange while it streams its body. */
typedef struct mirror_source {
    exchange_context context;
    fc_exchange *copy; /* NULL once the copy has ended or has the whole body. */
} mirror_source;

/* The context of the copy. */
typedef struct mirror_copy {
    exchange_context context;
    mirror_source *source;
    fc_outq pending; /* Body bytes that arrived before the copy had a connection. */
    bool body_ended;
} mirror_copy;

static void end_copy(fc_exchange *copy, exchange_context *context)
{
    mirror_copy *m = (mirror_copy *)context;
    fc_proxy *proxy = proxy_of(copy->req);
    if (m->source)
        m->source->copy = NULL;
    fc_outq_clear(&m->pending);
    proxy->mirrors--;
    const char *error = copy->report.error;
    bool dropped = error && (!strcmp(error, "cancelled") || !strcmp(error, "overload") || !strcmp(error, "shutdown"));
    count(proxy, dropped ? FC_CELL_MIRRORS_DROPPED : error ? FC_CELL_MIRRORS_FAILED : FC_CELL_MIRRORS_COMPLETED, 1);
}

static void send_pending(fc_exchange *copy)
{
    mirror_copy *m = (mirror_copy *)copy->upload.filter;
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < m->pending.len; i++)
        rc = exchange_put_body(copy, m->pending.segs[i].buf, m->pending.segs[i].p, m->pending.segs[i].n);
    fc_outq_clear(&m->pending);
    copy->upload.filter = NULL;
    if (rc < 0)
        exchange_cancel_subrequest(copy);
    else if (m->body_ended)
        exchange_put_body_end(copy, NULL, NULL);
}

static const context_type copy_type = {.end = end_copy, .resume_body = send_pending};

static void copy_body(fc_exchange *ex, fc_buf *buf, const char *p, size_t n)
{
    fc_exchange *copy = ((mirror_source *)ex->upload.tee)->copy;
    if (!copy)
        return;
    mirror_copy *waiting = (mirror_copy *)copy->upload.filter;
    int rc = waiting ? fc_outq_push(&waiting->pending, buf, p, n) : exchange_put_body(copy, buf, p, n);
    const fc_outq *queue = waiting ? &waiting->pending : &exchange_upstream(copy)->out;
    if (rc < 0 || queue->bytes >= copy->route->upstream->settings.out_high)
        exchange_cancel_subrequest(copy);
}

static void end_body(fc_exchange *ex)
{
    mirror_source *source = (mirror_source *)ex->upload.tee;
    fc_exchange *copy = source->copy;
    if (!copy)
        return;
    mirror_copy *m = exchange_context_of(copy, &copy_type);
    source->copy = NULL;
    m->source = NULL;
    m->body_ended = true;
    if (!copy->upload.filter)
        exchange_put_body_end(copy, NULL, NULL);
}

static void end_source(fc_exchange *ex, exchange_context *context)
{
    fc_exchange *copy = ((mirror_source *)context)->copy;
    if (copy)
        exchange_cancel_subrequest(copy);
}

static const context_type source_type = {.end = end_source, .body = copy_body, .body_end = end_body};

/* Give the copy the request's body. Returns false if memory is short. */
static bool share_body(fc_exchange *ex, fc_exchange *copy, mirror_copy *m)
{
    if (ex->upload.buffered)
        exchange_share_body(copy, ex);
    if (ex->upload.done)
        return true;
    if (!(m->source = exchange_attach(ex, &source_type, sizeof *m->source)))
        return false;
    m->source->copy = copy;
    ex->upload.tee = &m->source->context;
    copy->upload = (exchange_upload){.filter = &m->context, .chunked = ex->upload.chunked};
    return true;
}

bool routing_mirror(fc_exchange *ex)
{
    const fc_mirror *spec = ex->route->mirror;
    fc_proxy *proxy = proxy_of(ex->req);
    if (!spec || ex->upgrade || fc_hash_next(&proxy->random) >> 32 >= spec->share)
        return true;
    fc_exchange *copy =
        proxy->mirrors < spec->max_concurrent ? exchange_begin_subrequest(ex, spec->route, ex->request, true) : NULL;
    mirror_copy *m = copy ? exchange_attach(copy, &copy_type, sizeof *m) : NULL;
    if (m) {
        fc_outq_init(&m->pending);
        proxy->mirrors++;
    }
    count(proxy, m ? FC_CELL_MIRRORS : FC_CELL_MIRRORS_DROPPED, 1);
    if (m && share_body(ex, copy, m)) {
        copy->grpc.is_call = ex->grpc.is_call;
        copy->upload.lost = copy->upstream.lease.is_mirror = true; /* A copy is never retried. */
        exchange_connect(copy);
    } else if (copy) {
        exchange_cancel_subrequest(copy);
    }
    return true;
}

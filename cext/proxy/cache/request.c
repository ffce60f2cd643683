/* Adds conditional headers to the upstream request, for revalidation. */
#include "internal.h"

static upstream_request *make_conditional(const fc_exchange *ex)
{
    const cached_context *use = cached_of(ex);
    const char *stored = use->text->data + sizeof(cached_head);
    message *m = exchange_edit_request(ex, use->sent);
    message_remove_named(m, exchange_is_condition);
    if (use->validating && use->head.etag_len)
        message_add(m, SLICE("If-None-Match"), (fc_slice){stored + use->head.etag_at, use->head.etag_len});
    /* Send If-Modified-Since only if the cached response has a freshness lifetime. A response without one may be
     * user-specific, and a date cannot distinguish two users' documents, so a 304 could make us serve the wrong user's
     * copy. */
    if (use->validating && use->head.modified_len && use->head.lifetime)
        message_add(m, SLICE("If-Modified-Since"), (fc_slice){stored + use->head.modified_at, use->head.modified_len});
    return upstream_request_new(ex, m);
}

void cached_set_validators(fc_exchange *ex)
{
    cached_context *use = cached_of(ex);
    upstream_request_clear(&ex->request);
    if ((use->validating || ex->subrequest) && (ex->request = make_conditional(ex)))
        return;
    use->validating = false;
    ex->request = upstream_request_ref(use->sent);
}

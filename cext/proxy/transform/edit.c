/* A route's header transforms. */
#include "proxy/exchange/request.h"
#include "proxy/exchange/route.h"
#include "transform.h"

/* Remove and rename headers. Returns the bitmask of the edits that matched one. */
static uint64_t edit_existing(message *m, const fc_edits *edits)
{
    uint64_t seen = 0;
    uint32_t kept = 0;
    for (uint32_t i = 0; i < m->head.fields_len; i++) {
        fc_http1_field field = m->head.fields[i];
        fc_slice name;
        fc_edit_action action = route_edit(edits, message_name(m, i), &seen, &name);
        if (action == FC_ACTION_RENAME)
            field = (fc_http1_field){message_store(m, name), field.value, fc_http_field_id(name.p, name.n)};
        if (action != FC_ACTION_DROP)
            m->head.fields[kept++] = field;
    }
    m->head.fields_len = kept;
    return seen;
}

/* Add the headers that `edits` set or add, and defaults for those that were not `seen`. An empty value is omitted. */
static void add_new(const fc_exchange *ex, message *m, const fc_edits *edits, uint64_t seen)
{
    for (uint32_t i = 0; i < edits->len; i++) {
        const fc_edit *e = &edits->edits[i];
        if (e->kind < FC_EDIT_SET || (e->kind == FC_EDIT_DEFAULT && seen >> i & 1) ||
            (e->secure_only && !exchange_is_https(ex->req)))
            continue;
        fc_http1_field header = message_begin_header(m, e->name);
        exchange_put_value(&m->text, ex, &e->value, false);
        if (fc_text_len(&m->text) > header.value.off)
            message_end_header(m, header);
    }
}

bool transform_request_headers(fc_exchange *ex, message *request)
{
    const fc_edits *edits = ex->route->request_edits;
    if (edits)
        add_new(ex, request, edits, edit_existing(request, edits));
    return true;
}

bool transform_response_headers(fc_exchange *ex, response *r)
{
    const fc_edits *edits = ex->route ? ex->route->reply_edits : NULL;
    uint64_t seen = edits ? edit_existing(&r->message, edits) : 0;
    if (edits && r->source != FROM_INTERIM)
        add_new(ex, &r->message, edits, seen);
    return true;
}

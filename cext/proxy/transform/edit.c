/* Header and query transforms, and expansion of their value templates. */
#include "proxy/auth/access_control.h"
#include "proxy/exchange.h"
#include "proxy/percent.h"

/* --- values ------------------------------------------------------------------------------------------------------- */

static fc_slice param_of(const fc_router_match *match, fc_slice name)
{
    for (uint32_t i = 0; match && i < match->params_len; i++) {
        const fc_router_param *p = &match->params[i];
        if (fc_slice_equal(p->name, name) && p->value.off != FC_ROUTER_UNSET)
            return (fc_slice){match->path.p + p->value.off, p->value.len};
    }
    return (fc_slice){NULL, 0};
}

/* Evaluate one part of a value template. Addresses, numbers and queries are formatted into `buffer`. */
static fc_slice part_of(const fc_exchange *ex, const fc_value_part *part, const fc_router_match *match,
                        char buffer[FC_BUF_LARGE])
{
    const fc_http_req *req = ex->req;
    switch (part->kind) {
    case FC_VALUE_LITERAL:
        return part->text;
    case FC_VALUE_PARAM:
        return param_of(match, part->text);
    case FC_VALUE_CLIENT_IP: {
        fc_addr client = exchange_client(req);
        client.port = 0;
        return (fc_slice){buffer, fc_addr_text(&client, buffer)};
    }
    case FC_VALUE_REQUEST_ID:
        return (fc_slice){ex->request_id, ex->request_id_len};
    case FC_VALUE_SCHEME:
        return exchange_scheme(req);
    case FC_VALUE_HOST:
        return fc_http_slice(req, req->head.authority);
    case FC_VALUE_METHOD:
        return fc_http_slice(req, req->head.method);
    case FC_VALUE_PATH:
        return fc_http_slice(req, req->head.path);
    case FC_VALUE_QUERY:
    case FC_VALUE_QUERY_TAIL: { /* The tail includes the leading '?'. */
        fc_text query = fc_text_at(buffer, FC_BUF_LARGE);
        exchange_put_public_query(&query, req, ex->route);
        size_t skipped = part->kind == FC_VALUE_QUERY && fc_text_len(&query);
        return (fc_slice){buffer + skipped, fc_text_len(&query) - skipped};
    }
    case FC_VALUE_PARAMETER:
        return exchange_query(req, part->text);
    case FC_VALUE_FIELD:
        return exchange_policy_header(ex, part->text);
    case FC_VALUE_COOKIE:
        return exchange_cookie(req, part->text);
    case FC_VALUE_USER:
        return ex->subject;
    case FC_VALUE_CLAIM:
        return exchange_identity_header(ex, part->text);
    case FC_VALUE_ENDPOINT:
        return (fc_slice){ex->lease.label, strlen(ex->lease.label)};
    case FC_VALUE_STATUS: {
        fc_text digits = fc_text_at(buffer, FC_ADDR_TEXT_MAX);
        fc_text_u64(&digits, ex->status);
        return (fc_slice){buffer, fc_text_len(&digits)};
    }
    }
    return (fc_slice){NULL, 0};
}

/* Percent-encode all but unreserved characters (RFC 3986 2.3), to prevent parameter injection. If `has_escapes`, the
 * value comes from a URL and its escapes are kept. */
static void put_encoded(fc_text *out, fc_slice s, bool has_escapes)
{
    for (size_t i = 0; i < s.n; i++) {
        unsigned char c = (unsigned char)s.p[i];
        if (percent_is_unreserved(c) || (c == '%' && has_escapes))
            fc_text_put(out, (const char *)&c, 1);
        else
            percent_put_escape(out, c);
    }
}

static bool is_from_url(fc_value_kind kind)
{
    return kind == FC_VALUE_PARAM || kind == FC_VALUE_PATH || kind == FC_VALUE_QUERY || kind == FC_VALUE_QUERY_TAIL ||
           kind == FC_VALUE_PARAMETER;
}

void exchange_put_value(fc_text *out, const fc_exchange *ex, const fc_value *value, const fc_router_match *match,
                        bool in_query)
{
    char buffer[FC_BUF_LARGE];
    for (uint32_t i = 0; i < value->parts_len; i++) {
        fc_slice part = part_of(ex, &value->parts[i], match, buffer);
        if (in_query && value->parts[i].kind != FC_VALUE_LITERAL)
            put_encoded(out, part, is_from_url(value->parts[i].kind));
        else
            fc_text_slice(out, part);
    }
}

/* --- headers ------------------------------------------------------------------------------------------------------ */

static bool is_named(const fc_edits *edits, const fc_edit *e, fc_slice name)
{
    if (edits->target == FC_EDIT_QUERY)
        return fc_query_equals(name, e->name);
    return fc_slice_equal_nocase(name, e->name);
}

fc_edit_action exchange_edit(const fc_edits *edits, fc_slice name, uint64_t *seen, fc_slice *renamed)
{
    fc_edit_action action = FC_ACTION_KEEP;
    for (uint32_t i = 0; i < edits->len; i++) {
        const fc_edit *e = &edits->edits[i];
        if (!is_named(edits, e, name)) {
            /* Drop other spellings, such as X_Name for X-Name, because the upstream could mistake them for the edited
             * header. */
            if (edits->target == FC_EDIT_REQUEST_HEADERS && e->kind <= FC_EDIT_SET && action == FC_ACTION_KEEP &&
                fc_header_name_same(name, e->name))
                action = FC_ACTION_DROP;
            continue;
        }
        *seen |= 1ull << i;
        if (e->kind == FC_EDIT_REMOVE || e->kind == FC_EDIT_SET)
            return FC_ACTION_DROP;
        if (e->kind == FC_EDIT_RENAME) {
            *renamed = e->value.parts[0].text;
            action = FC_ACTION_RENAME;
        }
    }
    return action;
}

fc_edit_action exchange_request_header_action(const fc_route *route, fc_slice name)
{
    uint64_t seen = 0;
    fc_slice renamed;
    return route->request_edits ? exchange_edit(route->request_edits, name, &seen, &renamed) : FC_ACTION_KEEP;
}

void exchange_put_edits(fc_text *out, const fc_exchange *ex, const fc_edits *edits, uint64_t seen,
                        const fc_router_match *match)
{
    for (uint32_t i = 0; i < edits->len; i++) {
        const fc_edit *e = &edits->edits[i];
        if (e->kind < FC_EDIT_SET || (e->kind == FC_EDIT_DEFAULT && seen >> i & 1) ||
            (e->secure_only && !exchange_is_https(ex->req)))
            continue;
        char *line = out->p;
        fc_text_slice(out, e->name);
        FC_TEXT_LIT(out, ": ");
        char *value = out->p;
        exchange_put_value(out, ex, &e->value, match, false);
        if (out->p == value) { /* Omit a header whose value is empty. */
            out->p = line;
            continue;
        }
        FC_TEXT_LIT(out, "\r\n");
    }
}

/* Return an upper bound on the size of a template's variables after expansion. `parts` is the number of variables,
 * which are assumed to be distinct. At worst, they expand to the whole request head and the user's identity,
 * percent-encoded, plus addresses and request IDs. */
static size_t dynamic_size(const fc_exchange *ex, uint32_t parts)
{
    size_t values = ex->req->head_len + ex->subject.n + ex->identity_fields.n;
    return parts ? parts * (size_t)(FC_ADDR_TEXT_MAX + FC_REQUEST_ID_MAX) + 3 * values : 0;
}

size_t exchange_edits_size(const fc_exchange *ex, const fc_edits *edits)
{
    return edits->static_size + dynamic_size(ex, edits->dynamic);
}

size_t exchange_value_size(const fc_exchange *ex, const fc_value *value)
{
    size_t literal = 0;
    uint32_t dynamic = 0;
    for (uint32_t i = 0; i < value->parts_len; i++) {
        literal += value->parts[i].text.n;
        dynamic += value->parts[i].kind != FC_VALUE_LITERAL;
    }
    return literal + dynamic_size(ex, dynamic);
}

/* --- the query ---------------------------------------------------------------------------------------------------- */

static void put_parameter(fc_text *out, bool *first, fc_slice name, fc_slice rest)
{
    fc_text_put(out, *first ? "?" : "&", 1);
    *first = false;
    fc_text_slice(out, name);
    fc_text_slice(out, rest);
}

void exchange_put_edited_query(fc_text *out, const fc_exchange *ex, const fc_edits *edits, const fc_router_match *match)
{
    fc_slice query = fc_http_slice(ex->req, ex->req->head.query);
    bool first = true, more = ex->req->head.has_query;
    uint64_t seen = 0;
    while (more) {
        fc_slice name, value, renamed = {NULL, 0};
        size_t n = fc_query_parameter(query, &name, &value);
        fc_slice rest = {name.p + name.n, n - name.n};
        bool withheld = ex->route->auth && exchange_withholds_parameter(ex, name);
        fc_edit_action action = exchange_edit(edits, name, &seen, &renamed);
        if (!withheld && action != FC_ACTION_DROP)
            put_parameter(out, &first, action == FC_ACTION_RENAME ? renamed : name, rest);
        more = n < query.n;
        query.p += n + more;
        query.n -= n + more;
    }
    for (uint32_t i = 0; i < edits->len; i++) {
        const fc_edit *e = &edits->edits[i];
        if (e->kind < FC_EDIT_SET || (e->kind == FC_EDIT_DEFAULT && seen >> i & 1))
            continue;
        put_parameter(out, &first, e->name, (fc_slice){"=", 1});
        exchange_put_value(out, ex, &e->value, match, true);
    }
}

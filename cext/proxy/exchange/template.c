/* Expands the value templates of transforms and redirects. */
#include "credentials.h"
#include "proxy/percent.h"
#include "request.h"

static fc_slice param_of(const fc_router_match *match, fc_slice name)
{
    for (uint32_t i = 0; i < match->params_len; i++) {
        const fc_router_param *p = &match->params[i];
        if (fc_slice_equal(p->name, name) && p->value.off != FC_ROUTER_UNSET)
            return (fc_slice){match->path.p + p->value.off, p->value.len};
    }
    return (fc_slice){NULL, 0};
}

/* Evaluate one part of a value template. Addresses, numbers and queries are formatted into `buffer`. */
static fc_slice part_of(const fc_exchange *ex, const fc_value_part *part, char buffer[FC_BUF_LARGE])
{
    const fc_http_req *req = ex->req;
    switch (part->kind) {
    case FC_VALUE_LITERAL:
        return part->text;
    case FC_VALUE_PARAM:
        return param_of(&ex->match, part->text);
    case FC_VALUE_CLIENT_IP: {
        fc_addr client = exchange_client(req);
        client.port = 0;
        return (fc_slice){buffer, fc_addr_text(&client, buffer)};
    }
    case FC_VALUE_REQUEST_ID:
        return exchange_request_id(ex);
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
        exchange_put_public_query(&query, ex, ex->route);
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
        return ex->identity.subject;
    case FC_VALUE_CLAIM:
        return exchange_claim(ex, part->text);
    case FC_VALUE_ENDPOINT:
        return (fc_slice){ex->upstream.lease.label, strlen(ex->upstream.lease.label)};
    case FC_VALUE_STATUS: {
        fc_text digits = fc_text_at(buffer, FC_ADDR_TEXT_MAX);
        fc_text_u64(&digits, ex->output.status);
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

bool exchange_value_is_from_url(fc_value_kind kind)
{
    return kind == FC_VALUE_PARAM || kind == FC_VALUE_PATH || kind == FC_VALUE_QUERY || kind == FC_VALUE_QUERY_TAIL ||
           kind == FC_VALUE_PARAMETER;
}

void exchange_put_value(fc_text *out, const fc_exchange *ex, const fc_value *value, bool in_query)
{
    char buffer[FC_BUF_LARGE];
    for (uint32_t i = 0; i < value->parts_len; i++) {
        fc_slice part = part_of(ex, &value->parts[i], buffer);
        if (in_query && value->parts[i].kind != FC_VALUE_LITERAL)
            put_encoded(out, part, exchange_value_is_from_url(value->parts[i].kind));
        else
            fc_text_slice(out, part);
    }
}

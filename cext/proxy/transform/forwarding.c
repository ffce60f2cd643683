/* The headers that describe the client and this hop: Host, X-Forwarded-*, Forwarded, Via and the like. */
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "proxy/exchange/route.h"
#include "transform.h"

/* The gateway omits a forwarding header that the route sets or removes. */
static bool route_keeps(const fc_route *route, fc_slice name)
{
    return !route->request_edits || route_request_header_action(route, name) == FC_ACTION_KEEP;
}

/* Write the host that the client requested, in lower case if the route has a cache. Cache keys ignore the host's case,
 * so an upstream's 404 for "EXAMPLE.com" would otherwise be served for "example.com" too. */
static void put_authority(fc_text *out, const fc_exchange *ex)
{
    (ex->route->cache ? fc_text_lower : fc_text_slice)(out, fc_http_slice(ex->req, ex->req->head.authority));
}

static void add_authority(const fc_exchange *ex, message *m, fc_http_field id, fc_slice name)
{
    fc_http1_field value = message_begin_known(m, id, name);
    put_authority(&m->text, ex);
    message_end_header(m, value);
}

/* Add Host as the first header (RFC 9112 3.2), unless it depends on the target. */
static void add_host(const fc_exchange *ex, message *m)
{
    uint32_t others = m->head.fields_len;
    if (ex->route->host_mode == FC_HOST_LITERAL)
        message_add(m, SLICE("Host"), ex->route->host);
    else if (ex->route->host_mode == FC_HOST_PRESERVE)
        add_authority(ex, m, FC_FIELD_HOST, SLICE("Host"));
    if (m->head.fields_len == others)
        return;
    fc_http1_field host = m->head.fields[others];
    memmove(m->head.fields + 1, m->head.fields, others * sizeof host);
    m->head.fields[0] = host;
}

static void add_x_forwarded(const fc_exchange *ex, message *m, fc_slice peer)
{
    const fc_http_req *req = ex->req;
    fc_http1_field value = message_begin_known(m, FC_FIELD_X_FORWARDED_FOR, SLICE("X-Forwarded-For"));
    bool has_host = false;
    for (uint32_t i = 0, n = exchange_peer_is_trusted(req) ? req->head.fields_len : 0; i < n; i++) {
        const fc_http1_field *f = &req->head.fields[i];
        has_host |= f->id == FC_FIELD_X_FORWARDED_HOST;
        if (f->id == FC_FIELD_X_FORWARDED_FOR && f->value.len) {
            fc_text_slice(&m->text, fc_http_slice(req, f->value));
            FC_TEXT_LIT(&m->text, ", ");
        }
    }
    fc_text_slice(&m->text, peer);
    if (route_keeps(ex->route, SLICE("X-Forwarded-For")))
        message_end_header(m, value);
    if (route_keeps(ex->route, SLICE("X-Forwarded-Proto")))
        message_add_known(m, FC_FIELD_X_FORWARDED_PROTO, SLICE("X-Forwarded-Proto"), exchange_scheme(req));
    if (!has_host && req->head.authority.len && route_keeps(ex->route, SLICE("X-Forwarded-Host")))
        add_authority(ex, m, FC_FIELD_X_FORWARDED_HOST, SLICE("X-Forwarded-Host"));
}

static void add_forwarded(const fc_exchange *ex, message *m, fc_slice peer)
{
    const fc_http_conn *conn = ex->req->conn;
    fc_text *out = &m->text;
    fc_http1_field value = message_begin_header(m, SLICE("Forwarded"));
    bool v6 = conn->peer.is_ip && !conn->peer.is_v4;
    fc_text_slice(out, v6 ? SLICE("for=\"[") : SLICE("for="));
    fc_text_slice(out, conn->peer.is_ip ? peer : SLICE("unknown")); /* RFC 7239 6.2 */
    fc_text_slice(out, v6 ? SLICE("]\";proto=") : SLICE(";proto="));
    fc_text_slice(out, scheme_name(conn->listener->https));
    if (ex->req->head.authority.len) {
        FC_TEXT_LIT(out, ";host=\"");
        put_authority(out, ex);
        FC_TEXT_LIT(out, "\"");
    }
    message_end_header(m, value);
}

/* `version` is that of the message as it was received (RFC 9110 7.6.3). */
static void add_hop(const fc_proxy *proxy, message *m, const char *version)
{
    fc_http1_field value = message_begin_known(m, FC_FIELD_VIA, SLICE("Via"));
    fc_text_put(&m->text, version, 3);
    FC_TEXT_LIT(&m->text, " ");
    fc_text_put(&m->text, proxy->settings.name, proxy->name_len);
    message_end_header(m, value);
}

static uint32_t count_hops(const fc_proxy *proxy, const fc_http_req *req)
{
    uint32_t hops = 0;
    for (uint32_t i = 0; i < req->head.fields_len; i++) {
        if (req->head.fields[i].id != FC_FIELD_VIA)
            continue;
        fc_slice v = fc_slice_at(req->base, req->head.fields[i].value);
        const char *p = v.p, *end = v.p + v.n;
        while ((p = memmem(p, (size_t)(end - p), proxy->settings.name, proxy->name_len))) {
            hops++;
            p += proxy->name_len;
        }
    }
    return hops;
}

/* Repeat the client's hop-by-hop requests that the gateway supports. */
static void add_connection_options(const fc_exchange *ex, message *m)
{
    const fc_http1_head *head = &ex->req->head;
    if (head->te_trailers)
        message_add(m, SLICE("TE"), SLICE("trailers"));
    for (uint32_t i = 0; ex->upgrade && i < head->fields_len; i++)
        if (head->fields[i].id == FC_FIELD_UPGRADE)
            message_add(m, fc_http_slice(ex->req, head->fields[i].name), fc_http_slice(ex->req, head->fields[i].value));
    if (ex->upgrade || head->te_trailers)
        message_add(m, SLICE("Connection"),
                    slice_of(!ex->upgrade        ? "TE"
                             : head->te_trailers ? "upgrade, TE"
                                                 : "upgrade"));
    uint64_t hops;
    if (head->method_id == FC_METHOD_OPTIONS && exchange_max_forwards(ex->req, &hops))
        message_add_number(m, SLICE("Max-Forwards"), hops - 1); /* Requests with Max-Forwards: 0 are never forwarded. */
}

bool forwarding_describe_client(fc_exchange *ex, message *request)
{
    char text[FC_ADDR_TEXT_MAX];
    fc_slice peer = {text, fc_addr_text(&ex->req->conn->peer, text)}; /* "unix" for a Unix socket. */
    add_host(ex, request);
    add_x_forwarded(ex, request, peer);
    if (proxy_of(ex->req)->settings.forwarded && route_keeps(ex->route, SLICE("Forwarded")))
        add_forwarded(ex, request, peer);
    return true;
}

bool forwarding_describe_hop(fc_exchange *ex, message *request)
{
    const fc_proxy *proxy = proxy_of(ex->req);
    uint32_t hops = count_hops(proxy, ex->req);
    if (hops && hops >= proxy->settings.hops_max)
        return exchange_send_error(
            ex, PROBLEM_LOOP, "proxy loop detected: the request has passed through this gateway too many times", NULL);
    add_hop(proxy, request, fc_http_version(ex->req));
    message_add_known(request, FC_FIELD_X_REQUEST_ID, SLICE("X-Request-Id"), exchange_request_id(ex));
    add_connection_options(ex, request);
    return true;
}

bool forwarding_add_date(fc_exchange *ex, response *r)
{
    for (uint32_t i = 0; i < r->message.head.fields_len; i++)
        if (r->message.head.fields[i].id == FC_FIELD_DATE)
            return true;
    message_add(&r->message, SLICE("Date"), (fc_slice){fc_date_now(&proxy_of(ex->req)->date), FC_DATE_LEN});
    return true;
}

/* An ID that the upstream has sent is replaced, because in a cached response it belongs to an earlier request. */
bool forwarding_add_request_id(fc_exchange *ex, response *r)
{
    for (uint32_t i = r->message.head.fields_len; i--;)
        if (r->message.head.fields[i].id == FC_FIELD_X_REQUEST_ID)
            message_remove(&r->message, i);
    message_add_known(&r->message, FC_FIELD_X_REQUEST_ID, SLICE("X-Request-Id"), exchange_request_id(ex));
    return true;
}

bool forwarding_add_via(fc_exchange *ex, response *r)
{
    add_hop(proxy_of(ex->req), &r->message,
            ex->route->upstream->settings.h2 ? "2.0"
            : r->message.head.minor          ? "1.1"
                                             : "1.0");
    return true;
}

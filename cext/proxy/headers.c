/* Builds forwarded request and response heads. They are serialized from parsed values, so the sender's formatting
 * cannot affect how the next hop parses them. */
#include <string.h>

#include "exchange.h"
#include "fc/base/slice.h"
#include "proxy/auth/access_control.h"
#include "proxy/cache/response_cache.h"
#include "proxy/transform/content_coding.h"

/* Upper bound on the size of the added Via, forwarding, framing, trace and Connection headers. */
#define EXTRA_BYTES 1024

/* --- header filtering --------------------------------------------------------------------------------------------- */

enum {
    END_TO_END = 0,
    HOP_BY_HOP, /* A hop-by-hop header (RFC 9110 7.6.1), or one that describes body framing. */
    FORWARDING, /* A header such as X-Forwarded-For, which is accepted only from trusted proxies. */
    GENERATED,  /* A header that the gateway replaces with its own value. */
    UNSAFE,     /* A header that is always removed from client requests, because it can be abused. */
};

static const uint8_t request_header_class[FC_FIELD_COUNT] = {
    [FC_FIELD_CONNECTION] = HOP_BY_HOP,
    [FC_FIELD_KEEP_ALIVE] = HOP_BY_HOP,
    [FC_FIELD_PROXY_CONNECTION] = HOP_BY_HOP,
    [FC_FIELD_TE] = HOP_BY_HOP,
    [FC_FIELD_TRANSFER_ENCODING] = HOP_BY_HOP,
    [FC_FIELD_CONTENT_LENGTH] = HOP_BY_HOP,
    [FC_FIELD_UPGRADE] = HOP_BY_HOP,
    [FC_FIELD_EXPECT] = HOP_BY_HOP,
    [FC_FIELD_HOST] = GENERATED,
    [FC_FIELD_MAX_FORWARDS] = GENERATED,
    [FC_FIELD_FORWARDED] = FORWARDING,
    [FC_FIELD_X_FORWARDED_FOR] = FORWARDING,
    [FC_FIELD_X_REAL_IP] = FORWARDING,
    [FC_FIELD_X_FORWARDED_HOST] = FORWARDING,
    [FC_FIELD_X_REQUEST_ID] = GENERATED,
    [FC_FIELD_X_FORWARDED_PROTO] = FORWARDING,
    [FC_FIELD_X_FORWARDED_PORT] = FORWARDING,
};

static const uint8_t response_header_class[FC_FIELD_COUNT] = {
    [FC_FIELD_CONNECTION] = HOP_BY_HOP,        [FC_FIELD_KEEP_ALIVE] = HOP_BY_HOP,
    [FC_FIELD_PROXY_CONNECTION] = HOP_BY_HOP,  [FC_FIELD_TE] = HOP_BY_HOP,
    [FC_FIELD_TRANSFER_ENCODING] = HOP_BY_HOP, [FC_FIELD_CONTENT_LENGTH] = HOP_BY_HOP,
    [FC_FIELD_UPGRADE] = HOP_BY_HOP,           [FC_FIELD_TRAILER] = HOP_BY_HOP,
};

/* Return whether the Connection header of `head` marks this header as hop-by-hop. Routing, identity and framing headers
 * cannot be removed that way (RFC 9110 7.6.1), or a client could make the proxy strip what the next hop trusts. */
static bool named_by_connection(const char *base, const fc_http1_head *head, fc_http_field id, fc_slice name)
{
    switch (id) {
    case FC_FIELD_HOST:
    case FC_FIELD_AUTHORIZATION:
    case FC_FIELD_COOKIE:
    case FC_FIELD_FORWARDED:
    case FC_FIELD_X_FORWARDED_FOR:
    case FC_FIELD_X_FORWARDED_HOST:
    case FC_FIELD_X_FORWARDED_PROTO:
    case FC_FIELD_X_FORWARDED_PORT:
    case FC_FIELD_X_REAL_IP:
    case FC_FIELD_VIA:
    case FC_FIELD_CONTENT_TYPE:
        return false;
    default:
        break;
    }
    for (uint32_t i = 0; i < head->fields_len; i++)
        if (head->fields[i].id == FC_FIELD_CONNECTION) {
            fc_slice list = fc_slice_at(base, head->fields[i].value);
            if (fc_http_list_has(list.p, list.n, name.p, name.n))
                return true;
        }
    return false;
}

#define IS_NAME(name, literal) ((name).n == sizeof(literal) - 1 && memcmp((name).p, literal, (name).n) == 0)

/* Classify a request header that is not one of the parser's well-known headers. `plain` is whether its name has only
 * letters, digits and '-'. */
static uint8_t classify_other(fc_slice name, bool plain)
{
    char buffer[32], first = name.p[0] | 0x20;
    /* Fast path: every header name checked below starts with one of these characters. */
    if (plain && !memchr("xpct-", first, 5))
        return END_TO_END;
    fc_slice folded = {buffer, fc_header_name_fold(name, buffer, sizeof buffer)};
    /* Drop headers that a client could use to attack the upstream. CGI turns Proxy into the variable HTTP_PROXY
     * (httpoxy). In IIS and several PHP frameworks, X-Original-URL and X-Rewrite-URL override the request path. */
    if (IS_NAME(folded, "proxy") || IS_NAME(folded, "x-original-url") || IS_NAME(folded, "x-rewrite-url"))
        return UNSAFE;
    /* Drop SCRIPT_NAME, PATH_INFO and REMOTE_USER. gunicorn copies these headers from a local proxy into the WSGI
     * environment, so a client could forge its path or user. */
    if (!plain && (IS_NAME(folded, "script-name") || IS_NAME(folded, "path-info") || IS_NAME(folded, "remote-user")))
        return UNSAFE;
    /* Drop alternative spellings of known headers, such as X_Forwarded_For. Even a trusted proxy overwrites only the
     * standard spelling, so the others may be forged. */
    if (fc_http_field_id(folded.p, folded.n) != FC_FIELD_OTHER)
        return UNSAFE;
    if (folded.n > 12 && memcmp(folded.p, "x-forwarded-", 12) == 0)
        return plain ? FORWARDING : UNSAFE;
    return END_TO_END;
}

bool exchange_is_forwarding_header(fc_http_field id, fc_slice name)
{
    return id == FC_FIELD_OTHER ? fc_slice_starts_with_nocase(name, "x-forwarded-")
                                : request_header_class[id] == FORWARDING;
}

bool exchange_is_restricted_header(fc_http_field id, fc_slice name)
{
    uint8_t kind =
        id == FC_FIELD_OTHER ? classify_other(name, fc_header_name_is_plain(name)) : request_header_class[id];
    return kind == FORWARDING || kind == UNSAFE;
}

bool exchange_strips_header(const void *exchange, const fc_http1_field *field)
{
    const fc_exchange *ex = exchange;
    const fc_http_req *req = ex->req;
    fc_slice name = fc_slice_at(req->base, field->name);
    if (exchange_is_restricted_header(field->id, name))
        return !exchange_peer_is_trusted(req);
    return request_header_class[field->id] == END_TO_END && req->head.connection_names &&
           named_by_connection(req->base, &req->head, field->id, name);
}

/* Return whether the route renames this header or reads an API key from it, in exactly this spelling. */
static bool route_expects(const fc_route *route, fc_slice name)
{
    for (uint32_t i = 0; route->auth && i < route->auth->providers_len; i++) {
        const fc_auth_provider *p = route->auth->providers[i];
        if (p->source == FC_AUTH_HEADER && fc_slice_equal_nocase(p->name, name))
            return true;
    }
    return exchange_request_header_action(route, name) == FC_ACTION_RENAME;
}

bool exchange_forwards_header(const fc_exchange *ex, fc_http_field id, fc_slice name)
{
    const fc_http_req *req = ex->req;
    const fc_proxy_settings *settings = &proxy_of(req)->settings;
    bool plain = id != FC_FIELD_OTHER || fc_header_name_is_plain(name);
    switch (id == FC_FIELD_OTHER ? classify_other(name, plain) : request_header_class[id]) {
    case END_TO_END:
        if (!plain && !settings->underscores_in_headers && !route_expects(ex->route, name))
            return false;
        if (req->head.connection_names && named_by_connection(req->base, &req->head, id, name))
            return false;
        break;
    /* put_forwarding appends the peer to X-Forwarded-For, and reduces X-Forwarded-Proto to the routed scheme. */
    case FORWARDING:
        if (!exchange_peer_is_trusted(req) || id == FC_FIELD_X_FORWARDED_FOR || id == FC_FIELD_X_FORWARDED_PROTO)
            return false;
        break;
    default:
        return false;
    }
    return !ex->route->auth || !exchange_withholds(ex, id, name);
}

static void put_field(fc_text *out, const char *base, const fc_http1_field *field)
{
    put_named_header(out, fc_slice_at(base, field->name), fc_slice_at(base, field->value));
}

static void put_upgrade_fields(fc_text *out, const char *base, const fc_http1_head *head)
{
    for (uint32_t i = 0; i < head->fields_len; i++)
        if (head->fields[i].id == FC_FIELD_UPGRADE)
            put_field(out, base, &head->fields[i]);
}

static void put_edited(fc_text *out, const char *base, const fc_http1_field *field, const fc_edits *edits,
                       uint64_t *seen)
{
    fc_slice name = fc_slice_at(base, field->name), renamed;
    fc_edit_action action = exchange_edit(edits, name, seen, &renamed);
    if (action != FC_ACTION_DROP)
        put_named_header(out, action == FC_ACTION_RENAME ? renamed : name, fc_slice_at(base, field->value));
}

/* --- client address ----------------------------------------------------------------------------------------------- */

bool proxy_trusts(const fc_proxy *proxy, const fc_addr *a)
{
    for (uint32_t i = 0; i < proxy->settings.trusted_len; i++)
        if (fc_net_has(&proxy->settings.trusted[i], a))
            return true;
    return false;
}

bool exchange_peer_is_trusted(const fc_http_req *req)
{
    const fc_proxy *proxy = proxy_of(req);
    return proxy->settings.trusted_len && !req->conn->unknown_source && proxy_trusts(proxy, &req->conn->peer);
}

/* X-Forwarded-For grows to the right, so the client is the rightmost address that is not one of our own proxies. */
bool exchange_find_client(const fc_http_req *req, fc_addr *client)
{
    const fc_proxy *proxy = proxy_of(req);
    *client = req->conn->peer;
    if (!exchange_peer_is_trusted(req))
        return true;
    for (uint32_t i = req->head.fields_len; i-- > 0;) {
        const fc_http1_field *f = &req->head.fields[i];
        if (f->id != FC_FIELD_X_FORWARDED_FOR)
            continue;
        fc_slice list = fc_slice_at(req->base, f->value);
        while (list.n) {
            size_t start = list.n;
            while (start && list.p[start - 1] != ',')
                start--;
            fc_slice one = fc_slice_trim((fc_slice){list.p + start, list.n - start});
            fc_addr hop;
            if (!fc_addr_parse(one.p, one.n, &hop))
                return false;
            *client = hop;
            if (!proxy_trusts(proxy, &hop))
                return true;
            list.n = start ? start - 1 : 0;
        }
    }
    return true;
}

#define ROUTE_KEEPS(route, literal) \
    (!(route)->request_edits ||     \
     exchange_request_header_action((route), (fc_slice){(literal), sizeof(literal) - 1}) == FC_ACTION_KEEP)

/* Write the host that the client requested, in lower case if the route has a cache. Cache keys ignore the host's case,
 * so an upstream's 404 for "EXAMPLE.com" would otherwise be served for "example.com" too. */
static void put_authority(fc_text *out, const fc_http_req *req, const fc_route *route)
{
    if (route->cache)
        fc_text_lower(out, fc_slice_at(req->base, req->head.authority));
    else
        fc_text_slice(out, fc_slice_at(req->base, req->head.authority));
}

/* Write the forwarding headers, except those that the route sets or removes. */
static void put_forwarding(fc_text *out, const fc_http_req *req, const fc_route *route, bool peer_trusted)
{
    const fc_proxy *proxy = proxy_of(req);
    const fc_http1_head *head = &req->head;
    char peer[FC_ADDR_TEXT_MAX]; /* "unix" for a Unix socket peer. */
    size_t peer_len = fc_addr_text(&req->conn->peer, peer);
    bool has_host = false;
    char *line = out->p;
    FC_TEXT_LIT(out, "X-Forwarded-For: ");
    for (uint32_t i = 0; peer_trusted && i < head->fields_len; i++) {
        const fc_http1_field *f = &head->fields[i];
        has_host |= f->id == FC_FIELD_X_FORWARDED_HOST;
        if (f->id == FC_FIELD_X_FORWARDED_FOR && f->value.len) {
            fc_text_slice(out, fc_slice_at(req->base, f->value));
            FC_TEXT_LIT(out, ", ");
        }
    }
    fc_text_put(out, peer, peer_len);
    FC_TEXT_LIT(out, "\r\n");
    if (!ROUTE_KEEPS(route, "X-Forwarded-For"))
        out->p = line;
    if (ROUTE_KEEPS(route, "X-Forwarded-Proto"))
        put_header(out, "X-Forwarded-Proto: ", exchange_scheme(req));
    if (!has_host && head->authority.len && ROUTE_KEEPS(route, "X-Forwarded-Host")) {
        FC_TEXT_LIT(out, "X-Forwarded-Host: ");
        put_authority(out, req, route);
        FC_TEXT_LIT(out, "\r\n");
    }
    if (proxy->settings.forwarded && ROUTE_KEEPS(route, "Forwarded")) {
        bool v6 = req->conn->peer.is_ip && !req->conn->peer.is_v4;
        FC_TEXT_LIT(out, "Forwarded: for=");
        if (v6)
            FC_TEXT_LIT(out, "\"[");
        if (req->conn->peer.is_ip)
            fc_text_put(out, peer, peer_len);
        else
            FC_TEXT_LIT(out, "unknown"); /* RFC 7239 6.2 defines this value for a peer without an address. */
        if (v6)
            FC_TEXT_LIT(out, "]\"");
        FC_TEXT_LIT(out, ";proto=");
        fc_text_slice(out, scheme_name(req->conn->listener->https));
        if (head->authority.len) {
            FC_TEXT_LIT(out, ";host=\"");
            put_authority(out, req, route);
            FC_TEXT_LIT(out, "\"");
        }
        FC_TEXT_LIT(out, "\r\n");
    }
}

/* --- the request's path ------------------------------------------------------------------------------------------- */

static const fc_router_param *find_param(const fc_router_match *match, const fc_path_part *part)
{
    if (!part->text.n)
        return part->number < match->params_len ? &match->params[part->number] : NULL;
    for (uint32_t i = 0; i < match->params_len; i++)
        if (fc_slice_equal(match->params[i].name, part->text))
            return &match->params[i];
    return NULL;
}

/* Append `piece`, which is fixed text or a path parameter's value, to the rewritten path that begins at `start`.
 * Ensures that the path starts with a slash, and that joining the two does not double a slash. */
static void put_piece(fc_text *out, const char *start, fc_slice piece)
{
    bool leading_slash = piece.n && *piece.p == '/';
    if (out->p == start && !leading_slash)
        FC_TEXT_LIT(out, "/");
    else if (out->p > start && out->p[-1] == '/' && leading_slash)
        piece.p++, piece.n--;
    fc_text_slice(out, piece);
}

static void put_param(fc_text *out, const char *start, fc_slice path, fc_span value)
{
    if (out->p == start)
        FC_TEXT_LIT(out, "/");
    /* The router merges repeated slashes, so /a//b matches /a/{id}. Write the extra slashes that preceded the
     * parameter, so that the upstream receives them as the client sent them. */
    for (uint32_t i = value.off; i >= 2 && path.p[i - 1] == '/' && path.p[i - 2] == '/' && out->p[-1] == '/'; i--)
        FC_TEXT_LIT(out, "/");
    put_piece(out, start, fc_slice_at(path.p, value));
}

void exchange_merge_leading_slashes(fc_text *out, char *start)
{
    char *last = start;
    while (last + 1 < out->p && last[0] == '/' && last[1] == '/')
        last++;
    memmove(start, last, (size_t)(out->p - last));
    out->p -= last - start;
}

static void put_rewritten_path(fc_text *out, const fc_route *route, const fc_router_match *match)
{
    char *start = out->p;
    for (uint32_t i = 0; i < route->parts_len; i++) {
        const fc_path_part *part = &route->parts[i];
        if (part->kind == FC_PART_LITERAL) {
            put_piece(out, start, part->text);
        } else if (part->kind == FC_PART_TAIL) {
            fc_slice rest = fc_path_after_prefix(match->path, part->text);
            if (rest.p)
                put_piece(out, start, (fc_slice){"/", 1});
            fc_text_slice(out, rest);
        } else {
            const fc_router_param *param = find_param(match, part);
            if (param && param->value.off != FC_ROUTER_UNSET)
                put_param(out, start, match->path, param->value);
        }
    }
    if (out->p == start)
        FC_TEXT_LIT(out, "/");
    exchange_merge_leading_slashes(out, start);
}

/* Write the path of the upstream request, applying the route's rewrite if it has one. Returns false if the upstream
 * could decode the rewritten path to one that has a dot segment or bypasses another route's protections. */
static bool put_path(fc_text *out, fc_exchange *ex, const fc_router_match *match)
{
    if (!ex->route->parts) {
        fc_text_slice(out, match->path);
        return true;
    }
    const char *start = out->p;
    put_rewritten_path(out, ex->route, match);
    if (out->overflow)
        /* Skip the safety check of the truncated path. The caller sees out->overflow and responds with 431. */
        return true;
    fc_router_request q = exchange_router_request(ex);
    q.path = (fc_slice){start, (size_t)(out->p - start)};
    return fc_router_allows_rewrite(ex->table->router, &q, match, proxy_of(ex->req)->scratch);
}

/* --- request ------------------------------------------------------------------------------------------------------ */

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

/* Adopt a request ID, unless it is too long or would need escaping in responses and logs. */
static void take_request_id(fc_exchange *ex, fc_slice id)
{
    if (!id.n || id.n > FC_REQUEST_ID_MAX)
        return;
    for (size_t i = 0; i < id.n; i++)
        if (id.p[i] <= ' ' || id.p[i] >= 0x7F || id.p[i] == '"' || id.p[i] == '\\')
            return;
    ex->request_id_len = (uint8_t)id.n;
    memcpy(ex->request_id, id.p, id.n);
}

void exchange_adopt_request_id(fc_exchange *ex)
{
    const fc_http_req *req = ex->req;
    for (uint32_t i = 0; i < req->head.fields_len; i++)
        if (req->head.fields[i].id == FC_FIELD_X_REQUEST_ID)
            take_request_id(ex, fc_slice_at(req->base, req->head.fields[i].value));
}

bool exchange_max_forwards(const fc_http_req *req, uint64_t *hops)
{
    for (uint32_t i = 0; i < req->head.fields_len; i++) {
        if (req->head.fields[i].id != FC_FIELD_MAX_FORWARDS)
            continue;
        fc_slice v = fc_slice_at(req->base, req->head.fields[i].value);
        *hops = 0;
        for (size_t k = 0; k < v.n; k++) {
            if (v.p[k] < '0' || v.p[k] > '9' || *hops > 1000000)
                return false;
            *hops = *hops * 10 + (uint64_t)(v.p[k] - '0');
        }
        return v.n > 0;
    }
    return false;
}

int exchange_build_request(fc_exchange *ex, const fc_router_match *match)
{
    fc_http_req *req = ex->req;
    fc_proxy *proxy = proxy_of(req);
    const fc_http1_head *head = &req->head;
    const fc_route *route = ex->route;
    bool peer_trusted = exchange_peer_is_trusted(req), tracing = ex->trace.span != 0;
    size_t literal = 0;
    for (uint32_t i = 0; i < route->parts_len; i++)
        /* A path parameter cannot be longer than the request target. */
        literal += route->parts[i].text.n + head->target.len;
    size_t capacity =
        req->head_len + 2 * head->fields_len + literal + route->host.n + ex->identity_fields.n + EXTRA_BYTES;
    if (route->request_edits)
        capacity += exchange_edits_size(ex, route->request_edits);
    if (route->query_edits)
        capacity += exchange_edits_size(ex, route->query_edits);
    ex->head_out = exchange_alloc(ex, capacity < FC_BUF_LARGE ? capacity : FC_BUF_LARGE);
    if (!ex->head_out)
        return 503;
    fc_text out = fc_text_at(ex->head_out->data, ex->head_out->cap);
    fc_text_slice(&out, fc_http_slice(req, head->method));
    FC_TEXT_LIT(&out, " ");
    if (!put_path(&out, ex, match))
        return 400;
    if (route->query_edits) {
        exchange_put_edited_query(&out, ex, route->query_edits, match);
    } else if (head->has_query && route->auth) {
        exchange_put_query(&out, ex, fc_http_slice(req, head->query));
    } else if (head->has_query) {
        FC_TEXT_LIT(&out, "?");
        fc_text_slice(&out, fc_http_slice(req, head->query));
    }
    FC_TEXT_LIT(&out, " HTTP/1.1\r\n");
    if (route->host_mode != FC_HOST_UPSTREAM) {
        FC_TEXT_LIT(&out, "Host: ");
        if (route->host_mode == FC_HOST_LITERAL)
            fc_text_slice(&out, route->host);
        else
            put_authority(&out, req, route);
        FC_TEXT_LIT(&out, "\r\n");
    }
    bool has_via = false;
    uint64_t seen = 0;
    for (uint32_t i = 0; i < head->fields_len; i++) {
        const fc_http1_field *f = &head->fields[i];
        has_via |= f->id == FC_FIELD_VIA;
        if (!exchange_forwards_header(ex, f->id, fc_slice_at(req->base, f->name)))
            continue;
        if (tracing && exchange_trace_replaces(ex, f->id, fc_slice_at(req->base, f->name)))
            continue;
        if (ex->request_decoder && exchange_is_encoding_header(fc_slice_at(req->base, f->name)))
            continue;
        char *line = out.p;
        if (route->request_edits)
            put_edited(&out, req->base, f, route->request_edits, &seen);
        else
            put_field(&out, req->base, f);
        if (f->id == FC_FIELD_COOKIE && route->auth)
            exchange_withhold_cookies(&out, ex, line, fc_slice_at(req->base, f->value));
    }
    if (route->request_edits)
        exchange_put_edits(&out, ex, route->request_edits, seen, match);
    if (has_via && count_hops(proxy, req) >= proxy->settings.hops_max)
        return 508;
    put_forwarding(&out, req, route, peer_trusted);
    fc_text_slice(&out, ex->identity_fields);
    FC_TEXT_LIT(&out, "Via: ");
    fc_text_put(&out, fc_http_version(req), 3);
    FC_TEXT_LIT(&out, " ");
    fc_text_put(&out, proxy->settings.name, proxy->name_len);
    FC_TEXT_LIT(&out, "\r\n");
    if (head->framing == FC_BODY_CHUNKED || ex->request_decoder) {
        FC_TEXT_LIT(&out, "Transfer-Encoding: chunked\r\n");
    } else if (head->has_length) {
        put_number_header(&out, "Content-Length: ", head->content_length);
    }
    put_header(&out, "X-Request-Id: ", (fc_slice){ex->request_id, ex->request_id_len});
    if (tracing)
        exchange_put_trace_headers(ex, &out);
    if (head->expect_continue)
        FC_TEXT_LIT(&out, "Expect: 100-continue\r\n");
    if (head->te_trailers)
        FC_TEXT_LIT(&out, "TE: trailers\r\n");
    if (ex->upgrade) {
        put_upgrade_fields(&out, req->base, head);
        if (head->te_trailers)
            FC_TEXT_LIT(&out, "Connection: upgrade, TE\r\n");
        else
            FC_TEXT_LIT(&out, "Connection: upgrade\r\n");
    } else if (head->te_trailers) {
        FC_TEXT_LIT(&out, "Connection: TE\r\n");
    }
    uint64_t hops;
    if (head->method_id == FC_METHOD_OPTIONS && exchange_max_forwards(req, &hops))
        put_number_header(&out, "Max-Forwards: ", hops - 1); /* Requests with Max-Forwards: 0 are never forwarded. */
    if (route->host_mode != FC_HOST_UPSTREAM)
        FC_TEXT_LIT(&out, "\r\n");
    if (out.overflow)
        return 431;
    ex->head_out_len = (uint32_t)fc_text_len(&out);
    return 0;
}

bool exchange_finalize_request(fc_exchange *ex)
{
    ex->head_out->used = ex->head_out_len;
    if (ex->route->host_mode != FC_HOST_UPSTREAM)
        return true;
    /* Host depends on the leased endpoint. It is the last header, so that a retry on another endpoint can overwrite
     * it. */
    fc_text out = fc_text_at(ex->head_out->data + ex->head_out_len, ex->head_out->cap - ex->head_out_len);
    const char *host = ex->lease.conn->endpoint->spec.host;
    FC_TEXT_LIT(&out, "Host: ");
    fc_text_put(&out, host, strlen(host));
    FC_TEXT_LIT(&out, "\r\n\r\n");
    ex->head_out->used += (uint32_t)fc_text_len(&out);
    return !out.overflow;
}

/* --- response ----------------------------------------------------------------------------------------------------- */

/* Return whether `name` is an Access-Control-* header. A route's CORS policy replaces those from the upstream. */
static bool is_cors(fc_slice name) { return name.n > 15 && fc_slice_starts_with_nocase(name, "access-control-"); }

/* Write an ETag as weak, because a strong one is invalid once the content encoding changes (RFC 9110 8.8.1). */
static void put_weak_etag(fc_text *out, const char *base, const fc_http1_field *field)
{
    fc_text_slice(out, fc_slice_at(base, field->name));
    put_header(out, ": W/", fc_slice_at(base, field->value));
}

static bool is_strong_etag(const char *base, const fc_http1_field *field)
{
    return fc_slice_is_nocase(fc_slice_at(base, field->name), "ETag") && field->value.len &&
           base[field->value.off] == '"';
}

/* Write the end-to-end response headers and return whether Date was among them. */
static bool put_fields(fc_text *out, const char *base, const fc_http1_head *head, bool keep_trailer,
                       const fc_exchange *ex, bool coded, uint64_t *seen)
{
    bool has_date = false;
    const fc_edits *edits = ex->route->reply_edits;
    bool own_cors = ex->route->cors != NULL;
    for (uint32_t i = 0; i < head->fields_len; i++) {
        const fc_http1_field *f = &head->fields[i];
        if (response_header_class[f->id] && !(f->id == FC_FIELD_TRAILER && keep_trailer))
            continue;
        if (head->connection_names && named_by_connection(base, head, f->id, fc_slice_at(base, f->name)))
            continue;
        has_date |= f->id == FC_FIELD_DATE;
        if (own_cors && is_cors(fc_slice_at(base, f->name)))
            continue;
        if (coded && exchange_is_encoding_header(fc_slice_at(base, f->name)))
            continue;
        fc_slice renamed;
        const char *line = out->p;
        bool weak = coded && is_strong_etag(base, f);
        if (weak && (!edits || exchange_edit(edits, fc_slice_at(base, f->name), seen, &renamed) == FC_ACTION_KEEP))
            put_weak_etag(out, base, f);
        else if (edits)
            put_edited(out, base, f, edits, seen);
        else
            put_field(out, base, f);
        if ((f->name.len == strlen("Location") || f->name.len == strlen("Refresh")) && out->p != line)
            exchange_rewrite_location(out, ex, fc_slice_at(base, f->name), fc_slice_at(base, f->value));
    }
    return has_date;
}

/* Write Via with the protocol version of the upstream's response (RFC 9110 7.6.3). */
static void put_via(fc_text *out, const fc_exchange *ex, unsigned minor)
{
    const fc_proxy *proxy = proxy_of(ex->req);
    bool h2 = ex->route->upstream && ex->route->upstream->settings.h2;
    fc_text_put(out, h2 ? "Via: 2.0 " : minor ? "Via: 1.1 " : "Via: 1.0 ", 9);
    fc_text_put(out, proxy->settings.name, proxy->name_len);
    FC_TEXT_LIT(out, "\r\n");
}

void exchange_build_reply(fc_exchange *ex, const char *base, const fc_http1_head *head, fc_text *out)
{
    fc_http_req *req = ex->req;
    fc_proxy *proxy = proxy_of(req);
    put_status_line(out, head->status, fc_slice_at(base, head->reason));
    uint64_t seen = 0;
    if (!put_fields(out, base, head, ex->reply_chunked && req->head.te_trailers, ex, ex->encoder, &seen)) {
        put_header(out, "Date: ", (fc_slice){fc_date_now(&proxy->date), FC_DATE_LEN});
    }
    if (!ex->transfer)
        put_via(out, ex, head->minor);
    if (ex->limit_state)
        exchange_put_limit_headers(ex, out);
    exchange_put_route_headers(ex, seen, out);
    if (ex->cache)
        exchange_put_cache_headers(ex, out);
    if (ex->coding_varies)
        exchange_put_encoding_headers(ex, out);
    if (ex->reply_chunked) {
        FC_TEXT_LIT(out, "Transfer-Encoding: chunked\r\n");
    } else if (head->has_length && head->status != 204) {
        put_number_header(out, "Content-Length: ", head->content_length);
    }
    bool offers_upgrade = head->status == 426 && head->has_upgrade;
    if (offers_upgrade)
        put_upgrade_fields(out, base, head);
    if (!ex->keep_client && offers_upgrade)
        FC_TEXT_LIT(out, "Connection: close, upgrade\r\n");
    else if (!ex->keep_client)
        FC_TEXT_LIT(out, "Connection: close\r\n");
    else if (offers_upgrade)
        FC_TEXT_LIT(out, "Connection: upgrade\r\n");
    else if (req->head.minor == 0)
        FC_TEXT_LIT(out, "Connection: keep-alive\r\n");
    FC_TEXT_LIT(out, "\r\n");
}

bool exchange_forwards_reply_header(const char *base, const fc_http1_head *head, const fc_http1_field *field)
{
    return !response_header_class[field->id] &&
           !(head->connection_names && named_by_connection(base, head, field->id, fc_slice_at(base, field->name)));
}

void exchange_build_interim(fc_exchange *ex, const char *base, const fc_http1_head *head, fc_text *out)
{
    put_status_line(out, head->status, fc_slice_at(base, head->reason));
    uint64_t seen = 0;
    put_fields(out, base, head, false, ex, false, &seen);
    if (head->status == 101) {
        exchange_put_route_headers(ex, seen, out);
        put_via(out, ex, head->minor);
        put_upgrade_fields(out, base, head);
        FC_TEXT_LIT(out, "Connection: upgrade\r\n");
    }
    FC_TEXT_LIT(out, "\r\n");
}

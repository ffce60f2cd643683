/* Decides which headers are forwarded. */
#include <string.h>

#include "credentials.h"
#include "request.h"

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

/* Return whether the gateway acts on this header, although the parser has no ID for it. The name is normalized. */
static bool is_interpreted(fc_slice folded)
{
    static const char *const names[] = {"accept-encoding",
                                        "access-control-request-headers",
                                        "access-control-request-method",
                                        "cache-control",
                                        "content-encoding",
                                        "grpc-timeout",
                                        "origin",
                                        "pragma",
                                        "tracestate"};
    for (size_t i = 0; i < FC_ARRAY_LEN(names); i++)
        if (fc_slice_is_nocase(folded, names[i]))
            return true;
    return exchange_is_condition(folded) || fc_header_name_overrides_method(folded);
}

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
    /* The upstream could act on If_None_Match, for example, while the cache takes the request for an ordinary one. */
    if (!plain && is_interpreted(folded))
        return UNSAFE;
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

bool exchange_is_connection_option(const fc_http_req *req, fc_http_field id, fc_slice name)
{
    return request_header_class[id] == END_TO_END && req->head.connection_names &&
           named_by_connection(req->base, &req->head, id, name);
}

bool exchange_strips_header(const void *exchange, const fc_http1_field *field)
{
    const fc_exchange *ex = exchange;
    const fc_http_req *req = ex->req;
    fc_slice name = fc_slice_at(req->base, field->name);
    if (exchange_is_restricted_header(field->id, name))
        return !exchange_peer_is_trusted(req);
    return exchange_is_connection_option(req, field->id, name);
}

static bool is_route_header(const fc_route *route, fc_slice name)
{
    for (uint32_t i = 0; i < route->header_names_len; i++)
        if (fc_slice_equal_nocase(route->header_names[i], name))
            return true;
    return false;
}

static bool misspells_route_header(const fc_route *route, fc_slice name)
{
    bool is_same = false;
    for (uint32_t i = 0; i < route->header_names_len; i++)
        is_same |= fc_header_name_same(route->header_names[i], name);
    return is_same && !is_route_header(route, name);
}

/* Return whether the upstream could take this header for one that the request's routes set or read, or that routing has
 * tested. The gateway and the upstream would then disagree about its value. */
static bool imitates_route_header(const fc_exchange *ex, fc_slice name)
{
    for (uint32_t i = 0; i < ex->redirects.count; i++)
        if (misspells_route_header(ex->redirects.earlier[i], name))
            return true;
    if (fc_router_tested_misspells(&ex->tested_headers, name))
        return !is_route_header(ex->route, name);
    return misspells_route_header(ex->route, name);
}

bool exchange_admits_header(const fc_exchange *ex, fc_http_field id, fc_slice name)
{
    const fc_http_req *req = ex->req;
    bool plain = id != FC_FIELD_OTHER || fc_header_name_is_plain(name);
    switch (id == FC_FIELD_OTHER ? classify_other(name, plain) : request_header_class[id]) {
    case END_TO_END:
        if (id == FC_FIELD_OTHER && imitates_route_header(ex, name))
            return false;
        if (req->head.connection_names && named_by_connection(req->base, &req->head, id, name))
            return false;
        break;
    /* forwarding.c appends the peer to X-Forwarded-For, and reduces X-Forwarded-Proto to the routed scheme. */
    case FORWARDING:
        if (!exchange_peer_is_trusted(req) || id == FC_FIELD_X_FORWARDED_FOR || id == FC_FIELD_X_FORWARDED_PROTO)
            return false;
        break;
    default:
        return false;
    }
    return !exchange_may_withhold(ex) || !exchange_withholds_header(ex, id, name);
}

static bool has_service(const fc_route_auth *auth) { return auth && auth->providers[auth->providers_len - 1]->service; }

bool exchange_has_forward_auth(const fc_exchange *ex)
{
    bool is_checked = has_service(ex->route->auth);
    for (uint32_t i = 0; i < ex->redirects.count; i++)
        is_checked |= has_service(ex->redirects.earlier[i]->auth);
    return is_checked;
}

/* Return whether a forward auth service may have overlooked this header. It may check X-Tenant and not X_Tenant, and
 * the gateway cannot know which headers it checks. Metadata for gRPC and S3 servers, which do not confuse such names,
 * passes. So does a name that the route's settings spell this way. The service never gets a client's X-Original-*, so
 * those count as forwarding headers. */
static bool may_evade_service(const fc_exchange *ex, fc_slice name)
{
    if (!exchange_has_forward_auth(ex))
        return false;
    if (fc_header_name_is_plain(name))
        return fc_slice_starts_with_nocase(name, "x-original-") && !exchange_peer_is_trusted(ex->req);
    bool is_metadata = ex->route->grpc.enabled || fc_slice_starts_with_nocase(name, "x-amz-meta-");
    return !is_metadata && !is_route_header(ex->route, name);
}

bool exchange_forwards_header(const fc_exchange *ex, fc_http_field id, fc_slice name)
{
    if (id == FC_FIELD_OTHER && may_evade_service(ex, name))
        return false;
    return exchange_admits_header(ex, id, name);
}

static bool has_plain_name(const message *m, uint32_t i)
{
    return m->head.fields[i].id != FC_FIELD_OTHER || fc_header_name_is_plain(message_name(m, i));
}

static bool contains(const uint64_t *hashes, uint32_t len, uint64_t hash)
{
    for (uint32_t i = 0; i < len; i++)
        if (hashes[i] == hash)
            return true;
    return false;
}

void exchange_remove_second_spellings(message *m)
{
    uint32_t first = 0;
    while (first < m->head.fields_len && has_plain_name(m, first))
        first++;
    if (FC_LIKELY(first == m->head.fields_len))
        return;
    /* Comparing hashes keeps many long names cheap. A client that forges a collision only loses its own header. */
    uint64_t plain_names[SCRATCH_FIELDS_MAX];
    uint32_t plain_len = 0;
    for (uint32_t i = 0; i < m->head.fields_len; i++)
        if (has_plain_name(m, i))
            plain_names[plain_len++] = fc_header_name_hash(message_name(m, i));
    for (uint32_t i = m->head.fields_len; i-- > first;)
        if (!has_plain_name(m, i) && contains(plain_names, plain_len, fc_header_name_hash(message_name(m, i))))
            message_remove(m, i);
}

bool exchange_forwards_reply_header(const char *base, const fc_http1_head *head, const fc_http1_field *field)
{
    return !response_header_class[field->id] &&
           !(head->connection_names && named_by_connection(base, head, field->id, fc_slice_at(base, field->name)));
}

bool exchange_is_condition(fc_slice name)
{
    static const char *const names[] = {"If-None-Match",       "If-Modified-Since", "If-Match",
                                        "If-Unmodified-Since", "If-Range",          "Range"};
    for (size_t i = 0; i < FC_ARRAY_LEN(names); i++)
        if (fc_slice_is_nocase(name, names[i]))
            return true;
    return false;
}

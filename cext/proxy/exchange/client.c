/* The client's address and scheme, as the connection or a trusted proxy reports them. */
#include "request.h"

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

bool exchange_is_https(const fc_http_req *req)
{
    /* Use the last value, which the trusted proxy wrote. Earlier ones may come from the client. */
    for (uint32_t i = exchange_peer_is_trusted(req) ? req->head.fields_len : 0; i-- > 0;) {
        if (req->head.fields[i].id != FC_FIELD_X_FORWARDED_PROTO)
            continue;
        fc_slice value = fc_http_slice(req, req->head.fields[i].value);
        const char *comma = memrchr(value.p, ',', value.n);
        if (comma)
            value = fc_slice_trim((fc_slice){comma + 1, (size_t)(value.p + value.n - comma - 1)});
        /* Traefik sends "wss" for a WebSocket handshake. */
        return fc_slice_is_nocase(value, "https") || fc_slice_is_nocase(value, "wss");
    }
    return req->conn->listener->https;
}

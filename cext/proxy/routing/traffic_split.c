/* Weighted traffic splitting between upstreams. */
#include "proxy/exchange/request.h"
#include "routing.h"

/* Return the request value, such as the client IP or a cookie, that is hashed to keep a client on the same branch of
 * the traffic split. Returns an empty slice if the value is absent or the split is random. */
static fc_slice key_of(const fc_exchange *ex, const fc_split *split, fc_addr *client)
{
    switch (split->on) {
    case FC_SPLIT_RANDOM:
        break;
    case FC_SPLIT_CLIENT_IP:
        *client = exchange_client(ex->req);
        return (fc_slice){(const char *)client->ip, sizeof client->ip};
    case FC_SPLIT_USER:
        return ex->identity.subject;
    case FC_SPLIT_HEADER:
        return exchange_policy_header(ex, split->name);
    case FC_SPLIT_COOKIE:
        return exchange_cookie(ex->req, split->name);
    case FC_SPLIT_QUERY:
        return exchange_query(ex->req, split->name);
    }
    return (fc_slice){NULL, 0};
}

bool routing_split_traffic(fc_exchange *ex)
{
    /* Use a separate hash key, so that the split is independent of consistent hashing in the balancer. */
    static const fc_hash_key split_key = {0x73706c6974206279ull, 0x2077656967687473ull};
    const fc_split *split = ex->route->split;
    if (!split)
        return true;
    fc_addr client;
    fc_slice key = key_of(ex, split, &client);
    uint64_t number = key.n ? fc_hash(&split_key, key.p, key.n) : fc_hash_next(&proxy_of(ex->req)->random);
    /* Map the hash to [0, total) by multiply and shift instead of modulo. */
    uint32_t point = (uint32_t)(((number >> 32) * split->total) >> 32), i = 0;
    while (point >= split->shares[i].weight)
        point -= split->shares[i++].weight;
    ex->route = split->shares[i].route;
    return true;
}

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

/* Return the number that selects the request's branch. */
static uint64_t draw(const fc_exchange *ex, const fc_split *split)
{
    /* Use a separate hash key, so that the split is independent of consistent hashing in the balancer. */
    static const fc_hash_key split_key = {0x73706c6974206279ull, 0x2077656967687473ull};
    fc_addr client;
    fc_slice key = key_of(ex, split, &client);
    if (!key.n)
        return fc_hash_next(&proxy_of(ex->req)->random);
    if (split->on == FC_SPLIT_USER)
        return exchange_hash_identity(ex, &split_key, key);
    if (split->on == FC_SPLIT_HEADER)
        return exchange_hash_policy_header(ex, &split_key, split->name);
    return fc_hash(&split_key, key.p, key.n);
}

bool routing_split_traffic(fc_exchange *ex)
{
    const fc_split *split = ex->route->split;
    if (!split)
        return true;
    uint64_t number = draw(ex, split);
    /* Map the hash to [0, total) by multiply and shift instead of modulo. */
    uint32_t point = (uint32_t)(((number >> 32) * split->total) >> 32), i = 0;
    while (point >= split->shares[i].weight)
        point -= split->shares[i++].weight;
    ex->route = split->shares[i].route;
    return true;
}

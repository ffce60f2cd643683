/* The verified identity: its claims, and the headers that carry it to the upstream. */
#include "request.h"

fc_slice exchange_claim(const fc_exchange *ex, fc_slice path)
{
    fc_slice rest = ex->identity.claims;
    for (const char *end; rest.n && (end = memchr(rest.p, '\n', rest.n));) {
        size_t n = (size_t)(end - rest.p);
        if (n > path.n && rest.p[path.n] == '\t' && memcmp(rest.p, path.p, path.n) == 0)
            return (fc_slice){rest.p + path.n + 1, n - path.n - 1};
        rest = (fc_slice){end + 1, rest.n - n - 1};
    }
    return (fc_slice){NULL, 0};
}

bool table_is_identity_header(const fc_route_table *table, fc_slice name)
{
    for (uint32_t i = 0; i < table->identity_headers_len; i++)
        if (fc_header_name_same(table->identity_headers[i], name))
            return true;
    return false;
}

fc_slice exchange_identity_header(const fc_exchange *ex, fc_slice name)
{
    for (fc_slice lines = ex->identity.fields, found, value; take_header_line(&lines, &found, &value);)
        if (fc_header_name_same(found, name))
            return value;
    return (fc_slice){NULL, 0};
}

fc_slice exchange_policy_header(const fc_exchange *ex, fc_slice name)
{
    const fc_http_req *req = ex->req;
    if (table_is_identity_header(ex->table, name))
        return exchange_identity_header(ex, name);
    /* A forward auth service does not get such a header, so its value must not reach the upstream under another name.
     */
    if (req->head.connection_names && exchange_is_connection_option(req, fc_http_field_id(name.p, name.n), name))
        return (fc_slice){NULL, 0};
    return exchange_header(req, name);
}

uint64_t exchange_hash_identity(const fc_exchange *ex, const fc_hash_key *key, fc_slice value)
{
    fc_slice authority = ex->identity.authority;
    uint64_t hash = fc_hash(key, value.p, value.n);
    if (!authority.n)
        return hash;
    uint64_t words[2] = {fc_hash(key, authority.p, authority.n), hash};
    return fc_hash(key, words, sizeof words);
}

uint64_t exchange_hash_policy_header(const fc_exchange *ex, const fc_hash_key *key, fc_slice name)
{
    fc_slice value = exchange_policy_header(ex, name);
    if (table_is_identity_header(ex->table, name))
        return exchange_hash_identity(ex, key, value);
    return fc_hash(key, value.p, value.n);
}

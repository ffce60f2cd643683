/* Identity and forwarding headers: the client's are removed on arrival, and policies read the verified ones. */
#include "proxy/auth/access_control.h"
#include "proxy/exchange.h"

bool exchange_is_identity_header(const fc_route_table *table, fc_slice name)
{
    for (uint32_t i = 0; i < table->identity_headers_len; i++)
        if (fc_header_name_same(table->identity_headers[i], name))
            return true;
    return false;
}

void exchange_remove_forged_headers(fc_exchange *ex)
{
    fc_http1_head *head = &ex->req->head;
    uint32_t kept = 0;
    for (uint32_t i = 0; i < head->fields_len; i++) {
        fc_slice name = fc_http_slice(ex->req, head->fields[i].name);
        bool forged = exchange_is_identity_header(ex->table, name) ||
                      (exchange_is_forwarding_header(head->fields[i].id, name) && !exchange_peer_is_trusted(ex->req));
        if (!forged)
            head->fields[kept++] = head->fields[i];
    }
    head->fields_len = kept;
}

/* ex->identity_fields is a sequence of "Name: value\r\n" lines. */
fc_slice exchange_identity_header(const fc_exchange *ex, fc_slice name)
{
    fc_slice lines = ex->identity_fields;
    while (lines.n) {
        const char *end = memchr(lines.p, '\r', lines.n), *colon = memchr(lines.p, ':', lines.n);
        if (!end || !colon || colon > end)
            break;
        fc_slice line_name = {lines.p, (size_t)(colon - lines.p)};
        if (fc_header_name_same(line_name, name))
            return (fc_slice){colon + 2, (size_t)(end - colon - 2)};
        lines.n -= (size_t)(end + 2 - lines.p);
        lines.p = end + 2;
    }
    return (fc_slice){NULL, 0};
}

fc_slice exchange_policy_header(const fc_exchange *ex, fc_slice name)
{
    return exchange_is_identity_header(ex->table, name) ? exchange_identity_header(ex, name)
                                                        : exchange_header(ex->req, name);
}

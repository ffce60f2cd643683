/* The verified identity, as the headers that carry it to the upstream. */
#include "request.h"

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
    return table_is_identity_header(ex->table, name) ? exchange_identity_header(ex, name)
                                                     : exchange_header(ex->req, name);
}

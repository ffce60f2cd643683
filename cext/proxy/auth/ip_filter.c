/* Allow and deny lists of client addresses. */
#include "auth.h"
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"

#define KEY_BYTES 17
#define UNKNOWN_VERSION 1 /* No list contains a key that starts with this byte. */

/* `client` is NULL if its address is unknown. */
static bool permits(fc_slice boundaries, const fc_addr *client)
{
    uint8_t key[KEY_BYTES] = {0};
    if (!client) {
        key[0] = UNKNOWN_VERSION;
    } else if (client->is_ip) {
        key[0] = client->is_v4 ? 4 : 6;
        memcpy(key + 1, client->ip, sizeof client->ip);
    }
    size_t low = 0, high = boundaries.n / KEY_BYTES;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (memcmp(boundaries.p + middle * KEY_BYTES, key, KEY_BYTES) <= 0)
            low = middle + 1;
        else
            high = middle;
    }
    return low % 2 == 0;
}

static bool check_address(fc_exchange *ex, fc_slice filter)
{
    fc_addr client;
    bool known = exchange_find_client(ex->req, &client);
    if (permits(filter, &client) && (known || permits(filter, NULL)))
        return true;
    count(proxy_of(ex->req), FC_CELL_IP_DENIED, 1);
    return exchange_send_error(ex, PROBLEM_IP_DENIED, "requests from this address are not allowed", NULL);
}

bool ip_filter_check_table(fc_exchange *ex)
{
    return !ex->table->ip_filter.n || check_address(ex, ex->table->ip_filter);
}
bool ip_filter_check_route(fc_exchange *ex)
{
    return !ex->route->ip_filter.n || check_address(ex, ex->route->ip_filter);
}

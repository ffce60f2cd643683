/* Rewrites the input as a Location and as a Refresh value. It must stay unchanged or get the public origin. */
#include <stdlib.h>

#include "proxy/exchange.h"

static void check(const fc_exchange *ex, fc_slice name, fc_slice value)
{
    size_t before = name.n + value.n + 4, capacity = before + FC_ORIGIN_MAX;
    fc_text out = fc_text_at(malloc(capacity), capacity);
    put_named_header(&out, name, value);
    exchange_rewrite_location(&out, ex, name, value);
    bool unchanged = fc_text_len(&out) == before && memcmp(out.start + name.n + 2, value.p, value.n) == 0;
    if (out.overflow || memcmp(out.p - 2, "\r\n", 2) != 0 ||
        (!unchanged && !memmem(out.start, fc_text_len(&out), "://a.test/", 10)))
        abort();
    free(out.start);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const fc_location_rule rule = {{"", 0}, {"/v1", 3}};
    static fc_proxy proxy = {.server.app = &proxy};
    static fc_upstream upstream;
    static fc_http_listener_settings listener;
    fc_http_conn conn = {.listener = &listener};
    fc_http_req req = {.server = &proxy.server, .conn = &conn, .base = "a.test", .head.authority = {0, 6}};
    fc_route route = {.upstream = &upstream,
                      .host_mode = FC_HOST_LITERAL,
                      .host = {"app", 3},
                      .location = {.enabled = true, .rules = &rule, .rules_len = 1, .prefixes = {{"/in", 3}, {"", 0}}}};
    fc_exchange ex = {.req = &req, .route = &route};
    check(&ex, (fc_slice){"Location", 8}, (fc_slice){(const char *)data, size});
    check(&ex, (fc_slice){"Refresh", 7}, (fc_slice){(const char *)data, size});
    return 0;
}

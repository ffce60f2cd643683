/* Rewrites the input as a Location and as a Refresh value. It must stay unchanged or get the public origin. */
#include <stdlib.h>

#include "proxy/transform/transform.h"

static void check(fc_exchange *ex, fc_slice name, fc_slice value)
{
    size_t capacity = name.n + 2 * value.n + FC_ORIGIN_MAX;
    fc_http1_field field;
    response r = {.message = {{.fields = &field, .fields_max = 1}, fc_text_at(malloc(capacity), capacity)}};
    message_add(&r.message, name, value);
    transform_location(ex, &r);
    fc_slice result = message_value(&r.message, 0);
    if (r.message.text.overflow || (!fc_slice_equal(result, value) && !memmem(result.p, result.n, "://a.test/", 10)))
        abort();
    free(r.message.text.start);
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

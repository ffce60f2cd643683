/* Proxy initialization, shutdown and route table replacement. */
#include <errno.h>
#include <stdlib.h>

#include "disk/file_io.h"
#include "exchange/request.h"
#include "pipeline.h"
#include "static/static.h"

/* Otherwise each request would occupy a buffer of the next size. The default limit is 100 headers. */
_Static_assert(sizeof(fc_http_req) + 100 * sizeof(fc_http1_field) + 15 + sizeof(fc_exchange) <= FC_BUF_SMALL,
               "a request and its exchange must fit in a small buffer");

static void on_stalled(fc_http_server *server, const fc_addr *peer) { count(server->app, FC_CELL_WRITE_TIMEOUTS, 1); }

/* The peer of a Unix socket has no address. The permissions of the socket's path decide who may connect. */
static bool trusts(fc_http_server *server, const fc_addr *peer)
{
    return !peer->is_ip || proxy_trusts(server->app, peer);
}

int fc_proxy_init(fc_proxy *proxy, fc_loop *loop, const fc_proxy_settings *settings, uint64_t seed)
{
    memset(proxy, 0, sizeof *proxy);
    proxy->settings = *settings;
    proxy->settings.http.app_bytes = offsetof(fc_exchange, match);
    proxy->settings.http.app_spare_bytes = sizeof(fc_router_match);
    proxy->settings.http.parse.flags |= FC_HTTP1_LENIENT_TARGET_BYTES | FC_HTTP1_ESCAPE_PUNCTUATION |
                                        FC_HTTP1_LENIENT_REQUEST | FC_HTTP1_LENIENT_RESPONSE;
    /* A head and the headers that the gateway adds must fit in one buffer. Longer heads are rejected with 431. */
    if (proxy->settings.http.parse.head_bytes_max > FC_PROXY_HEAD_BYTES_MAX)
        proxy->settings.http.parse.head_bytes_max = FC_PROXY_HEAD_BYTES_MAX;
    proxy->settings.name = strdup(settings->name ? settings->name : "");
    proxy->settings.trusted = malloc((settings->trusted_len + 1) * sizeof(fc_net));
    proxy->scratch = fc_router_scratch_new();
    proxy->messages = malloc(sizeof *proxy->messages);
    proxy->recent = calloc(2, sizeof *proxy->recent);
    proxy->pipeline = &proxy_pipeline;
    proxy->random = seed;
    if (!proxy->settings.name || !proxy->settings.trusted || !proxy->scratch || !proxy->messages || !proxy->recent) {
        fc_proxy_close(proxy);
        return -ENOMEM;
    }
    memcpy((void *)(uintptr_t)proxy->settings.trusted, settings->trusted, settings->trusted_len * sizeof(fc_net));
    proxy->name_len = strlen(proxy->settings.name);
    fc_http_server_init(&proxy->server, loop, &exchange_http_ops, proxy, &proxy->settings.http);
    proxy->server.stalled = on_stalled;
    proxy->server.trusts = trusts;
    proxy->server.client_of = exchange_client;
    proxy->server.proxies = true;
    return 0;
}

void fc_proxy_stop(fc_proxy *proxy)
{
    fc_http_server_stop(&proxy->server);
    static_stop(proxy);
    proxy_file_io_stop(proxy);
}

void fc_proxy_close(fc_proxy *proxy)
{
    if (proxy->table)
        fc_route_table_unref(proxy->table);
    fc_grow_reset(&proxy->last_cache_key, 0);
    fc_router_scratch_free(proxy->scratch);
    free(proxy->messages);
    free(proxy->recent);
    free((void *)(uintptr_t)proxy->settings.name);
    free((void *)(uintptr_t)proxy->settings.trusted);
    memset(proxy, 0, sizeof *proxy);
}

int fc_proxy_set_table(fc_proxy *proxy, fc_route_table *table)
{
    if (fc_router_scratch_fit(proxy->scratch, table->router) < 0)
        return -ENOMEM;
    if (proxy->table)
        fc_route_table_unref(proxy->table);
    proxy->table = table;
    return 0;
}

void fc_route_table_unref(fc_route_table *table)
{
    if (--table->refs == 0)
        table->release(table);
}

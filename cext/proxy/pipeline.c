/* The order in which features see a request and its response. exchange/exchange.h defines the kinds of stages. */
#include "pipeline.h"
#include "auth/auth.h"
#include "cache/cache.h"
#include "exchange/forward.h"
#include "exchange/response.h"
#include "limits/limits.h"
#include "routing/routing.h"
#include "static/static.h"
#include "telemetry/telemetry.h"
#include "transform/transform.h"
#include "usage/usage.h"

/* clang-format off */

/* Each phase passes the request on, responds, or suspends the exchange until it calls exchange_resume. */
static request_phase *const request_phases[] = {
    /* Find the route. */
    routing_check_request,
    routing_serve_acme_challenge,
    routing_answer_last_hop,
    routing_select_table,
    ip_filter_check_table,
    cors_route_preflight,
    routing_redirect_to_https,
    routing_find_route,
    /* Decide on access. Nothing before this group may reveal content or contact an upstream. */
    ip_filter_check_route,
    cors_answer_preflight,
    routing_apply_settings,
    limit_before_auth,
    auth_verify,
    limit_after_auth,
    usage_charge,
    /* Respond without the upstream, if possible. The request hook may deny access, so it precedes every response. A
     * route with files cannot have one. */
    static_serve,
    routing_split_traffic,
    hook_request,
    routing_respond_directly,
    cached_lookup,
    /* Forward the request. The client is checked again after its upload, which may take long. */
    exchange_prepare,
    exchange_check_client,
    exchange_check_unread,
    exchange_buffer_request,
    exchange_check_client,
    exchange_check_unread,
    exchange_admit,
    cached_watch_write,
    routing_mirror,
    sticky_read_cookie,
    exchange_connect,
};

/* These turn the client's end-to-end headers into the upstream request, when exchange_prepare is first called. */
static request_filter *const request_filters[] = {
    transform_target,
    auth_withhold_credentials,
    transform_request_headers,
    forwarding_describe_client,
    auth_add_identity,
    forwarding_describe_hop,
    trace_propagate,
};

/* These see the upstream's final response head before it is filtered, and may replace the response. */
static upstream_phase *const upstream_phases[] = {
    auth_read_service_response,
    usage_read_cost,
    cached_complete_write,
    routing_follow_accel_redirect,
    cached_handle_response,
    routing_intercept_error,
};

/* These may respond instead of an error, if the upstream has failed before its response began. */
static upstream_error_phase *const upstream_error_phases[] = {
    cached_replace_error,
};

/* These may respond instead of any error that the gateway generates. */
static error_phase *const error_phases[] = {
    routing_ask_to_reconnect,
    routing_show_error_page,
};

#define FROM_ORIGIN (FROM_UPSTREAM | FROM_CACHE | FROM_UPGRADE)
#define FROM_ANY (FROM_ORIGIN | FROM_FILE | FROM_GATEWAY | FROM_ERROR)

/* These edit the head of a response from the given sources. Those that transform its body add a body filter, so the
 * body passes them in the same order. The route's edits do not apply to the headers that later filters add. */
static const struct { response_filter *run; uint32_t sources; } response_filters[] = {
    {forwarding_add_date, FROM_ANY & ~FROM_UPGRADE},
    {transform_location, FROM_ORIGIN | FROM_INTERIM},
    {routing_add_accel_headers, FROM_ANY},
    {cors_remove_upstream_headers, FROM_ORIGIN | FROM_INTERIM},
    {transform_cookies, FROM_ANY},
    {routing_restore_error_status, FROM_ANY & ~FROM_ERROR},
    {usage_settle, FROM_ANY},
    {transform_response_headers, FROM_ANY | FROM_INTERIM},
    {forwarding_add_via, FROM_ORIGIN},
    {forwarding_add_request_id, FROM_ANY},
    {metrics_detect_stream, FROM_UPSTREAM | FROM_UPGRADE},
    {limit_add_headers, FROM_UPSTREAM | FROM_CACHE | FROM_FILE | FROM_GATEWAY},
    {auth_add_cookies, FROM_ANY},
    {sticky_set_cookie, FROM_UPSTREAM | FROM_UPGRADE},
    {cors_add_headers, FROM_ANY},
    {cached_add_headers, FROM_UPSTREAM | FROM_CACHE},
    {hook_response, FROM_UPSTREAM},
    {coding_compress_response, FROM_UPSTREAM | FROM_CACHE | FROM_FILE},
};

/* These see the trailers of the upstream's response, even if the client does not get them. */
static trailer_observer *const trailer_observers[] = {
    usage_read_trailers,
};

/* These run when an exchange has ended. */
static exchange_observer *const observers[] = {
    metrics_record,
    access_log_write,
    access_log_keep_recent,
    trace_export,
};

/* clang-format on */

/* Unrolling turns the calls into direct ones, which need no prediction of their targets. */
#define FOR_EACH(i, table) _Pragma("GCC unroll 64") for (uint8_t i = 0; i < FC_ARRAY_LEN(table); i++)

static void run_request_phases(fc_exchange *ex)
{
    uint8_t first = ex->phase;
    FOR_EACH(i, request_phases)
    {
        ex->phase = i + 1;
        if (i >= first && !request_phases[i](ex))
            return;
    }
}

static void reroute(fc_exchange *ex)
{
    for (ex->phase = 0; request_phases[ex->phase] != routing_find_route;)
        ex->phase++;
    run_request_phases(ex);
}

static bool run_request_filters(fc_exchange *ex, message *request)
{
    FOR_EACH(i, request_filters)
    {
        if (!request_filters[i](ex, request))
            return false;
    }
    return true;
}

static bool run_upstream_phases(fc_exchange *ex, const upstream_response *received)
{
    FOR_EACH(i, upstream_phases)
    {
        if (!upstream_phases[i](ex, received))
            return false;
    }
    return true;
}

static bool run_upstream_error_phases(fc_exchange *ex)
{
    FOR_EACH(i, upstream_error_phases)
    {
        if (!upstream_error_phases[i](ex))
            return false;
    }
    return true;
}

static bool run_error_phases(fc_exchange *ex, const exchange_error *error)
{
    FOR_EACH(i, error_phases)
    {
        if (!error_phases[i](ex, error))
            return false;
    }
    return true;
}

static bool run_response_filters(fc_exchange *ex, response *r)
{
    uint8_t first = ex->output.next_filter;
    FOR_EACH(i, response_filters)
    {
        ex->output.next_filter = i + 1;
        if (i >= first && response_filters[i].sources & r->source && !response_filters[i].run(ex, r))
            return false;
    }
    return true;
}

static void run_trailer_observers(fc_exchange *ex, const char *base, const fc_http1_head *trailers)
{
    FOR_EACH(i, trailer_observers) { trailer_observers[i](ex, base, trailers); }
}

static void run_observers(const fc_exchange *ex)
{
    FOR_EACH(i, observers) { observers[i](ex); }
}

const struct fc_pipeline proxy_pipeline = {
    .request_phases = run_request_phases,
    .reroute = reroute,
    .request_filters = run_request_filters,
    .upstream_phases = run_upstream_phases,
    .upstream_error_phases = run_upstream_error_phases,
    .error_phases = run_error_phases,
    .response_filters = run_response_filters,
    .trailer_observers = run_trailer_observers,
    .observers = run_observers,
};

/* Deferred upstream leases. The tests set the loop's clock and call the timers directly. */
#include <netinet/in.h>
#include <unistd.h>

#include "fc/proxy/upstream.h"
#include "test/support/check.h"

static void on_ready(fc_lease *lease) { (void)lease; }
static void on_failed(fc_lease *lease, fc_lease_failure why) { (void)lease, (void)why; }
static const fc_lease_ops ops = {.ready = on_ready, .failed = on_failed};

/* Request a fresh connection while the budget for extra leases is full. */
static void defer(fc_upstream *u, fc_lease *lease)
{
    lease->extra_among = 1;
    u->extra_leases = u->loop->extra_leases = UINT32_MAX;
    u->loop->extra_upstreams = 1;
    fc_upstream_acquire(u, lease, &ops, 0, true);
    CHECK(u->deferred.first == lease);
    u->extra_leases = u->loop->extra_leases = 0;
    u->loop->extra_upstreams = 0;
}

static void test_deferred_lease_keeps_fresh_flag(fc_upstream *u)
{
    fc_lease deferred = {0}, active = {0};
    defer(u, &deferred);
    fc_upstream_acquire(u, &active, &ops, 0, false);
    fc_lease_release(&active, true, 0, false);
    CHECK(deferred.conn && !fc_upconn_reused(deferred.conn));
    fc_lease_cancel(&deferred);
}

static void test_deferred_lease_keeps_deadline(fc_upstream *u)
{
    fc_lease deferred = {0}, active = {0}, later = {0};
    u->settings.connections_max = 1;
    defer(u, &deferred);
    fc_upstream_acquire(u, &active, &ops, 0, false);
    u->loop->now_ns += (uint64_t)(u->settings.connect_timeout_ms - 1) * FC_NS_PER_MS;
    fc_upstream_acquire(u, &later, &ops, 0, false);
    u->deferred_timer.fn(&u->deferred_timer, u->loop);
    CHECK(u->waiting.len == 2);
    u->loop->now_ns += FC_NS_PER_MS;
    u->waiting_timer.fn(&u->waiting_timer, u->loop);
    CHECK(u->timed_out == 1 && u->waiting.first == &later);
    fc_lease_cancel(&deferred);
    fc_lease_cancel(&later);
    fc_lease_cancel(&active);
}

static void run(void (*test)(fc_upstream *))
{
    struct sockaddr_in addr = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    fc_endpoint_spec spec = {.addr_len = sizeof addr, .weight = 1};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    CHECK(bind(listener, (struct sockaddr *)&addr, sizeof addr) == 0 && listen(listener, 8) == 0);
    CHECK(getsockname(listener, (struct sockaddr *)&spec.addr, &spec.addr_len) == 0);
    fc_loop *loop = fc_loop_new(1 << 24);
    fc_upstream_settings settings = fc_upstream_settings_default();
    fc_upstream *u = fc_upstream_new(loop, "test", &settings, 1);
    CHECK(fc_upstream_set_endpoints(u, &spec, 1) == 0);
    test(u);
    CHECK(loop->extra_leases == 0 && loop->extra_upstreams == 0);
    fc_upstream_free(u);
    fc_loop_run(loop, 0, 0);
    fc_loop_free(loop);
    close(listener);
}

int main(void)
{
    run(test_deferred_lease_keeps_fresh_flag);
    run(test_deferred_lease_keeps_deadline);
    return check_done("upstream");
}

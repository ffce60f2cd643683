/* The debt is a leaky bucket that is stored as the time at which it is empty, as in GCRA. */
#include "throttle.h"

#include <sys/param.h>

#define SHARE 8u          /* An address gets one part in this many of the worker's time. */
#define SLICE_NS 100000u  /* The work that it may cause at once, which is what another request can be delayed by. */
#define REQUEST_NS 15000u /* The cost of reading and refusing a request, apart from its verification. */
/* A longer verification was probably preempted, which is not the client's fault. */
#define CHARGE_NS_MAX 2000000u
/* A request that has waited this long is served regardless of the debt, one at a time. Otherwise, an attacker with
 * thousands of connections through a shared load balancer could make the other users' new tokens time out. */
#define WAIT_MS_MAX 5000u
#define IDLE_NS FC_NS_PER_S /* A worker that has admitted no request for this long has nobody to protect. */

void throttle_charge(fc_auth_debt *debt, const fc_auth *auth, uint64_t ns)
{
    const fc_loop *loop = auth->loop;
    if (loop->now_ns - auth->admitted_ns > IDLE_NS)
        return;
    uint64_t paid_ns = MAX(debt->paid_ns, loop->now_ns) + SHARE * (REQUEST_NS + MIN(ns, CHARGE_NS_MAX));
    debt->paid_ns = MIN(paid_ns, loop->now_ns + WAIT_MS_MAX * FC_NS_PER_MS);
}

static bool has_used_slice(const fc_auth_debt *debt, const fc_loop *loop)
{
    return debt->paid_ns > loop->now_ns + SHARE * SLICE_NS;
}

bool throttle_is_active(const fc_auth_debt *debt, const fc_loop *loop)
{
    return debt->first || has_used_slice(debt, loop);
}

static void arm_first(fc_auth_debt *debt, fc_loop *loop)
{
    if (debt->first)
        fc_loop_timer(loop, &debt->first->timer, MIN(debt->paid_ns / FC_NS_PER_MS, debt->first->deadline_ms));
}

static void serve_slice(fc_timer *timer, void *context)
{
    fc_loop *loop = context;
    fc_auth_debt *debt = FC_CONTAINER_OF(timer, fc_auth_turn, timer)->debt;
    do
        debt->first->on_turn(debt->first);
    while (debt->first && !has_used_slice(debt, loop));
    arm_first(debt, loop);
}

void throttle_join(fc_auth_debt *debt, fc_loop *loop, fc_auth_turn *turn)
{
    turn->debt = debt;
    turn->deadline_ms = fc_loop_now_ms(loop) + WAIT_MS_MAX;
    turn->timer.fn = serve_slice;
    turn->next = debt->first ? debt->first : turn;
    turn->previous = debt->first ? debt->first->previous : turn;
    turn->next->previous = turn->previous->next = turn;
    debt->first = turn->next;
    if (debt->first == turn)
        arm_first(debt, loop);
}

void throttle_leave(fc_loop *loop, fc_auth_turn *turn)
{
    fc_auth_debt *debt = turn->debt;
    if (!debt)
        return;
    fc_loop_timer_cancel(loop, &turn->timer);
    turn->previous->next = turn->next;
    turn->next->previous = turn->previous;
    if (debt->first == turn) {
        debt->first = turn->next == turn ? NULL : turn->next;
        arm_first(debt, loop);
    }
}

/* Limits the share of a worker's time that goes to the forged tokens of one address.
 *
 * Each refusal is charged to the address. While the address is in debt, its requests wait in arrival order, and are
 * then served in short slices. It refuses none, because valid users may share the address. Like a fair queue, the
 * throttle does not keep a worker idle: a refusal is free while the worker has nobody else to serve. */
#pragma once

#include "fc/proxy/auth.h"

/* A waiting request. Zero it, set `on_turn` and embed it in the waiting object. */
struct fc_auth_turn {
    fc_auth_turn *next, *previous; /* A ring. Only the timer of its first member is armed. */
    fc_auth_debt *debt;
    fc_timer timer;
    uint64_t deadline_ms;
    void (*on_turn)(fc_auth_turn *turn); /* Must call throttle_leave. */
};

/* Charge a refused request whose verification took `ns`. */
void throttle_charge(fc_auth_debt *debt, const fc_auth *auth, uint64_t ns);
/* Return whether a new request of the address must wait. */
bool throttle_is_active(const fc_auth_debt *debt, const fc_loop *loop);
void throttle_join(fc_auth_debt *debt, fc_loop *loop, fc_auth_turn *turn);
/* Stop waiting. Does nothing unless `turn` has joined. */
void throttle_leave(fc_loop *loop, fc_auth_turn *turn);

/* A worker's total of one resource, such as buffered bytes, and the rule for a client's share of it.
 *
 * A client may hold three quarters of what the other clients leave, so something remains for the next one (dynamic
 * thresholds, Choudhury and Hahne 1998). Nothing is preempted: callers decide before they start the work.
 * fastcore_services.common.runtime.budget applies the same rule in Python. */
#pragma once

#include "fc/base/addr.h"
#include "fc/base/hash.h"

#define FC_BUDGET_ACCOUNTS 16384u

/* A keyed hash of a client's address. Clients with the same hash have one share between them. 0 is no client. */
typedef uint16_t fc_account;

/* Set `total` and zero the rest. `total` may change at any time. */
typedef struct fc_budget {
    uint64_t total, used;
    uint64_t held[FC_BUDGET_ACCOUNTS];
} fc_budget;

/* Return the account of an IPv4 address or an IPv6 /64, which one client usually controls. `key` must be secret. */
static inline fc_account fc_account_of(const fc_hash_key *key, fc_addr client)
{
    return (fc_account)(1 + fc_hash(key, client.ip, client.is_v4 ? sizeof client.ip : 8) % (FC_BUDGET_ACCOUNTS - 1));
}

/* Return how much the client may add to what it holds. */
static inline uint64_t fc_budget_available(const fc_budget *budget, fc_account client)
{
    uint64_t held = budget->held[client], others = budget->used - held;
    uint64_t left = budget->total > others ? budget->total - others : 0, share = left - left / 4;
    return share > held ? share - held : 0;
}

/* Charge `n` units, even beyond the client's share. */
static inline void fc_budget_charge(fc_budget *budget, fc_account client, uint64_t n)
{
    budget->used += n;
    budget->held[client] += n;
}

/* Charge `n` units and return true, unless they exceed the client's share. */
static inline bool fc_budget_acquire(fc_budget *budget, fc_account client, uint64_t n)
{
    if (n > fc_budget_available(budget, client))
        return false;
    fc_budget_charge(budget, client, n);
    return true;
}

static inline void fc_budget_release(fc_budget *budget, fc_account client, uint64_t n)
{
    budget->used -= n;
    budget->held[client] -= n;
}

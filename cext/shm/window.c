/* The decisions of the sliding window log. */
#include "fc/base/clock.h"
#include "window_table.h"

/* Return whether the key's log ends later than it can, because the clock stepped back or the period was shortened. */
static bool is_ahead(const fc_window *w, const window_key *k, uint64_t now_ns)
{
    return k->expiry > now_ns + w->period_ns + (w->monotonic ? 0 : FC_GCRA_BACK_NS);
}

static uint64_t live_units(const fc_windows *t, const window_key *k, uint64_t now_ns)
{
    if (!k || k->expiry < now_ns)
        return 0;
    uint64_t used = k->used;
    for (uint32_t i = k->first; i && t->entries[i].expiry < now_ns; i = t->entries[i].next)
        used -= t->entries[i].units;
    return used;
}

/* Return the nanoseconds until the expiry of the entry that holds the key's `units`-th live unit. */
static uint64_t time_to_expiry(const fc_windows *t, const fc_window *w, const window_key *k, uint64_t now_ns,
                               uint64_t units)
{
    if (is_ahead(w, k, now_ns))
        return w->period_ns;
    for (uint32_t i = k->first; i; i = t->entries[i].next) {
        const window_entry *e = &t->entries[i];
        if (e->expiry < now_ns)
            continue;
        if (e->units >= units)
            return e->expiry - now_ns;
        units -= e->units;
    }
    return k->expiry - now_ns;
}

/* Fill in the result of a request that is not charged. `k` is NULL for an unknown key. */
static void evaluate(const fc_windows *t, const fc_window *w, const window_key *k, uint64_t now_ns, uint64_t cost,
                     fc_gcra_result *result)
{
    uint64_t used = live_units(t, k, now_ns), remaining = used < w->limit ? w->limit - used : 0;
    *result = (fc_gcra_result){.limit = w->limit,
                               .remaining = remaining,
                               .reset_ns = used ? time_to_expiry(t, w, k, now_ns, 1) : 0,
                               .allowed = cost <= remaining};
    if (cost > w->limit)
        result->retry_ns = FC_GCRA_NEVER;
    else if (!result->allowed) /* An entry still counts at the nanosecond of its expiry. */
        result->retry_ns = time_to_expiry(t, w, k, now_ns, used + cost - w->limit) + 1;
}

/* Fill in the result of a request that the table cannot count. The time at which space becomes free is unknown, so a
 * rejected client is told to retry after a second. */
static void apply_full_policy(const fc_windows *t, const fc_window *w, uint64_t cost, fc_gcra_result *result)
{
    evaluate(t, w, NULL, 0, cost, result);
    if (result->allowed && cost > 0 && !w->admit_when_full)
        *result = (fc_gcra_result){.limit = w->limit, .retry_ns = FC_NS_PER_S, .reset_ns = FC_NS_PER_S};
}

/* Decide a request while holding the mutex. Returns false if the table is full. */
static bool hit(fc_windows *t, const fc_window *w, uint64_t fingerprint, uint64_t now_ns, uint64_t cost,
                fc_gcra_result *result)
{
    uint64_t expiry = now_ns + w->period_ns;
    window_key *k = window_find(t, fingerprint);
    if (k) {
        window_trim(t, k, now_ns);
        if (FC_UNLIKELY(is_ahead(w, k, now_ns)))
            window_collapse(t, k, expiry);
    }
    evaluate(t, w, k, now_ns, cost, result);
    if (!result->allowed || cost == 0)
        return true;
    if (!k && !(k = window_insert(t, fingerprint, now_ns)))
        return false;
    window_allow_eviction(k, w->admit_when_full ? cost : 0);
    bool merge = k->count + 1 >= FC_WINDOW_EXACT && expiry <= k->opened + w->period_ns / FC_WINDOW_EXACT;
    window_append(t, k, now_ns, (window_entry){.expiry = expiry, .units = cost}, merge, true);
    result->remaining -= cost;
    result->reset_ns = time_to_expiry(t, w, k, now_ns, 1);
    return true;
}

bool fc_windows_hit(fc_windows *t, const fc_window *w, uint64_t fingerprint, uint64_t now_ns, uint64_t cost,
                    fc_gcra_result *result)
{
    if (window_lock(t, w->monotonic, &now_ns)) {
        bool counted = hit(t, w, fingerprint, now_ns, cost, result);
        window_unlock(t);
        if (counted)
            return true;
    }
    __atomic_fetch_add(&t->full, 1, __ATOMIC_RELAXED);
    apply_full_policy(t, w, cost, result);
    return false;
}

void fc_windows_peek(fc_windows *t, const fc_window *w, uint64_t fingerprint, uint64_t now_ns, uint64_t cost,
                     fc_gcra_result *result)
{
    if (!window_lock(t, w->monotonic, &now_ns)) {
        apply_full_policy(t, w, cost, result);
        return;
    }
    evaluate(t, w, window_find(t, fingerprint), now_ns, cost, result);
    window_unlock(t);
}

void fc_windows_refund(fc_windows *t, const fc_window *w, uint64_t fingerprint, uint64_t charged_ns, uint64_t cost)
{
    uint64_t now_ns = charged_ns, expiry = charged_ns + w->period_ns;
    if (!window_lock(t, w->monotonic, &now_ns))
        return;
    window_key *k = window_find(t, fingerprint);
    if (k && now_ns <= expiry && expiry <= k->expiry) {
        /* Taking the units from a later entry than the request's own would let other requests expire too early. */
        uint32_t i = k->first && t->entries[k->last].expiry >= expiry ? k->first : 0;
        while (i && (t->entries[i].expiry < expiry || t->entries[i].units < cost))
            i = t->entries[i].next;
        window_subtract(t, k, i ? &t->entries[i].units : &k->units, cost);
    }
    window_unlock(t);
}

bool fc_windows_reset(fc_windows *t, uint64_t fingerprint, uint64_t now_ns)
{
    if (!window_lock(t, false, &now_ns))
        return false;
    window_key *k = window_find(t, fingerprint);
    bool had_units = live_units(t, k, now_ns) > 0;
    if (k)
        window_trim(t, k, UINT64_MAX);
    window_unlock(t);
    return had_units;
}

void fc_windows_get(fc_windows *t, uint64_t fingerprint, uint64_t now_ns, fc_window_usage *usage)
{
    *usage = (fc_window_usage){0};
    if (!window_lock(t, true, &now_ns))
        return;
    const window_key *k = window_find(t, fingerprint);
    uint64_t used = live_units(t, k, now_ns);
    if (used)
        *usage = (fc_window_usage){.used = used, .newest_ns = k->expiry - now_ns, .charged = k->charged};
    window_unlock(t);
}

void fc_windows_set(fc_windows *t, uint64_t fingerprint, uint64_t now_ns, const fc_window_usage *usage)
{
    if (!window_lock(t, true, &now_ns))
        return;
    window_key *k = window_find(t, fingerprint);
    if (k)
        window_trim(t, k, UINT64_MAX);
    if (usage->used && (k || (k = window_insert(t, fingerprint, now_ns)))) {
        window_entry oldest = {.expiry = now_ns + usage->oldest_ns, .units = usage->oldest_units};
        window_entry others = {.expiry = now_ns + usage->newest_ns, .units = usage->used - usage->oldest_units};
        window_allow_eviction(k, UINT32_MAX); /* A summary is evicted first, because its log is stored elsewhere. */
        window_append(t, k, now_ns, oldest, false, false);
        if (others.units)
            window_append(t, k, now_ns, others, false, false);
    }
    window_unlock(t);
}

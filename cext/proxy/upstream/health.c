#include "fc/proxy/health.h"

#include <string.h>

#include "fc/shm/pidlock.h"
#include "fc/shm/region.h"

#define MAGIC 0x31687461656866ull /* Written last, so zero means that the table is uninitialized. */

struct fc_health_head {
    uint64_t magic;
    uint32_t version;
    fc_pidlock lock;
    uint32_t cells;
    char pad[FC_CACHE_LINE - 20];
};

_Static_assert(sizeof(struct fc_health_head) == FC_CACHE_LINE, "the table header must be one cache line");
_Static_assert(sizeof(fc_health_cell) == 2 * FC_CACHE_LINE, "a health cell must be two cache lines");

/* --- the table ---------------------------------------------------------------------------------------------------- */

uint64_t fc_health_size(uint32_t cells)
{
    if (cells == 0 || cells > FC_HEALTH_CELLS_MAX)
        return 0;
    return sizeof(struct fc_health_head) + (uint64_t)cells * sizeof(fc_health_cell);
}

int fc_health_open(fc_health_table *t, void *base, uint64_t size, uint32_t cells)
{
    struct fc_health_head *h = base;
    uint64_t needed = fc_health_size(cells);
    if (needed == 0 || needed > size)
        return FC_HEALTH_ESIZE;
    if (__atomic_load_n(&h->magic, __ATOMIC_ACQUIRE) == 0) {
        if (fc_pidlock_acquire(&h->lock, FC_PIDLOCK_WAIT_NS) != 0)
            return FC_HEALTH_EBUSY;
        if (__atomic_load_n(&h->magic, __ATOMIC_RELAXED) == 0) {
            h->version = FC_HEALTH_VERSION;
            h->cells = cells;
            __atomic_store_n(&h->magic, MAGIC, __ATOMIC_RELEASE);
        }
        fc_pidlock_release(&h->lock);
    }
    if (h->magic != MAGIC || h->version != FC_HEALTH_VERSION)
        return FC_HEALTH_EVERSION;
    if (h->cells != cells)
        return FC_HEALTH_ESIZE;
    *t = (fc_health_table){.head = h, .cells = (fc_health_cell *)(void *)(h + 1), .len = cells};
    return 0;
}

static uint64_t load(const uint64_t *word) { return __atomic_load_n(word, __ATOMIC_RELAXED); }

static bool compare_and_swap(uint64_t *word, uint64_t *expected, uint64_t desired)
{
    return __atomic_compare_exchange_n(word, expected, desired, false, __ATOMIC_ACQ_REL, __ATOMIC_RELAXED);
}

/* Find or allocate the shared health record for `key`. The caller holds the lock, which prevents duplicates. The key is
 * cleared first and written last, so a crash in between leaves a free record. */
static fc_health_cell *find_or_take(const fc_health_table *t, uint64_t key, uint64_t now)
{
    fc_health_cell *free = NULL;
    for (uint32_t i = 0; i < t->len; i++) {
        fc_health_cell *c = &t->cells[i];
        bool stale = load(&c->seen_ms) + FC_HEALTH_STALE_MS < now;
        if (c->key == key && !stale)
            return c;
        if (c->key == key) { /* A new server has the address of a removed one, and must not inherit its health. */
            free = c;
            break;
        }
        if (!free && (c->key == 0 || stale))
            free = c;
        if (c->seen_ms == 0) /* Records are taken in order, so the rest have never been used. */
            break;
    }
    if (!free)
        return NULL;
    __atomic_store_n(&free->key, 0, __ATOMIC_RELEASE);
    free->seen_ms = now;
    memset((char *)free + offsetof(fc_health_cell, probe), 0, sizeof *free - offsetof(fc_health_cell, probe));
    __atomic_store_n(&free->key, key, __ATOMIC_RELEASE);
    return free;
}

fc_health_cell *fc_health_claim(const fc_health_table *t, uint64_t key, uint64_t now, fc_health_cell *own)
{
    fc_health_cell *cell = NULL;
    if (t->head && fc_pidlock_acquire(&t->head->lock, FC_PIDLOCK_WAIT_NS) == 0) {
        cell = find_or_take(t, key, now);
        fc_pidlock_release(&t->head->lock);
    }
    if (!cell) {
        memset(own, 0, sizeof *own);
        own->key = key;
        cell = own;
    }
    fc_health_touch(cell, key, now);
    return cell;
}

bool fc_health_touch(fc_health_cell *cell, uint64_t key, uint64_t now)
{
    __atomic_store_n(&cell->seen_ms, now, __ATOMIC_RELAXED);
    return load(&cell->key) == key;
}

/* --- a target ----------------------------------------------------------------------------------------------------- */

uint32_t fc_health_slow_start_factor(const fc_health_settings *s, const fc_health_cell *cell, uint64_t now)
{
    uint64_t checked = s->probe.unhealthy ? fc_probe_since_ms(load(&cell->probe)) : 0;
    uint64_t restored = fc_outlier_backoff(load(&cell->eject)) ? 0 : fc_outlier_time_ms(load(&cell->eject));
    uint64_t since = checked > restored ? checked : restored;
    uint64_t elapsed = now > since ? now - since : 0;
    if (since == 0 || elapsed >= s->slow_start_ms)
        return 65536;
    uint64_t share = elapsed * 65536 / s->slow_start_ms;
    return share < 6554 ? 6554 : (uint32_t)share;
}

fc_breaker_decision fc_health_breaker_admit(const fc_breaker_settings *s, fc_health_cell *cell, uint64_t now)
{
    uint64_t expected = load(&cell->breaker), desired;
    fc_breaker_decision decision;
    do {
        desired = expected;
        decision = fc_breaker_admit(s, &desired, now);
    } while (desired != expected && !compare_and_swap(&cell->breaker, &expected, desired));
    return decision;
}

static void count_in_window(const fc_breaker_settings *s, fc_health_cell *cell, uint64_t now, bool failed)
{
    uint64_t *bucket = &cell->window[fc_window_bucket(s->window_ms, now)], expected = load(bucket);
    while (!compare_and_swap(bucket, &expected, fc_window_add(expected, s->window_ms, now, failed)))
        ;
}

void fc_health_breaker_record(const fc_breaker_settings *s, fc_health_cell *cell, uint64_t now, bool trial,
                              fc_outcome outcome, bool *opened)
{
    uint64_t expected = load(&cell->breaker), desired;
    if (s->percent && outcome != FC_OUTCOME_NONE)
        count_in_window(s, cell, now, outcome == FC_OUTCOME_FAILURE);
    do {
        desired = fc_breaker_record(s, expected, now, trial, outcome);
        if (s->percent && outcome == FC_OUTCOME_FAILURE &&
            fc_window_trips(s, fc_window_total(cell->window, s->window_ms, now, fc_breaker_closed_since_ms(expected))))
            desired = fc_breaker_trip(s, desired, now);
    } while (desired != expected && !compare_and_swap(&cell->breaker, &expected, desired));
    *opened = desired != expected && fc_breaker_state_at(desired, now) == FC_BREAKER_OPEN;
}

fc_probe_state fc_health_record_probe(const fc_probe_settings *s, fc_health_cell *cell, uint64_t now, bool passed)
{
    uint64_t expected = load(&cell->probe), desired;
    do {
        desired = fc_probe_record(s, expected, now, passed);
    } while (desired != expected && !compare_and_swap(&cell->probe, &expected, desired));
    return fc_probe_state_of(desired);
}

/* --- an upstream -------------------------------------------------------------------------------------------------- */

bool fc_health_acquire_leader(fc_health_cell *cell, uint32_t pid, uint64_t now)
{
    uint64_t expected = load(&cell->lead);
    uint32_t holder = fc_leader_pid(expected);
    bool dead = holder && holder != pid && !fc_pid_alive(holder);
    uint64_t desired = fc_leader_acquire(expected, pid, now, FC_HEALTH_LEADER_LEASE_MS, dead);
    return desired && compare_and_swap(&cell->lead, &expected, desired);
}

void fc_health_resign(fc_health_cell *cell, uint32_t pid)
{
    uint64_t expected = load(&cell->lead);
    if (fc_leader_pid(expected) == pid)
        compare_and_swap(&cell->lead, &expected, 0);
}

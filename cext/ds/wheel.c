#include "fc/ds/wheel.h"

#include <string.h>

void fc_wheel_init(fc_wheel *w, uint64_t now)
{
    memset(w, 0, sizeof *w);
    w->now = now;
}

/* --- circular lists --- */

static void append(fc_timer **ring, fc_timer *t)
{
    fc_timer *first = *ring;
    if (first == NULL) {
        t->next = t->prev = t;
        *ring = t;
        return;
    }
    t->next = first;
    t->prev = first->prev;
    first->prev->next = t;
    first->prev = t;
}

static void unlink_timer(fc_timer **ring, fc_timer *t)
{
    if (*ring == t)
        *ring = t->next != t ? t->next : NULL;
    t->prev->next = t->next;
    t->next->prev = t->prev;
    t->next = t->prev = NULL;
}

/* --- slot assignment --- */

typedef struct location {
    int level; /* Wheel level, or -1 for the list of due timers. */
    unsigned slot;
} location;

static location locate(const fc_wheel *w, uint64_t at)
{
    if (at <= w->now)
        return (location){.level = -1};
    int level = (63 - __builtin_clzll(at ^ w->now)) / 6;
    return (location){level, (at >> (6 * level)) & (FC_WHEEL_SLOTS - 1)};
}

static void put(fc_wheel *w, fc_timer *t)
{
    location p = locate(w, t->at);
    if (p.level < 0) {
        append(&w->due, t);
    } else {
        append(&w->slot[p.level][p.slot], t);
        w->occupied[p.level] |= 1ull << p.slot;
    }
}

void fc_wheel_cancel(fc_wheel *w, fc_timer *t)
{
    if (!fc_timer_armed(t))
        return;
    location p = locate(w, t->at);
    fc_timer **ring = p.level < 0 ? &w->due : &w->slot[p.level][p.slot];
    unlink_timer(ring, t);
    if (*ring == NULL && p.level >= 0)
        w->occupied[p.level] &= ~(1ull << p.slot);
    w->count--;
}

void fc_wheel_add(fc_wheel *w, fc_timer *t, uint64_t at)
{
    fc_wheel_cancel(w, t);
    t->at = at > w->now ? at : w->now;
    put(w, t);
    w->count++;
}

void fc_wheel_set(fc_wheel *w, fc_timer *t, uint64_t at) { fc_wheel_add(w, t, at > w->now ? at : w->now + 1); }

/* --- advancing time --- */

/* Find the earliest occupied slot and its start time. On each level, occupied slots always follow the current position
 * (see locate), so the lowest set bit is the earliest. */
static bool first_slot(const fc_wheel *w, location *p, uint64_t *start)
{
    for (int l = 0; l < FC_WHEEL_LEVELS; l++) {
        if (!w->occupied[l])
            continue;
        unsigned s = (unsigned)__builtin_ctzll(w->occupied[l]);
        uint64_t upper_mask = l < FC_WHEEL_LEVELS - 1 ? ~((1ull << (6 * (l + 1))) - 1) : 0;
        *p = (location){l, s};
        *start = (w->now & upper_mask) | ((uint64_t)s << (6 * l));
        return true;
    }
    return false;
}

fc_timer *fc_wheel_pop(fc_wheel *w, uint64_t now)
{
    location p;
    uint64_t start;
    while (w->due == NULL) {
        if (!first_slot(w, &p, &start) || start > now) {
            w->now = now > w->now ? now : w->now;
            return NULL;
        }
        fc_timer *ring = w->slot[p.level][p.slot];
        w->slot[p.level][p.slot] = NULL;
        w->occupied[p.level] &= ~(1ull << p.slot);
        w->now = start;
        if (p.level == 0) {
            w->due = ring;
            continue;
        }
        for (fc_timer *t; (t = ring) != NULL;) {
            unlink_timer(&ring, t);
            put(w, t);
        }
    }
    fc_timer *t = w->due;
    unlink_timer(&w->due, t);
    w->count--;
    return t;
}

size_t fc_wheel_advance(fc_wheel *w, uint64_t now, void *ctx)
{
    size_t fired = 0;
    for (fc_timer *t; (t = fc_wheel_pop(w, now)) != NULL; fired++)
        t->fn(t, ctx);
    return fired;
}

/* Move all timers of `from` to the end of `to`. */
static void splice(fc_timer **to, fc_timer **from)
{
    fc_timer *head = *to, *first = *from;
    *from = NULL;
    if (head == NULL) {
        *to = first;
    } else if (first != NULL) {
        fc_timer *tail = head->prev, *last = first->prev;
        tail->next = first;
        first->prev = tail;
        last->next = head;
        head->prev = last;
    }
}

/* Timers are placed relative to the wheel's time, so some must move when that time goes back. `top` is the slot in
 * which a timer for the old time now belongs. All due timers, and all timers on levels below that of `top`, move into
 * that slot. The others stay where they are. */
void fc_wheel_rewind(fc_wheel *w, uint64_t now)
{
    uint64_t old = w->now;
    if (now >= old)
        return;
    w->now = now;
    location top = locate(w, old);
    fc_timer **ring = &w->slot[top.level][top.slot];
    splice(ring, &w->due);
    for (int l = 0; l < top.level; l++)
        for (; w->occupied[l] != 0; w->occupied[l] &= w->occupied[l] - 1)
            splice(ring, &w->slot[l][__builtin_ctzll(w->occupied[l])]);
    if (*ring != NULL)
        w->occupied[top.level] |= 1ull << top.slot;
}

uint64_t fc_wheel_next(const fc_wheel *w)
{
    location p;
    uint64_t start;
    if (w->due != NULL)
        return w->due->at;
    return first_slot(w, &p, &start) ? start : UINT64_MAX;
}

uint64_t fc_wheel_deadline(const fc_wheel *w)
{
    if (w->due != NULL)
        return w->due->at;
    const fc_timer *first = fc_wheel_any(w);
    if (first == NULL)
        return UINT64_MAX;
    uint64_t earliest = first->at;
    for (const fc_timer *t = first->next; t != first; t = t->next)
        earliest = t->at < earliest ? t->at : earliest;
    return earliest;
}

/* --- iteration --- */

fc_timer *fc_wheel_any(const fc_wheel *w)
{
    location p;
    uint64_t start;
    if (w->due != NULL)
        return w->due;
    return first_slot(w, &p, &start) ? w->slot[p.level][p.slot] : NULL;
}

static int visit_list(fc_timer *first, int (*fn)(fc_timer *timer, void *ctx), void *ctx)
{
    int result = 0;
    fc_timer *t = first;
    if (t == NULL)
        return 0;
    do {
        result = fn(t, ctx);
        t = t->next;
    } while (result == 0 && t != first);
    return result;
}

int fc_wheel_each(const fc_wheel *w, int (*fn)(fc_timer *timer, void *ctx), void *ctx)
{
    int result = visit_list(w->due, fn, ctx);
    for (int l = 0; l < FC_WHEEL_LEVELS && result == 0; l++)
        for (uint64_t left = w->occupied[l]; left != 0 && result == 0; left &= left - 1)
            result = visit_list(w->slot[l][__builtin_ctzll(left)], fn, ctx);
    return result;
}

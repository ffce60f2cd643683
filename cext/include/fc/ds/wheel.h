/* Hierarchical timer wheel with O(1) set and cancel (Varghese and Lauck 1987, scheme 7).
 *
 * The caller supplies the time, in ticks of any length. Eleven levels of 64 slots cover the full 64-bit range. A
 * timer's level is the highest 6-bit group in which its deadline differs from the wheel's time, so it cascades at most
 * once per level. A bitmap per level locates the next occupied slot.
 *
 * Invariants
 *   1. A timer fires in the first fc_wheel_advance or fc_wheel_pop with now >= deadline, and never earlier.
 *   2. Timers fire in deadline order. Equal deadlines fire in the order they were set.
 *   3. A timer's slot depends only on its deadline and the wheel's time.
 *   4. Callers embed fc_timer in their objects and must cancel it before freeing them. A zeroed timer is idle.
 *   5. A callback may set or cancel any timer, including its own.
 *
 * Not thread-safe. */
#pragma once

#include "fc/base/base.h"

#define FC_WHEEL_LEVELS 11
#define FC_WHEEL_SLOTS 64

typedef struct fc_timer fc_timer;
typedef void (*fc_timer_fn)(fc_timer *timer, void *ctx);

struct fc_timer {
    fc_timer *next, *prev; /* Circular list links; NULL while the timer is idle. */
    uint64_t at;
    fc_timer_fn fn; /* Callback that fc_wheel_advance invokes. */
};

typedef struct fc_wheel {
    uint64_t now;
    size_t count;
    fc_timer *due; /* Timers whose deadline has been reached. */
    uint64_t occupied[FC_WHEEL_LEVELS];
    fc_timer *slot[FC_WHEEL_LEVELS][FC_WHEEL_SLOTS]; /* Head of each slot's circular list. */
} fc_wheel;

void fc_wheel_init(fc_wheel *w, uint64_t now);
/* Arm or rearm a timer. A deadline that is not in the future becomes the next tick, so a callback that rearms itself
 * cannot make fc_wheel_advance loop forever. */
void fc_wheel_set(fc_wheel *w, fc_timer *t, uint64_t at);
/* Arm or rearm a timer. A deadline that is not in the future is due immediately. Intended for use with fc_wheel_pop. */
void fc_wheel_add(fc_wheel *w, fc_timer *t, uint64_t at);
/* Disarm a timer. Does nothing if it is idle. */
void fc_wheel_cancel(fc_wheel *w, fc_timer *t);

/* Fire all due timers, passing `ctx` to their callbacks. Returns the number fired. */
size_t fc_wheel_advance(fc_wheel *w, uint64_t now, void *ctx);
/* Disarm and return the next due timer, advancing the wheel's time to its deadline. If none is due, advance the time to
 * `now` and return NULL. */
fc_timer *fc_wheel_pop(fc_wheel *w, uint64_t now);

/* Move the wheel's time back to `now`, in constant time. Does nothing unless `now` is earlier than the wheel's time. */
void fc_wheel_rewind(fc_wheel *w, uint64_t now);

/* Return a lower bound of the next deadline in O(1), or UINT64_MAX if the wheel is empty. The bound is exact if the
 * next timer is on the wheel's lowest level. */
uint64_t fc_wheel_next(const fc_wheel *w);
/* Return the exact next deadline, or UINT64_MAX if the wheel is empty. Scans all timers of one slot. */
uint64_t fc_wheel_deadline(const fc_wheel *w);

/* Return an arbitrary armed timer, or NULL. Useful for canceling all timers. */
fc_timer *fc_wheel_any(const fc_wheel *w);
/* Call `fn` for each armed timer until it returns non-zero, and return that value or 0. `fn` must not modify timers. */
int fc_wheel_each(const fc_wheel *w, int (*fn)(fc_timer *timer, void *ctx), void *ctx);

static inline bool fc_timer_armed(const fc_timer *t) { return t->next != NULL; }

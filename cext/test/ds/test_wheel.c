/* Timer wheel tests, including random operations compared with a reference model. */
#include <stdlib.h>
#include <string.h>

#include "fc/ds/wheel.h"
#include "test/support/check.h"

#define TIMERS 200

typedef struct model_timer {
    fc_timer timer;
    uint64_t due; /* Expected deadline; 0 if idle. */
    uint64_t set; /* Sequence number of the call that armed the timer. */
    unsigned fired;
} model_timer;

static model_timer timers[TIMERS];
static uint64_t seed;
static uint64_t advancing_to, last_fired_at, last_fired_set, set_count;
static fc_wheel *const no_wheel = NULL;

static uint64_t rnd(uint64_t n)
{
    seed ^= seed << 13;
    seed ^= seed >> 7;
    seed ^= seed << 17;
    return seed % n;
}

static void on_fire(fc_timer *timer, void *ctx)
{
    model_timer *t = FC_CONTAINER_OF(timer, model_timer, timer);
    fc_wheel *w = ctx;
    CHECK(t->due != 0);
    CHECK(t->due <= advancing_to);
    CHECK(w->now <= advancing_to && w->now >= t->due);
    CHECK(t->due > last_fired_at || (t->due == last_fired_at && t->set > last_fired_set));
    last_fired_at = t->due;
    last_fired_set = t->set;
    t->due = 0;
    t->fired++;
    if (rnd(4) == 0) { /* A callback may rearm its timer or cancel another. */
        t->due = w->now + 1 + rnd(500);
        t->set = ++set_count;
        fc_wheel_set(w, timer, t->due);
    }
    if (rnd(4) == 0) {
        model_timer *other = &timers[rnd(TIMERS)];
        fc_wheel_cancel(w, &other->timer);
        other->due = 0;
    }
}

static void test_random_operations_match_model(uint64_t start, uint64_t max_delay)
{
    fc_wheel w;
    fc_wheel_init(&w, start);
    memset(timers, 0, sizeof timers);
    for (int i = 0; i < TIMERS; i++)
        timers[i].timer.fn = on_fire;
    uint64_t now = start;
    for (int step = 0; step < 20000; step++) {
        model_timer *t = &timers[rnd(TIMERS)];
        switch (rnd(4)) {
        case 0:
        case 1:
            t->due = now + 1 + rnd(rnd(2) ? 100 : max_delay);
            t->set = ++set_count;
            fc_wheel_set(&w, &t->timer, t->due);
            break;
        case 2:
            fc_wheel_cancel(&w, &t->timer);
            t->due = 0;
            break;
        default:
            if (rnd(16) == 0) {
                uint64_t back = rnd(rnd(2) ? 100 : max_delay);
                now -= back < now ? back : now;
                fc_wheel_rewind(&w, now);
                CHECK(w.now == now);
                break;
            }
            now += rnd(8) ? rnd(50) : rnd(max_delay);
            advancing_to = now;
            last_fired_at = last_fired_set = 0;
            fc_wheel_advance(&w, now, &w);
            for (int i = 0; i < TIMERS; i++)
                CHECK(timers[i].due == 0 || timers[i].due > now);
        }
        size_t armed = 0;
        uint64_t next = UINT64_MAX;
        for (int i = 0; i < TIMERS; i++) {
            CHECK(fc_timer_armed(&timers[i].timer) == (timers[i].due != 0));
            armed += timers[i].due != 0;
            if (timers[i].due && timers[i].due < next)
                next = timers[i].due;
        }
        CHECK(w.count == armed);
        CHECK(fc_wheel_deadline(&w) == next);
        CHECK(fc_wheel_next(&w) <= next);
        CHECK((fc_wheel_next(&w) == UINT64_MAX) == (armed == 0));
        if (next != UINT64_MAX && next >> 6 == w.now >> 6)
            CHECK(fc_wheel_next(&w) == next);
    }
}

static void test_timers_with_past_and_maximum_deadlines_fire(void)
{
    fc_wheel w;
    fc_wheel_init(&w, 1000);
    memset(timers, 0, sizeof timers);
    timers[0].timer.fn = timers[1].timer.fn = on_fire;
    fc_wheel_set(&w, &timers[0].timer, 5); /* A past deadline becomes the next tick. */
    CHECK(fc_wheel_next(&w) == 1001);
    fc_wheel_set(&w, &timers[1].timer, UINT64_MAX); /* The largest possible deadline. */
    CHECK(fc_timer_armed(&timers[1].timer));
    CHECK(w.count == 2);
    CHECK(fc_wheel_pop(&w, UINT64_MAX - 1) == &timers[0].timer);
    CHECK(fc_wheel_pop(&w, UINT64_MAX - 1) == NULL);
    CHECK(fc_wheel_deadline(&w) == UINT64_MAX && w.count == 1);
    CHECK(fc_wheel_pop(&w, UINT64_MAX) == &timers[1].timer);
    fc_wheel_cancel(&w, &timers[1].timer);
    CHECK(w.count == 0 && fc_wheel_next(&w) == UINT64_MAX && fc_wheel_deadline(&w) == UINT64_MAX);
    CHECK(fc_wheel_advance(&w, 1u << 30, no_wheel) == 0);
    CHECK(w.now == UINT64_MAX); /* The wheel's time does not go backwards. */
}

/* Power-of-two deadlines exercise every level of the wheel. */
static void test_timers_fire_at_their_exact_tick_on_every_level_of_the_timer_wheel(void)
{
    for (uint64_t start = 0; start < 3; start++) {
        for (int bit = 2; bit < 64; bit++) {
            fc_wheel w;
            fc_timer t = {0};
            fc_wheel_init(&w, start);
            fc_wheel_set(&w, &t, 1ull << bit);
            CHECK(fc_wheel_pop(&w, (1ull << bit) - 1) == NULL);
            CHECK(w.count == 1);
            CHECK(fc_wheel_pop(&w, 1ull << bit) == &t);
        }
    }
}

static void test_add_with_past_deadline_is_due_immediately(void)
{
    fc_wheel w;
    fc_timer t[4] = {{0}};
    fc_wheel_init(&w, 100);
    fc_wheel_add(&w, &t[0], 100);
    fc_wheel_add(&w, &t[1], 7);
    fc_wheel_add(&w, &t[2], 101);
    fc_wheel_add(&w, &t[3], 99);
    CHECK(fc_wheel_next(&w) == 100 && fc_wheel_deadline(&w) == 100);
    CHECK(fc_wheel_pop(&w, 0) == &t[0]);
    fc_wheel_cancel(&w, &t[1]);
    CHECK(fc_wheel_deadline(&w) == 100); /* Deadline 99 was clamped to the current time. */
    CHECK(fc_wheel_pop(&w, 0) == &t[3]);
    CHECK(fc_wheel_pop(&w, 0) == NULL);
    CHECK(w.now == 100);
    fc_wheel_add(&w, &t[2], 50); /* Rearm a future timer with a past deadline. */
    CHECK(w.count == 1 && w.occupied[0] == 0);
    CHECK(fc_wheel_pop(&w, 100) == &t[2]);
    CHECK(w.count == 0);
}

static void test_timer_added_between_pops_fires_in_order(void)
{
    fc_wheel w;
    fc_timer t[4] = {{0}};
    fc_wheel_init(&w, 0);
    fc_wheel_add(&w, &t[0], 70);
    fc_wheel_add(&w, &t[1], 5000);
    CHECK(fc_wheel_pop(&w, 9000) == &t[0]);
    CHECK(w.now == 70);
    fc_wheel_add(&w, &t[2], 300);
    fc_wheel_add(&w, &t[3], 60);
    CHECK(fc_wheel_pop(&w, 9000) == &t[3]);
    CHECK(fc_wheel_pop(&w, 9000) == &t[2]);
    CHECK(fc_wheel_pop(&w, 9000) == &t[1]);
    CHECK(w.now == 5000);
    CHECK(fc_wheel_pop(&w, 9000) == NULL);
    CHECK(w.now == 9000);
}

typedef struct visit {
    size_t seen, stop_after;
    uint64_t sum;
} visit;

static int visit_timer(fc_timer *timer, void *ctx)
{
    visit *v = ctx;
    v->sum += timer->at;
    return ++v->seen == v->stop_after ? 7 : 0;
}

static void test_iteration_visits_every_timer_once(void)
{
    fc_wheel w;
    fc_timer t[300] = {{0}};
    uint64_t sum = 0;
    fc_wheel_init(&w, 10);
    CHECK(fc_wheel_any(&w) == NULL);
    for (uint64_t i = 0; i < FC_ARRAY_LEN(t); i++) {
        uint64_t at = 10 + i * i * i;
        fc_wheel_add(&w, &t[i], at);
        sum += at;
    }
    visit all = {.stop_after = 0}, some = {.stop_after = 5};
    CHECK(fc_wheel_each(&w, visit_timer, &all) == 0 && all.seen == FC_ARRAY_LEN(t) && all.sum == sum);
    CHECK(fc_wheel_each(&w, visit_timer, &some) == 7 && some.seen == 5);
    for (fc_timer *any; (any = fc_wheel_any(&w)) != NULL;)
        fc_wheel_cancel(&w, any);
    CHECK(w.count == 0 && w.now == 10);
    for (int l = 0; l < FC_WHEEL_LEVELS; l++)
        CHECK(w.occupied[l] == 0);
}

int main(void)
{
    seed = check_seed(1);
    test_random_operations_match_model(0, 5000);
    test_random_operations_match_model(123456789, 1 << 20);
    test_random_operations_match_model((1ull << 36) - 3000, 1 << 26);    /* The sixth level wraps around. */
    test_random_operations_match_model((1ull << 60) - 3000, 1ull << 50); /* The time carries into the top level. */
    test_timers_with_past_and_maximum_deadlines_fire();
    test_timers_fire_at_their_exact_tick_on_every_level_of_the_timer_wheel();
    test_add_with_past_deadline_is_due_immediately();
    test_timer_added_between_pops_fires_in_order();
    test_iteration_visits_every_timer_once();
    return check_done("test_wheel");
}

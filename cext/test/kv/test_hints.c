/* Tests of the hint queue: merging per key, ordering, limits, and counting of dropped hints. */
#include "fc/kv/hints.h"
#include "test/support/check.h"

#define KEYS 500u

static uint64_t next_time;

static fc_slice key_of(uint32_t number)
{
    static char text[8];
    return (fc_slice){text, (size_t)snprintf(text, sizeof text, "%u", number)};
}

/* Increment a counter and queue the delta as a hint. */
static void add_one(fc_hints *h, uint64_t now_ms, uint32_t key, fc_grow *local)
{
    fc_grow delta, next;
    fc_grow_init(&delta, 100);
    fc_grow_init(&next, 100);
    CHECK(fc_counter_add((fc_slice){local->p, local->len}, (fc_stamp){next_time += 2, 1}, 1, &delta) == 0);
    fc_hints_add(h, now_ms, key_of(key), (fc_slice){delta.p, delta.len});
    CHECK(fc_crdt_merge((fc_crdt_side){{local->p, local->len}, 0}, (fc_crdt_side){{delta.p, delta.len}, 0}, &next) ==
          0);
    fc_grow_reset(&delta, 0);
    fc_grow_reset(local, 0);
    *local = next;
}

static bool is_key(const fc_hint *hint, uint32_t number)
{
    fc_slice key = key_of(number);
    return hint && hint->key.n == key.n && memcmp(hint->key.p, key.p, key.n) == 0;
}

static void hinted_handoff_writes_are_merged_per_key_and_popped_oldest_first(void)
{
    static fc_grow counters[KEYS];
    fc_hints *h = fc_hints_new(&(fc_hints_options){.bytes_max = 1 << 20, .age_ms = 1000, .secret = {1, 2}});
    for (uint32_t i = 0; i < KEYS; i++)
        fc_grow_init(&counters[i], 100);
    for (uint32_t i = 0; i < 10 * KEYS; i++)
        add_one(h, i / KEYS, i % KEYS, &counters[i % KEYS]);
    CHECK(fc_hints_stats_of(h).count == KEYS && fc_hints_stats_of(h).missed == 0);
    fc_hint *first = fc_hints_pop(h, 10), *second = fc_hints_pop(h, 10);
    CHECK(is_key(first, 0) && is_key(second, 1) && fc_counter_read(first->state) == 10);
    /* The key changes while its hint is in flight, and the hint is not acknowledged. */
    add_one(h, 20, 0, &counters[0]);
    fc_hints_requeue(h, first);
    first = fc_hints_pop(h, 20);
    CHECK(is_key(first, 0) && fc_counter_read(first->state) == 11 && first->since_ms == 0);
    fc_hint_free(first);
    fc_hints_requeue(h, second);
    for (uint32_t i = 1; i < KEYS; i++) {
        fc_hint *hint = fc_hints_pop(h, 20);
        CHECK(is_key(hint, i) && fc_counter_read(hint->state) == 10);
        fc_hint_free(hint);
    }
    CHECK(fc_hints_pop(h, 20) == NULL);
    CHECK(fc_hints_stats_of(h).count == 0 && fc_hints_stats_of(h).bytes == 0 && fc_hints_stats_of(h).missed == 0);
    for (uint32_t i = 0; i < KEYS; i++)
        fc_grow_reset(&counters[i], 0);
    fc_hints_free(h);
}

static void oldest_hints_are_dropped_at_size_and_age_limits(void)
{
    fc_hints *h = fc_hints_new(&(fc_hints_options){.bytes_max = 20000, .age_ms = 1000, .secret = {1, 2}});
    fc_grow state;
    fc_grow_init(&state, 1 << 20);
    static char text[30000];
    CHECK(fc_register_write((fc_stamp){1, 1}, (fc_slice){text, 900}, 0, &state) == 0);
    for (uint32_t i = 0; i < 100; i++) {
        fc_hints_add(h, i, key_of(i), (fc_slice){state.p, state.len});
        CHECK(fc_hints_stats_of(h).bytes <= 20000);
    }
    uint64_t count = fc_hints_stats_of(h).count;
    CHECK(count >= 10 && count < 22 && fc_hints_stats_of(h).missed == 100 - count);
    fc_hint *hint = fc_hints_pop(h, 1000);
    CHECK(is_key(hint, (uint32_t)(100 - count)));
    fc_hint_free(hint);
    hint = fc_hints_pop(h, 1099); /* All hints but the last have expired. */
    CHECK(is_key(hint, 99) && fc_hints_stats_of(h).count == 0 && fc_hints_stats_of(h).missed == 98);
    fc_hint_free(hint);
    state.len = 0;
    CHECK(fc_register_write((fc_stamp){1, 1}, (fc_slice){text, sizeof text}, 0, &state) == 0);
    fc_hints_add(h, 0, key_of(1), (fc_slice){state.p, state.len});
    CHECK(fc_hints_stats_of(h).count == 0 && fc_hints_stats_of(h).missed == 99);
    fc_hints_add(h, 0, key_of(1), (fc_slice){text, 100}); /* Leave one hint for fc_hints_free to release. */
    fc_grow_reset(&state, 0);
    fc_hints_free(h);
}

int main(void)
{
    hinted_handoff_writes_are_merged_per_key_and_popped_oldest_first();
    oldest_hints_are_dropped_at_size_and_age_limits();
    return check_done("hints");
}

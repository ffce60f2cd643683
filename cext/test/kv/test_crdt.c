/* Tests of the CRDT merge laws over generated states, and of each kind's conflict resolution. */
#include "fc/base/hash.h"
#include "fc/kv/crdt.h"
#include "fc/kv/hlc.h"
#include "test/support/check.h"

#define TEXT(s) ((fc_slice){s, sizeof(s) - 1})
#define CAPACITY (1u << 20)

static fc_slice bytes(const fc_grow *g) { return (fc_slice){g->p, g->len}; }

static bool same(fc_slice a, fc_slice b) { return a.n == b.n && (a.n == 0 || memcmp(a.p, b.p, a.n) == 0); }

/* Merge `remote` into `local`. */
static void merge_into(fc_grow *local, fc_slice remote)
{
    fc_grow next;
    fc_grow_init(&next, CAPACITY);
    CHECK(fc_crdt_merge((fc_crdt_side){bytes(local), 0}, (fc_crdt_side){remote, 0}, &next) == 0);
    fc_grow_reset(local, 0);
    *local = next;
}

/* --- laws --------------------------------------------------------------------------------------------------------- */

#define POOL 60u
static fc_grow pool[POOL];
static uint32_t pool_len;

static void change(fc_crdt_kind kind, fc_slice local, fc_stamp stamp, uint64_t rng, fc_grow *delta)
{
    static const fc_slice WORDS[] = {{"", 0}, {"a", 1}, {"ab", 2}};
    const fc_slice *word = &WORDS[rng % 3];
    int error = 0;
    if (rng / 3 % 4 == 0)
        error = fc_crdt_delete(local, kind, stamp, delta);
    else if (kind == FC_CRDT_REGISTER)
        error = fc_register_write(stamp, *word, rng / 12 % 4 * 2, delta);
    else if (kind == FC_CRDT_SIBLINGS)
        error =
            fc_siblings_write(local, rng / 12 % 2 ? fc_siblings_context(local) : (fc_slice){0}, stamp, *word, 9, delta);
    else if (kind == FC_CRDT_COUNTER)
        error = fc_counter_add(local, stamp, (int64_t)(rng / 12 % 5) - 2, delta);
    else if (rng / 12 % 3)
        error = fc_set_add(local, stamp, WORDS + rng % 2, 2, delta);
    else
        error = fc_set_remove(local, stamp, word, 1, delta);
    CHECK(error == 0);
    CHECK(fc_crdt_check(bytes(delta), kind, stamp.time + 1) == 0);
}

/* Fill the pool with the deltas and states of three replicas that occasionally exchange updates. */
static void fill_pool(fc_crdt_kind kind, uint64_t seed)
{
    fc_grow replicas[3];
    for (int i = 0; i < 3; i++)
        fc_grow_init(&replicas[i], CAPACITY);
    for (pool_len = 0; pool_len < POOL; pool_len++)
        fc_grow_init(&pool[pool_len], CAPACITY);
    for (uint32_t n = 1; n + 1 < POOL; n += 2) { /* pool[0] remains the empty state. */
        uint64_t rng = fc_hash_next(&seed), replica = rng % 3;
        rng >>= 8;
        change(kind, bytes(&replicas[replica]), (fc_stamp){n * 2, replica + 1}, rng >> 8, &pool[n]);
        merge_into(&replicas[replica], bytes(&pool[n]));
        if (rng % 2)
            merge_into(&replicas[replica], bytes(&pool[(rng >> 2) % n]));
        fc_grow_add(&pool[n + 1], replicas[replica].p, replicas[replica].len);
    }
    for (int i = 0; i < 3; i++)
        fc_grow_reset(&replicas[i], 0);
}

static void merge(fc_slice a, fc_slice b, fc_grow *out)
{
    out->len = 0;
    if (fc_crdt_merge((fc_crdt_side){a, 0}, (fc_crdt_side){b, 0}, out) < 0)
        CHECK(!"merge");
}

static void merge_is_idempotent_commutative_and_associative(fc_crdt_kind kind)
{
    fill_pool(kind, check_seed(kind));
    fc_grow ab, ba, ab_c, bc, a_bc;
    fc_grow *const all[] = {&ab, &ba, &ab_c, &bc, &a_bc};
    for (size_t i = 0; i < FC_ARRAY_LEN(all); i++)
        fc_grow_init(all[i], CAPACITY);
    unsigned long violations = 0;
    for (uint32_t i = 0; i < POOL; i++) {
        fc_slice a = bytes(&pool[i]);
        merge(a, a, &ab);
        CHECK(same(bytes(&ab), a));
        for (uint32_t j = 0; j < POOL; j++) {
            fc_slice b = bytes(&pool[j]);
            merge(a, b, &ab);
            merge(b, a, &ba);
            violations += !same(bytes(&ab), bytes(&ba));
            violations += ab.len && fc_crdt_check(bytes(&ab), kind, 1000) != 0;
            for (uint32_t k = 0; k < POOL; k += 1 + (i + j) % 4) {
                fc_slice c = bytes(&pool[k]);
                merge(bytes(&ab), c, &ab_c);
                merge(b, c, &bc);
                merge(a, bytes(&bc), &a_bc);
                violations += !same(bytes(&ab_c), bytes(&a_bc));
            }
        }
    }
    CHECK(violations == 0);
    for (size_t i = 0; i < FC_ARRAY_LEN(all); i++)
        fc_grow_reset(all[i], 0);
    for (uint32_t i = 0; i < POOL; i++)
        fc_grow_reset(&pool[i], 0);
}

/* --- conflict resolution ------------------------------------------------------------------------------------------ */

typedef struct pair {
    fc_grow a, b, delta;
} pair;

static pair begin(void)
{
    pair p;
    fc_grow_init(&p.a, CAPACITY);
    fc_grow_init(&p.b, CAPACITY);
    fc_grow_init(&p.delta, CAPACITY);
    return p;
}

static void exchange(pair *p)
{
    merge_into(&p->a, bytes(&p->b));
    merge_into(&p->b, bytes(&p->a));
    CHECK(same(bytes(&p->a), bytes(&p->b)));
}

static void end(pair *p)
{
    fc_grow_reset(&p->a, 0);
    fc_grow_reset(&p->b, 0);
    fc_grow_reset(&p->delta, 0);
}

/* Merge the delta that `call` produces into `local`. */
#define CHANGE(p, local, call)                   \
    do {                                         \
        (p).delta.len = 0;                       \
        CHECK((call) == 0);                      \
        merge_into(&(local), bytes(&(p).delta)); \
    } while (0)

static void register_keeps_the_latest_write(void)
{
    pair p = begin();
    fc_slice value;
    uint64_t until_ms;
    CHECK(!fc_register_read(bytes(&p.a), 1, &value, &until_ms));
    CHANGE(p, p.a, fc_register_write((fc_stamp){5, 1}, TEXT("early"), 0, &p.delta));
    CHANGE(p, p.b, fc_register_write((fc_stamp){6, 2}, TEXT("late"), 500, &p.delta));
    exchange(&p);
    CHECK(fc_register_read(bytes(&p.a), 499, &value, &until_ms) && same(value, TEXT("late")) && until_ms == 500);
    CHECK(!fc_register_read(bytes(&p.a), 500, &value, &until_ms));
    CHECK(!fc_crdt_purgeable(bytes(&p.a), 500 * FC_HLC_MS - 1) && fc_crdt_purgeable(bytes(&p.a), 500 * FC_HLC_MS));
    CHANGE(p, p.a, fc_crdt_delete(bytes(&p.a), FC_CRDT_REGISTER, (fc_stamp){7, 1}, &p.delta));
    exchange(&p);
    CHECK(!fc_crdt_exists(bytes(&p.b), 1));
    CHECK(!fc_crdt_purgeable(bytes(&p.b), 6) && fc_crdt_purgeable(bytes(&p.b), 7));
    end(&p);
}

static uint32_t count_members(const fc_grow *g, const char *joined)
{
    char all[200] = "";
    fc_slice member;
    uint32_t count = 0;
    for (size_t at = 0; fc_members_next(bytes(g), &at, &member); count++) {
        strncat(all, member.p, member.n);
        strcat(all, " ");
    }
    if (strcmp(all, joined) != 0)
        fprintf(stderr, "\"%s\" instead of \"%s\"\n", all, joined);
    CHECK(strcmp(all, joined) == 0);
    return count;
}

static void concurrent_writes_are_kept_as_siblings(void)
{
    pair p = begin();
    const fc_slice nothing = {0};
    CHANGE(p, p.a, fc_siblings_write(bytes(&p.a), nothing, (fc_stamp){5, 1}, TEXT("x"), 3, &p.delta));
    CHANGE(p, p.b, fc_siblings_write(bytes(&p.b), nothing, (fc_stamp){6, 2}, TEXT("y"), 3, &p.delta));
    fc_slice part = fc_siblings_context(bytes(&p.a));
    char seen_x[100];
    memcpy(seen_x, part.p, part.n);
    fc_slice seen = {seen_x, part.n};
    exchange(&p);
    count_members(&p.a, "x y ");
    /* A client that has read only x replaces only x, on any replica. */
    CHANGE(p, p.b, fc_siblings_write(bytes(&p.b), seen, (fc_stamp){7, 2}, TEXT("z"), 3, &p.delta));
    count_members(&p.b, "y z ");
    /* A second write with the same context is concurrent with the first, even on the same replica. */
    CHANGE(p, p.b, fc_siblings_write(bytes(&p.b), seen, (fc_stamp){8, 2}, TEXT("w"), 3, &p.delta));
    count_members(&p.b, "w y z ");
    p.delta.len = 0;
    CHECK(fc_siblings_write(bytes(&p.b), nothing, (fc_stamp){9, 2}, TEXT("v"), 3, &p.delta) == FC_CRDT_EFULL);
    CHECK(p.delta.len == 0);
    CHANGE(p, p.b, fc_siblings_write(bytes(&p.b), nothing, (fc_stamp){9, 2}, TEXT("w"), 3, &p.delta));
    exchange(&p);
    CHANGE(p, p.a, fc_siblings_delete(bytes(&p.a), seen, (fc_stamp){10, 1}, &p.delta));
    count_members(&p.a, "w y z ");
    seen = fc_siblings_context(bytes(&p.a));
    CHANGE(p, p.a, fc_siblings_write(bytes(&p.a), seen, (fc_stamp){11, 1}, TEXT("one"), 3, &p.delta));
    exchange(&p);
    count_members(&p.b, "one ");
    CHECK(fc_siblings_latest(fc_siblings_context(bytes(&p.b))) == 11);
    p.delta.len = 0;
    seen = fc_siblings_context(bytes(&p.b));
    CHECK(fc_siblings_delete(bytes(&p.b), seen, (fc_stamp){11, 2}, &p.delta) == FC_CRDT_EFUTURE);
    CHECK(fc_siblings_delete(bytes(&p.b), TEXT("\x01\x02"), (fc_stamp){12, 2}, &p.delta) == FC_CRDT_EFORMAT);
    CHECK(fc_siblings_delete(bytes(&p.b), TEXT("\0more"), (fc_stamp){12, 2}, &p.delta) == FC_CRDT_EFORMAT);
    CHECK(p.delta.len == 0);
    end(&p);
}

static void set_add_wins_over_concurrent_remove(void)
{
    pair p = begin();
    const fc_slice members[] = {TEXT("c"), TEXT("a"), TEXT("c"), TEXT("b")};
    CHANGE(p, p.a, fc_set_add(bytes(&p.a), (fc_stamp){5, 1}, members, 4, &p.delta));
    exchange(&p);
    CHANGE(p, p.a, fc_set_remove(bytes(&p.a), (fc_stamp){10, 1}, members, 2, &p.delta)); /* Remove c and a. */
    CHANGE(p, p.b, fc_set_add(bytes(&p.b), (fc_stamp){11, 2}, members, 1, &p.delta));    /* Add c concurrently. */
    count_members(&p.a, "b ");
    exchange(&p);
    count_members(&p.a, "b c ");
    /* The size of a delta does not depend on the size of the set. */
    static char text[1000][4];
    static fc_slice many[1000];
    for (int i = 0; i < 1000; i++)
        many[i] = (fc_slice){text[i], (size_t)snprintf(text[i], 4, "%03d", i)};
    CHANGE(p, p.a, fc_set_add(bytes(&p.a), (fc_stamp){20, 1}, many, 1000, &p.delta));
    CHANGE(p, p.a, fc_set_remove(bytes(&p.a), (fc_stamp){2000, 1}, many, 1, &p.delta));
    CHECK(p.delta.len < 30 && p.a.len > 5000);
    CHANGE(p, p.a, fc_crdt_delete(bytes(&p.a), FC_CRDT_SET, (fc_stamp){2001, 1}, &p.delta));
    exchange(&p);
    CHECK(!fc_crdt_exists(bytes(&p.b), 1) && fc_crdt_purgeable(bytes(&p.b), 2001));
    end(&p);
}

static void counter_increment_survives_concurrent_delete(void)
{
    pair p = begin();
    CHANGE(p, p.a, fc_counter_add(bytes(&p.a), (fc_stamp){5, 1}, 10, &p.delta));
    exchange(&p);
    CHANGE(p, p.a, fc_counter_add(bytes(&p.a), (fc_stamp){6, 1}, 5, &p.delta));
    CHANGE(p, p.b, fc_counter_add(bytes(&p.b), (fc_stamp){7, 2}, -3, &p.delta));
    CHANGE(p, p.b, fc_crdt_delete(bytes(&p.b), FC_CRDT_COUNTER, (fc_stamp){8, 2}, &p.delta));
    CHECK(!fc_crdt_exists(bytes(&p.b), 1) && fc_counter_read(bytes(&p.b)) == 0);
    exchange(&p); /* The deletion observed only the increments 10 and -3. */
    CHECK(fc_counter_read(bytes(&p.a)) == 5);
    p.delta.len = 0;
    CHECK(fc_counter_add(bytes(&p.a), (fc_stamp){9, 1}, INT64_MAX, &p.delta) == FC_CRDT_ERANGE && p.delta.len == 0);
    CHANGE(p, p.a, fc_counter_add(bytes(&p.a), (fc_stamp){9, 1}, INT64_MAX - 15, &p.delta));
    CHANGE(p, p.b, fc_counter_add(bytes(&p.b), (fc_stamp){9, 2}, INT64_MAX - 15, &p.delta));
    exchange(&p);
    CHECK(fc_counter_read(bytes(&p.a)) == INT64_MAX);
    end(&p);
}

/* A replica that has purged a tombstone does not accept the old value again, and a replica that still has it drops
 * it. */
static void value_is_not_resurrected_after_tombstone_purge(fc_crdt_kind kind)
{
    pair p = begin();
    change(kind, (fc_slice){0}, (fc_stamp){5, 1}, 3 + 12, &p.a);
    CHECK(fc_crdt_exists(bytes(&p.a), 1));
    for (int order = 0; order < 2; order++) {
        fc_crdt_side has = {bytes(&p.a), 0}, purged = {{0}, 100};
        p.delta.len = 0;
        CHECK(fc_crdt_merge(order ? has : purged, order ? purged : has, &p.delta) == 0);
        CHECK(fc_crdt_purgeable(bytes(&p.delta), 100));
        purged.horizon = 4;
        p.delta.len = 0;
        CHECK(fc_crdt_merge(order ? has : purged, order ? purged : has, &p.delta) == 0);
        CHECK(same(bytes(&p.delta), bytes(&p.a)));
    }
    end(&p);
}

/* A replica has purged two increments and their deletion. Delayed messages restore the first with its deletion, then
 * deliver the second, which must also count as deleted. */
static void increment_made_before_a_delete_is_ignored_even_if_it_arrives_after_tombstones_are_purged(void)
{
    pair p = begin();
    fc_grow second;
    fc_grow_init(&second, CAPACITY);
    CHANGE(p, p.a, fc_counter_add(bytes(&p.a), (fc_stamp){5, 1}, 10, &p.delta));
    CHECK(fc_counter_add(bytes(&p.a), (fc_stamp){6, 1}, 10, &second) == 0);
    CHANGE(p, p.a, fc_crdt_delete(bytes(&p.a), FC_CRDT_COUNTER, (fc_stamp){7, 2}, &p.delta));
    CHANGE(p, p.a, fc_counter_add(bytes(&p.a), (fc_stamp){200, 2}, 1, &p.delta));
    for (int order = 0; order < 2; order++) {
        fc_crdt_side local = {bytes(&p.a), 100}, old = {bytes(&second), 0};
        p.delta.len = 0;
        CHECK(fc_crdt_merge(order ? local : old, order ? old : local, &p.delta) == 0);
        CHECK(fc_counter_read(bytes(&p.delta)) == 1);
    }
    fc_grow_reset(&second, 0);
    end(&p);
}

static void invalid_and_oversized_states_are_rejected(void)
{
    pair p = begin();
    CHECK(fc_crdt_check((fc_slice){0}, FC_CRDT_SET, 100) == FC_CRDT_EFORMAT);
    CHANGE(p, p.a, fc_counter_add((fc_slice){0}, (fc_stamp){50, 1}, 1, &p.delta));
    CHANGE(p, p.b, fc_register_write((fc_stamp){50, 1}, TEXT("x"), 0, &p.delta));
    CHECK(fc_crdt_check(bytes(&p.a), FC_CRDT_SET, 100) == FC_CRDT_EKIND);
    CHECK(fc_crdt_check(bytes(&p.a), FC_CRDT_COUNTER, 49) == FC_CRDT_EFUTURE);
    CHECK(fc_crdt_merge((fc_crdt_side){bytes(&p.a), 0}, (fc_crdt_side){bytes(&p.b), 0}, &p.delta) == FC_CRDT_EKIND);
    fc_grow small;
    fc_grow_init(&small, 5);
    CHECK(fc_register_write((fc_stamp){50, 1}, TEXT("longer"), 0, &small) == FC_CRDT_ENOMEM && small.len == 0);
    fc_grow_reset(&small, 0);
    end(&p);
}

static void hybrid_clock_is_monotonic_and_rejects_future_times(void)
{
    fc_hlc a = {.ahead_ms = 10}, b = {.ahead_ms = 10};
    uint64_t first = fc_hlc_next(&a, 1000, 3), second = fc_hlc_next(&a, 990, 1);
    CHECK(first == 1000 * FC_HLC_MS && second == first + 3);
    CHECK(fc_hlc_observe(&b, 989, second) == FC_HLC_EFUTURE && b.last == 0);
    CHECK(fc_hlc_observe(&b, 990, second) == 0 && fc_hlc_next(&b, 990, 1) == second + 1);
    CHECK(fc_hlc_next(&b, 2000, 1) == 2000 * FC_HLC_MS);
}

int main(void)
{
    for (fc_crdt_kind kind = FC_CRDT_REGISTER; kind <= FC_CRDT_COUNTER; kind++) {
        merge_is_idempotent_commutative_and_associative(kind);
        value_is_not_resurrected_after_tombstone_purge(kind);
    }
    increment_made_before_a_delete_is_ignored_even_if_it_arrives_after_tombstones_are_purged();
    register_keeps_the_latest_write();
    concurrent_writes_are_kept_as_siblings();
    set_add_wins_over_concurrent_remove();
    counter_increment_survives_concurrent_delete();
    invalid_and_oversized_states_are_rejected();
    hybrid_clock_is_monotonic_and_rejects_future_times();
    return check_done("crdt");
}

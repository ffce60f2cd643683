/* Values of each kind: what merging promises, by trying all of a few hundred states; and what users see. */
#include "fc/base/hash.h"
#include "fc/kv/crdt.h"
#include "fc/kv/hlc.h"
#include "test/support/check.h"

#define TEXT(s) ((fc_slice){s, sizeof(s) - 1})
#define ROOM (1u << 20)

static fc_slice bytes(const fc_grow *g) { return (fc_slice){g->p, g->len}; }

static bool same(fc_slice a, fc_slice b) { return a.n == b.n && (a.n == 0 || memcmp(a.p, b.p, a.n) == 0); }

/* mine = mine and delta, as an owner does. */
static void take(fc_grow *mine, fc_slice theirs)
{
    fc_grow next;
    fc_grow_init(&next, ROOM);
    CHECK(fc_crdt_merge((fc_crdt_side){bytes(mine), 0}, (fc_crdt_side){theirs, 0}, &next) == 0);
    fc_grow_reset(mine, 0);
    *mine = next;
}

/* --- laws --------------------------------------------------------------------------------------------------------- */

#define POOL 60u
static fc_grow pool[POOL];
static uint32_t pool_len;

static void change(fc_crdt_kind kind, fc_slice mine, fc_stamp stamp, uint64_t chance, fc_grow *delta)
{
    static const fc_slice WORDS[] = {{"", 0}, {"a", 1}, {"ab", 2}};
    const fc_slice *word = &WORDS[chance % 3];
    int error = 0;
    if (chance / 3 % 4 == 0)
        error = fc_crdt_delete(mine, kind, stamp, delta);
    else if (kind == FC_CRDT_REGISTER)
        error = fc_register_write(stamp, *word, chance / 12 % 4 * 2, delta);
    else if (kind == FC_CRDT_SIBLINGS)
        error =
            fc_siblings_write(mine, chance / 12 % 2 ? fc_siblings_seen(mine) : (fc_slice){0}, stamp, *word, 9, delta);
    else if (kind == FC_CRDT_COUNTER)
        error = fc_counter_add(mine, stamp, (int64_t)(chance / 12 % 5) - 2, delta);
    else if (chance / 12 % 3)
        error = fc_set_add(mine, stamp, WORDS + chance % 2, 2, delta);
    else
        error = fc_set_remove(mine, stamp, word, 1, delta);
    CHECK(error == 0);
    CHECK(fc_crdt_check(bytes(delta), kind, stamp.time + 1) == 0);
}

/* All deltas and whole states that three replicas have who sometimes hear of each other. */
static void fill_pool(fc_crdt_kind kind, uint64_t seed)
{
    fc_grow replicas[3];
    for (int i = 0; i < 3; i++)
        fc_grow_init(&replicas[i], ROOM);
    for (pool_len = 0; pool_len < POOL; pool_len++)
        fc_grow_init(&pool[pool_len], ROOM);
    for (uint32_t n = 1; n + 1 < POOL; n += 2) { /* the first stays empty */
        uint64_t chance = fc_hash_next(&seed), who = chance % 3;
        chance >>= 8;
        change(kind, bytes(&replicas[who]), (fc_stamp){n * 2, who + 1}, chance >> 8, &pool[n]);
        take(&replicas[who], bytes(&pool[n]));
        if (chance % 2)
            take(&replicas[who], bytes(&pool[(chance >> 2) % n]));
        fc_grow_add(&pool[n + 1], replicas[who].p, replicas[who].len);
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

static void laws(fc_crdt_kind kind)
{
    fill_pool(kind, kind);
    fc_grow ab, ba, ab_c, bc, a_bc;
    fc_grow *const all[] = {&ab, &ba, &ab_c, &bc, &a_bc};
    for (size_t i = 0; i < FC_ARRAY_LEN(all); i++)
        fc_grow_init(all[i], ROOM);
    unsigned long wrong = 0;
    for (uint32_t i = 0; i < POOL; i++) {
        fc_slice a = bytes(&pool[i]);
        merge(a, a, &ab);
        CHECK(same(bytes(&ab), a));
        for (uint32_t j = 0; j < POOL; j++) {
            fc_slice b = bytes(&pool[j]);
            merge(a, b, &ab);
            merge(b, a, &ba);
            wrong += !same(bytes(&ab), bytes(&ba));
            wrong += ab.len && fc_crdt_check(bytes(&ab), kind, 1000) != 0;
            for (uint32_t k = 0; k < POOL; k += 1 + (i + j) % 4) {
                fc_slice c = bytes(&pool[k]);
                merge(bytes(&ab), c, &ab_c);
                merge(b, c, &bc);
                merge(a, bytes(&bc), &a_bc);
                wrong += !same(bytes(&ab_c), bytes(&a_bc));
            }
        }
    }
    CHECK(wrong == 0);
    for (size_t i = 0; i < FC_ARRAY_LEN(all); i++)
        fc_grow_reset(all[i], 0);
    for (uint32_t i = 0; i < POOL; i++)
        fc_grow_reset(&pool[i], 0);
}

/* --- what users see ----------------------------------------------------------------------------------------------- */

typedef struct pair {
    fc_grow a, b, delta;
} pair;

static pair begin(void)
{
    pair p;
    fc_grow_init(&p.a, ROOM);
    fc_grow_init(&p.b, ROOM);
    fc_grow_init(&p.delta, ROOM);
    return p;
}

static void exchange(pair *p)
{
    take(&p->a, bytes(&p->b));
    take(&p->b, bytes(&p->a));
    CHECK(same(bytes(&p->a), bytes(&p->b)));
}

static void end(pair *p)
{
    fc_grow_reset(&p->a, 0);
    fc_grow_reset(&p->b, 0);
    fc_grow_reset(&p->delta, 0);
}

/* What `call` says is new goes into `mine`. */
#define CHANGE(p, mine, call)             \
    do {                                  \
        (p).delta.len = 0;                \
        CHECK((call) == 0);               \
        take(&(mine), bytes(&(p).delta)); \
    } while (0)

static void later_write_stays(void)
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
    CHECK(!fc_crdt_forgettable(bytes(&p.a), 500 * FC_HLC_MS - 1) && fc_crdt_forgettable(bytes(&p.a), 500 * FC_HLC_MS));
    CHANGE(p, p.a, fc_crdt_delete(bytes(&p.a), FC_CRDT_REGISTER, (fc_stamp){7, 1}, &p.delta));
    exchange(&p);
    CHECK(!fc_crdt_exists(bytes(&p.b), 1));
    CHECK(!fc_crdt_forgettable(bytes(&p.b), 6) && fc_crdt_forgettable(bytes(&p.b), 7));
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

static void concurrent_writes_are_siblings(void)
{
    pair p = begin();
    const fc_slice nothing = {0};
    CHANGE(p, p.a, fc_siblings_write(bytes(&p.a), nothing, (fc_stamp){5, 1}, TEXT("x"), 3, &p.delta));
    CHANGE(p, p.b, fc_siblings_write(bytes(&p.b), nothing, (fc_stamp){6, 2}, TEXT("y"), 3, &p.delta));
    fc_slice part = fc_siblings_seen(bytes(&p.a));
    char seen_x[100];
    memcpy(seen_x, part.p, part.n);
    fc_slice seen = {seen_x, part.n};
    exchange(&p);
    count_members(&p.a, "x y ");
    /* Who has seen x alone replaces x alone, wherever he writes. */
    CHANGE(p, p.b, fc_siblings_write(bytes(&p.b), seen, (fc_stamp){7, 2}, TEXT("z"), 3, &p.delta));
    count_members(&p.b, "y z ");
    /* A second writer who has seen the same is concurrent to the first, at the same replica too. */
    CHANGE(p, p.b, fc_siblings_write(bytes(&p.b), seen, (fc_stamp){8, 2}, TEXT("w"), 3, &p.delta));
    count_members(&p.b, "w y z ");
    p.delta.len = 0;
    CHECK(fc_siblings_write(bytes(&p.b), nothing, (fc_stamp){9, 2}, TEXT("v"), 3, &p.delta) == FC_CRDT_EFULL);
    CHECK(p.delta.len == 0);
    CHANGE(p, p.b, fc_siblings_write(bytes(&p.b), nothing, (fc_stamp){9, 2}, TEXT("w"), 3, &p.delta));
    exchange(&p);
    CHANGE(p, p.a, fc_siblings_delete(bytes(&p.a), seen, (fc_stamp){10, 1}, &p.delta));
    count_members(&p.a, "w y z ");
    seen = fc_siblings_seen(bytes(&p.a));
    CHANGE(p, p.a, fc_siblings_write(bytes(&p.a), seen, (fc_stamp){11, 1}, TEXT("one"), 3, &p.delta));
    exchange(&p);
    count_members(&p.b, "one ");
    CHECK(fc_siblings_latest(fc_siblings_seen(bytes(&p.b))) == 11);
    p.delta.len = 0;
    seen = fc_siblings_seen(bytes(&p.b));
    CHECK(fc_siblings_delete(bytes(&p.b), seen, (fc_stamp){11, 2}, &p.delta) == FC_CRDT_EFUTURE);
    CHECK(fc_siblings_delete(bytes(&p.b), TEXT("\x01\x02"), (fc_stamp){12, 2}, &p.delta) == FC_CRDT_EFORMAT);
    CHECK(fc_siblings_delete(bytes(&p.b), TEXT("\0more"), (fc_stamp){12, 2}, &p.delta) == FC_CRDT_EFORMAT);
    CHECK(p.delta.len == 0);
    end(&p);
}

static void additions_win(void)
{
    pair p = begin();
    const fc_slice members[] = {TEXT("c"), TEXT("a"), TEXT("c"), TEXT("b")};
    CHANGE(p, p.a, fc_set_add(bytes(&p.a), (fc_stamp){5, 1}, members, 4, &p.delta));
    exchange(&p);
    CHANGE(p, p.a, fc_set_remove(bytes(&p.a), (fc_stamp){10, 1}, members, 2, &p.delta)); /* c and a */
    CHANGE(p, p.b, fc_set_add(bytes(&p.b), (fc_stamp){11, 2}, members, 1, &p.delta));    /* c */
    count_members(&p.a, "b ");
    exchange(&p);
    count_members(&p.a, "b c ");
    /* A delta is as small as its change. */
    static char text[1000][4];
    static fc_slice many[1000];
    for (int i = 0; i < 1000; i++)
        many[i] = (fc_slice){text[i], (size_t)snprintf(text[i], 4, "%03d", i)};
    CHANGE(p, p.a, fc_set_add(bytes(&p.a), (fc_stamp){20, 1}, many, 1000, &p.delta));
    CHANGE(p, p.a, fc_set_remove(bytes(&p.a), (fc_stamp){2000, 1}, many, 1, &p.delta));
    CHECK(p.delta.len < 30 && p.a.len > 5000);
    CHANGE(p, p.a, fc_crdt_delete(bytes(&p.a), FC_CRDT_SET, (fc_stamp){2001, 1}, &p.delta));
    exchange(&p);
    CHECK(!fc_crdt_exists(bytes(&p.b), 1) && fc_crdt_forgettable(bytes(&p.b), 2001));
    end(&p);
}

static void every_increment_counts(void)
{
    pair p = begin();
    CHANGE(p, p.a, fc_counter_add(bytes(&p.a), (fc_stamp){5, 1}, 10, &p.delta));
    exchange(&p);
    CHANGE(p, p.a, fc_counter_add(bytes(&p.a), (fc_stamp){6, 1}, 5, &p.delta));
    CHANGE(p, p.b, fc_counter_add(bytes(&p.b), (fc_stamp){7, 2}, -3, &p.delta));
    CHANGE(p, p.b, fc_crdt_delete(bytes(&p.b), FC_CRDT_COUNTER, (fc_stamp){8, 2}, &p.delta));
    CHECK(!fc_crdt_exists(bytes(&p.b), 1) && fc_counter_read(bytes(&p.b)) == 0);
    exchange(&p); /* the deletion had seen 10 and -3 */
    CHECK(fc_counter_read(bytes(&p.a)) == 5);
    p.delta.len = 0;
    CHECK(fc_counter_add(bytes(&p.a), (fc_stamp){9, 1}, INT64_MAX, &p.delta) == FC_CRDT_ERANGE && p.delta.len == 0);
    CHANGE(p, p.a, fc_counter_add(bytes(&p.a), (fc_stamp){9, 1}, INT64_MAX - 15, &p.delta));
    CHANGE(p, p.b, fc_counter_add(bytes(&p.b), (fc_stamp){9, 2}, INT64_MAX - 15, &p.delta));
    exchange(&p);
    CHECK(fc_counter_read(bytes(&p.a)) == INT64_MAX);
    end(&p);
}

/* A replica that has forgotten a deletion does not take the value back, and who still has the value loses it. */
static void horizon_speaks_for_the_forgotten(fc_crdt_kind kind)
{
    pair p = begin();
    change(kind, (fc_slice){0}, (fc_stamp){5, 1}, 3 + 12, &p.a);
    CHECK(fc_crdt_exists(bytes(&p.a), 1));
    for (int turn = 0; turn < 2; turn++) {
        fc_crdt_side has = {bytes(&p.a), 0}, forgot = {{0}, 100};
        p.delta.len = 0;
        CHECK(fc_crdt_merge(turn ? has : forgot, turn ? forgot : has, &p.delta) == 0);
        CHECK(fc_crdt_forgettable(bytes(&p.delta), 100));
        forgot.horizon = 4;
        p.delta.len = 0;
        CHECK(fc_crdt_merge(turn ? has : forgot, turn ? forgot : has, &p.delta) == 0);
        CHECK(same(bytes(&p.delta), bytes(&p.a)));
    }
    end(&p);
}

/* It has forgotten two increments and their deletion, when old messages bring the first and its deletion back, then the
 * second: that is no newer than the horizon either. */
static void horizon_speaks_for_what_is_newer(void)
{
    pair p = begin();
    fc_grow second;
    fc_grow_init(&second, ROOM);
    CHANGE(p, p.a, fc_counter_add(bytes(&p.a), (fc_stamp){5, 1}, 10, &p.delta));
    CHECK(fc_counter_add(bytes(&p.a), (fc_stamp){6, 1}, 10, &second) == 0);
    CHANGE(p, p.a, fc_crdt_delete(bytes(&p.a), FC_CRDT_COUNTER, (fc_stamp){7, 2}, &p.delta));
    CHANGE(p, p.a, fc_counter_add(bytes(&p.a), (fc_stamp){200, 2}, 1, &p.delta));
    for (int turn = 0; turn < 2; turn++) {
        fc_crdt_side mine = {bytes(&p.a), 100}, old = {bytes(&second), 0};
        p.delta.len = 0;
        CHECK(fc_crdt_merge(turn ? mine : old, turn ? old : mine, &p.delta) == 0);
        CHECK(fc_counter_read(bytes(&p.delta)) == 1);
    }
    fc_grow_reset(&second, 0);
    end(&p);
}

static void refuses(void)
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

static void clocks(void)
{
    fc_hlc a = {.ahead_ms = 10}, b = {.ahead_ms = 10};
    uint64_t first = fc_hlc_take(&a, 1000, 3), second = fc_hlc_take(&a, 990, 1);
    CHECK(first == 1000 * FC_HLC_MS && second == first + 3);
    CHECK(fc_hlc_observe(&b, 989, second) == FC_HLC_EFUTURE && b.last == 0);
    CHECK(fc_hlc_observe(&b, 990, second) == 0 && fc_hlc_take(&b, 990, 1) == second + 1);
    CHECK(fc_hlc_take(&b, 2000, 1) == 2000 * FC_HLC_MS);
}

int main(void)
{
    for (fc_crdt_kind kind = FC_CRDT_REGISTER; kind <= FC_CRDT_COUNTER; kind++) {
        laws(kind);
        horizon_speaks_for_the_forgotten(kind);
    }
    horizon_speaks_for_what_is_newer();
    later_write_stays();
    concurrent_writes_are_siblings();
    additions_win();
    every_increment_counts();
    refuses();
    clocks();
    return check_done("crdt");
}

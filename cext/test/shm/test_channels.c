/* Channels between processes: offsets, epochs, versions, history; a ring that comes round under its readers; publishers
 * that die at any instruction. */
#include <poll.h>
#include <sys/socket.h>

#include "cache_test.h"
#include "fc/base/clock.h"
#include "fc/proto/websocket.h"
#include "fc/shm/channels.h"
#include "shm/channels/internal.h"
#include "test/support/single_step.h"

#define NOW 1000u
#define HISTORY 3u

static const fc_channels_options narrow = {.ring = 65536, .channels = 64};
static const fc_cache_options shelf = {
    .capacity = 64 * 256, .item_max = 4000, .shards = 1, .block = 256, .tag_slots = 8, .key = {3, 4}};

typedef struct world {
    fc_channels c;
    fc_cache history;
    uint64_t size;
} world;

static void open_over(world *w, const fc_channels_options *o)
{
    w->size = fc_channels_size(o);
    void *base = mmap(NULL, w->size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    w->history = open_new(&shelf);
    CHECK(base != MAP_FAILED && fc_channels_open(&w->c, base, w->size, o, &w->history) == 0);
}

static void close_world(world *w)
{
    fc_channels_leave(&w->c);
    munmap(w->c.head, w->size);
    close_all(&w->history);
}

static fc_publication text(fc_slice payload, uint32_t history)
{
    return (fc_publication){
        .before = payload, .byte0 = FC_WS_FIN | FC_WS_TEXT, .history = history, .history_ms = 1000000};
}

static fc_channels_position say(fc_channels *c, fc_slice name, fc_slice payload, uint32_t history)
{
    fc_channels_position where = {0};
    fc_publication p = text(payload, history);
    CHECK(fc_channels_publish(c, name, &p, NOW, &where) == 1);
    return where;
}

static bool has_entry(const fc_channels *c, fc_slice name, uint32_t epoch, uint64_t offset, fc_slice expected)
{
    fc_grow out;
    fc_grow_init(&out, SIZE_MAX);
    bool is_there = fc_channels_entry(c, name, epoch, offset, NOW, &out);
    CHECK(!is_there || (out.len == expected.n && memcmp(out.p, expected.p, out.len) == 0));
    fc_grow_reset(&out, 0);
    return is_there;
}

/* The next record that is one, or NULL at the end. */
static const fc_channels_record *next_record(const fc_channels *c, uint64_t *at)
{
    while (*at < fc_channels_written(c)) {
        const fc_channels_record *r = fc_channels_at(c, *at);
        *at += r->size;
        if (r->slot != FC_CHANNELS_PADDING)
            return r;
    }
    return NULL;
}

static void test_history(void)
{
    world w;
    open_over(&w, &narrow);
    fc_channels_position where;
    CHECK(fc_channels_look(&w.c, S("news"), NOW, &where) == 0 && where.epoch == 0 && where.offset == 0);
    CHECK(say(&w.c, S("silent"), S("nobody"), 0).epoch == 0); /* neither history nor subscribers: nothing is kept */
    static const fc_slice said[] = {S("one"), S("two"), S("three"), S("four"), S("five")};
    for (uint32_t i = 0; i < 5; i++) {
        where = say(&w.c, S("news"), said[i], HISTORY);
        CHECK(where.offset == i + 1 && where.epoch != 0);
    }
    uint32_t epoch = where.epoch;
    for (uint32_t i = 0; i < 5; i++)
        CHECK(has_entry(&w.c, S("news"), epoch, i + 1, said[i]) == (i >= 5 - HISTORY));
    CHECK(!has_entry(&w.c, S("news"), epoch, 6, S("")) && !has_entry(&w.c, S("other"), epoch, 5, S("")));
    CHECK(fc_channels_forget(&w.c, S("news"), NOW) == 0);
    CHECK(fc_channels_look(&w.c, S("news"), NOW, &where) == 0 && where.offset == 0 && where.epoch != epoch);
    CHECK(!has_entry(&w.c, S("news"), where.epoch, 5, S("")));
    CHECK(say(&w.c, S("news"), S("anew"), HISTORY).offset == 1);

    fc_publication p = text(S("{\"data\":7,\"offset\":"), HISTORY); /* with the offset in the middle */
    p.after = S("}}");
    p.entry_tail = 1;
    CHECK(fc_channels_publish(&w.c, S("news"), &p, NOW, &where) == 1);
    CHECK(has_entry(&w.c, S("news"), where.epoch, 2, S("{\"data\":7,\"offset\":2}")));
    CHECK(!has_entry(&w.c, S("news"), where.epoch + 1, 2, S("")));
    close_world(&w);
}

static void test_versions(void)
{
    world w;
    open_over(&w, &narrow);
    fc_channels_position where;
    fc_publication p = text(S("x"), HISTORY);
    static const struct {
        uint64_t version;
        uint32_t epoch;
        int sent;
    } steps[] = {{5, 0, 1}, {5, 0, 0}, {4, 0, 0}, {6, 0, 1}, {2, 1, 1}, {2, 1, 0}, {0, 0, 1}, {3, 1, 1}, {3, 1, 0}};
    uint64_t sent = 0;
    for (size_t i = 0; i < sizeof steps / sizeof *steps; i++) {
        p.version = steps[i].version;
        p.version_epoch = steps[i].epoch;
        CHECK(fc_channels_publish(&w.c, S("state"), &p, NOW, &where) == steps[i].sent);
        sent += (uint64_t)steps[i].sent;
        CHECK(where.offset == sent);
    }
    close_world(&w);
}

/* Who counts elsewhere says offset and epoch; subscribers see his numbers. */
static void test_foreign_offsets(void)
{
    world w;
    open_over(&w, &narrow);
    fc_channels_position where;
    CHECK(fc_channels_join(&w.c) == 0 && fc_channels_enter(&w.c, S("far"), NOW, &where) == 0);
    uint64_t at = where.ring;
    fc_publication p = text(S("x"), HISTORY);
    p.offset = 70;
    p.epoch = 9;
    CHECK(fc_channels_publish(&w.c, S("far"), &p, NOW, &where) == 1 && where.offset == 70 && where.epoch == 9);
    const fc_channels_record *r = next_record(&w.c, &at);
    CHECK(r && r->offset == 70 && r->epoch == 9 && !has_entry(&w.c, S("far"), 9, 70, S("x")));
    close_world(&w);
}

/* Everything that is published arrives whole and in order, however it lies in the ring. */
/* Somebody else who counts says where a channel stands: readers see it in the ring, in its order. */
static void test_moves(void)
{
    world w;
    open_over(&w, &narrow);
    fc_channels_position where;
    CHECK(fc_channels_move(&w.c, S("news"), 57, 9, NOW) == 0); /* before anybody subscribes */
    CHECK(fc_channels_written(&w.c) == 0);
    CHECK(fc_channels_join(&w.c) == 0 && fc_channels_enter(&w.c, S("news"), NOW, &where) == 0);
    CHECK(where.offset == 57 && where.epoch == 9);
    CHECK(fc_channels_move(&w.c, S("news"), 57, 9, NOW) == 0 && fc_channels_written(&w.c) == 0); /* it is there */
    CHECK(fc_channels_move(&w.c, S("news"), 60, 9, NOW) == 0 && fc_channels_move(&w.c, S("news"), 0, 10, NOW) == 0);
    uint64_t at = 0;
    const fc_channels_record *r = next_record(&w.c, &at);
    CHECK(r && r->frame == 0 && r->slot == where.slot && r->offset == 60 && r->epoch == 9);
    r = next_record(&w.c, &at);
    CHECK(r && r->frame == 0 && r->offset == 0 && r->epoch == 10 && !next_record(&w.c, &at));
    CHECK(fc_channels_look(&w.c, S("news"), NOW, &where) == 0 && where.offset == 0 && where.epoch == 10);
    close_world(&w);
}

static void test_wrap_around(void)
{
    world w;
    open_over(&w, &narrow);
    fc_channels_position where;
    uint64_t frame_max = fc_channels_frame_max(&w.c), seed = 1, first = 0;
    char *payload = malloc(frame_max);
    CHECK(fc_channels_join(&w.c) == 0 && fc_channels_enter(&w.c, S("all"), NOW, &where) == 0);
    uint64_t at = where.ring;
    for (uint32_t i = 0; i < 20000; i++) {
        uint32_t n = 8 + (uint32_t)(fc_hash_next(&seed) % (i % 16 ? 300 : frame_max - 16));
        make_value(payload, 1, i, n);
        where = say(&w.c, S("all"), (fc_slice){payload, n}, 0);
        const fc_channels_record *r = next_record(&w.c, &at);
        size_t head = fc_ws_head_size(n, false);
        CHECK(r && r->frame == head + n && at == where.ring && memcmp((char *)(r + 1) + head, payload, n) == 0);
        first = first ? first : at;
    }
    CHECK(fc_channels_kept(&w.c) > first && fc_channels_kept(&w.c) + narrow.ring >= fc_channels_written(&w.c));
    fc_publication p = text((fc_slice){payload, frame_max - 4}, 0);
    CHECK(fc_channels_publish(&w.c, S("all"), &p, NOW, &where) == 1);
    p.before.n++;
    CHECK(fc_channels_publish(&w.c, S("all"), &p, NOW, &where) == FC_CHANNELS_EBIG);
    free(payload);
    close_world(&w);
}

static int enter_number(fc_channels *c, uint32_t i, fc_channels_position *where)
{
    char name[16];
    return fc_channels_enter(c, (fc_slice){name, (size_t)snprintf(name, sizeof name, "n%u", i)}, NOW + i, where);
}

/* The documented capacity, three quarters of the slots, must not depend on the table's random hash key. */
static void test_capacity_with_many_hash_keys(void)
{
    static const fc_channels_options wide = {.ring = 65536, .channels = 4096};
    for (int key = 0; key < 100; key++) {
        world w;
        fc_channels_position where;
        open_over(&w, &wide);
        memset(&w.c.head->key, key, sizeof w.c.head->key);
        CHECK(fc_channels_join(&w.c) == 0);
        uint32_t count = 0;
        while (enter_number(&w.c, count, &where) == 0)
            count++;
        CHECK(count > wide.channels / 4 * 3);
        for (uint32_t i = 0; i < count;
             i++) /* The table is full, so this succeeds only if the lookup finds the channel. */
            CHECK(enter_number(&w.c, i, &where) == 0);
        close_world(&w);
    }
}

/* Subscriptions to new channels do not evict history, whether they are released or held until the table is full. */
static void test_subscriptions_keep_history(void)
{
    static const fc_channels_options wide = {.ring = 65536, .channels = 1024};
    world w;
    open_over(&w, &wide);
    fc_channels_position kept = say(&w.c, S("real"), S("x"), HISTORY), where;
    CHECK(fc_channels_join(&w.c) == 0);
    for (uint32_t i = 0; i < 20 * wide.channels; i++) {
        CHECK(enter_number(&w.c, i, &where) == 0);
        fc_channels_exit(&w.c, where.slot);
    }
    for (uint32_t i = 0; i < 2 * wide.channels; i++)
        enter_number(&w.c, i, &where);
    CHECK(fc_channels_look(&w.c, S("real"), NOW, &where) == 0 && where.epoch == kept.epoch && where.offset == 1);
    close_world(&w);
}

/* A table that is full of history still accepts subscribers and publications. */
static void test_history_does_not_block_new_channels(void)
{
    static const fc_channels_options wide = {.ring = 65536, .channels = 1024};
    world w;
    open_over(&w, &wide);
    memset(&w.c.head->key, 0, sizeof w.c.head->key); /* A fixed key makes the test repeatable. */
    fc_channels_position where;
    for (uint32_t i = 0; i < 4 * wide.channels; i++)
        say(&w.c, (fc_slice){(const char *)&i, sizeof i}, S("x"), HISTORY);
    CHECK(fc_channels_join(&w.c) == 0);
    for (uint32_t i = 0; i < wide.channels / 2; i++)
        CHECK(enter_number(&w.c, i, &where) == 0);
    close_world(&w);
}

/* Three quarters of the slots find room; those with subscribers stay; what only dead processes held is free. */
static void test_full_table(void)
{
    static const fc_channels_options wide = {.ring = 65536, .channels = 4096};
    world w;
    open_over(&w, &wide);
    memset(&w.c.head->key, 0, sizeof w.c.head->key); /* A fixed key makes the test repeatable. */
    fc_channels_position where, first;
    CHECK(fc_channels_join(&w.c) == 0);
    uint32_t i = 0;
    int rc = 0;
    CHECK(enter_number(&w.c, 0, &first) == 0);
    while ((rc = enter_number(&w.c, ++i, &where)) == 0)
        ;
    CHECK(rc == FC_CHANNELS_EFULL && i > wide.channels / 4 * 3);
    CHECK(enter_number(&w.c, 0, &where) == 0 && where.epoch == first.epoch && where.slot == first.slot);
    fc_channels_leave(&w.c);

    pid_t child = fork(); /* its subscribers die with it */
    if (child == 0) {
        fc_channels_join(&w.c);
        for (uint32_t j = 0; enter_number(&w.c, j, &where) == 0; j++)
            ;
        kill(getpid(), SIGKILL);
    }
    fc_channels other = w.c;
    CHECK(fc_channels_join(&other) == 0);
    waitpid(child, NULL, 0);
    CHECK(enter_number(&other, i, &where) == 0 && fc_channels_readers(&other) == 1);
    fc_channels_leave(&other);
    close_world(&w);
}

static bool is_readable(const fc_channels *c)
{
    struct pollfd p = {.fd = c->fd, .events = POLLIN};
    char scrap[2];
    return poll(&p, 1, 0) == 1 && recv(c->fd, scrap, sizeof scrap, MSG_DONTWAIT) == 1;
}

/* A reader is woken once until it has looked, and again only by who is in a greater hurry. */
static void test_waking(void)
{
    world w;
    open_over(&w, &narrow);
    fc_channels reader = w.c, idle = w.c;
    fc_channels_position where;
    CHECK(fc_channels_join(&reader) == 0 && fc_channels_join(&idle) == 0 && reader.reader != idle.reader);
    CHECK(fc_channels_readers(&w.c) == 2);
    CHECK(fc_channels_enter(&reader, S("a"), NOW, &where) == 0);
    static const struct {
        uint32_t delay_ms;
        bool wakes;
    } steps[] = {{50, true}, {50, false}, {90, false}, {20, true}, {0, true}, {0, false}, {20, false}};
    for (int round = 0; round < 2; round++) {
        for (size_t i = 0; i < sizeof steps / sizeof *steps; i++) {
            fc_publication p = text(S("x"), 0);
            p.delay_ms = steps[i].delay_ms;
            CHECK(fc_channels_publish(&w.c, S("a"), &p, NOW, &where) == 1);
            CHECK(is_readable(&reader) == steps[i].wakes && !is_readable(&idle));
            CHECK(!steps[i].wakes || fc_channels_patience(&reader) == steps[i].delay_ms);
        }
        fc_channels_awake(&reader);
    }
    fc_channels_exit(&reader, where.slot);
    uint64_t written = fc_channels_written(&w.c);
    say(&w.c, S("a"), S("to nobody"), 0);
    CHECK(!is_readable(&reader) && fc_channels_written(&w.c) == written);

    pid_t child = fork(); /* what a child does with its copy is nothing to us */
    if (child == 0) {
        fc_channels_leave(&reader);
        _exit(0);
    }
    waitpid(child, NULL, 0);
    CHECK(fc_channels_readers(&w.c) == 2 && fc_channels_enter(&reader, S("a"), NOW, &where) == 0);
    say(&w.c, S("a"), S("x"), 0);
    CHECK(is_readable(&reader));
    fc_channels_leave(&reader);
    fc_channels_leave(&idle);
    CHECK(fc_channels_readers(&w.c) == 0);
    close_world(&w);
}

/* A reader that was woken looks while the next message comes, at whatever moment: he sees it, or is woken again. Nobody
 * says more until both are heard. */
static void test_no_wake_is_lost(void)
{
    world w;
    open_over(&w, &narrow);
    fc_channels reader = w.c;
    fc_channels_position where;
    CHECK(fc_channels_join(&reader) == 0 && fc_channels_enter(&reader, S("a"), NOW, &where) == 0);
    uint64_t *seen = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    pid_t child = fork();
    if (child == 0)
        for (uint64_t seed = 1;;) {
            while (__atomic_load_n(seen, __ATOMIC_ACQUIRE) != fc_channels_written(&w.c))
                ;
            fc_publication p = text(S("x"), 0);
            fc_channels_publish(&w.c, S("a"), &p, NOW, &where);
            for (uint64_t pause = fc_hash_next(&seed) % 65536; pause; pause--)
                __atomic_signal_fence(__ATOMIC_SEQ_CST);
            fc_channels_publish(&w.c, S("a"), &p, NOW, &where);
        }
    const char *soak = getenv("FASTCORE_SOAK_SECONDS");
    uint64_t until = fc_monotonic_ns() + (uint64_t)((soak ? atof(soak) : 0.3) * 1e9), sleeps = 0;
    char scrap[2];
    bool is_woken = true;
    for (; is_woken && (fc_monotonic_ns() < until || sleeps <= 100); sleeps++) {
        struct pollfd p = {.fd = reader.fd, .events = POLLIN};
        fc_channels_awake(&reader);
        __atomic_store_n(seen, fc_channels_written(&reader), __ATOMIC_RELEASE);
        is_woken = poll(&p, 1, 5000) == 1 && recv(reader.fd, scrap, sizeof scrap, MSG_DONTWAIT) == 1;
    }
    CHECK(is_woken);
    step_kill(child);
    munmap(seen, 4096);
    fc_channels_leave(&reader);
    close_world(&w);
}

/* --- death at any instruction ------------------------------------------------------------------------------------- */

/* A world in which "news" has a subscriber and "files" has none, both with history and version 5. */
static void fill(world *w)
{
    fc_channels_position where;
    CHECK(fc_channels_join(&w->c) == 0 && fc_channels_enter(&w->c, S("news"), NOW, &where) == 0);
    fc_publication p = text(S("before"), HISTORY);
    for (p.version = 1; p.version <= 5; p.version++) {
        CHECK(fc_channels_publish(&w->c, S("news"), &p, NOW, &where) == 1);
        CHECK(fc_channels_publish(&w->c, S("files"), &p, NOW, &where) == 1);
    }
}

static const char *stepped; /* the channel that the child is busy with */

static void act_publish(void *arg)
{
    fc_channels_position where;
    fc_publication p = text(S("victim"), HISTORY);
    p.version = 6;
    fc_channels_publish(arg, (fc_slice){stepped, strlen(stepped)}, &p, NOW, &where);
}

static void act_forget(void *arg) { fc_channels_forget(arg, (fc_slice){stepped, strlen(stepped)}, NOW); }

static void act_enter(void *arg)
{
    fc_channels_position where;
    fc_channels_enter(arg, S("new"), NOW, &where);
}

/* Somebody else, who counts, says that the channel has got to 70. */
static void act_move(void *arg) { fc_channels_move(arg, (fc_slice){stepped, strlen(stepped)}, 70, 9, NOW); }

/* Where an epoch begins that is not the first one. */
static uint64_t beginning(uint32_t epoch) { return epoch == 9 ? 70 : 0; }

/* Offsets of "news" are in the ring once each, from 1 on, and again from the beginning of a new epoch. */
static void check_ring(const fc_channels *c, uint32_t slot, uint32_t epoch, uint64_t top)
{
    uint64_t at = 0, last = 0;
    uint32_t before = 0;
    for (const fc_channels_record *r; (r = next_record(c, &at));) {
        if (r->slot != slot)
            continue;
        CHECK(r->offset == (r->epoch == before ? last + 1 : beginning(r->epoch) + (r->frame > 0)));
        last = r->offset;
        before = r->epoch;
    }
    CHECK(before == epoch ? last == top : top == beginning(epoch));
}

/* Whoever comes next finds the publication whole or not at all. */
static void check_survivor(fc_channels *c, uint32_t epoch)
{
    fc_slice name = {stepped, strlen(stepped)};
    fc_channels_position where, after;
    CHECK(fc_channels_look(c, name, NOW, &where) == 0 && where.epoch != 0);
    bool is_new = where.epoch != epoch, is_published = where.offset == 6;
    CHECK(where.offset == (is_new ? beginning(where.epoch) : is_published ? 6 : 5));
    if (!is_new)
        CHECK(has_entry(c, name, epoch, where.offset, is_published ? S("victim") : S("before")));
    fc_publication p = text(S("after"), HISTORY);
    p.version = 6;
    CHECK(fc_channels_publish(c, name, &p, NOW, &after) == !is_published);
    CHECK(after.offset == (is_new ? where.offset + 1 : 6) && after.epoch == where.epoch);
    CHECK(has_entry(c, name, after.epoch, after.offset, is_published ? S("victim") : S("after")));
    if (strcmp(stepped, "news") == 0)
        check_ring(c, after.slot, after.epoch, after.offset);
    CHECK(fc_channels_look(c, S("new"), NOW, &where) == 0);
    CHECK(fc_channels_enter(c, S("new"), NOW, &after) == 0 && after.epoch != 0 && after.offset == 0);
    CHECK(where.epoch == 0 || where.epoch == after.epoch);
}

/* Frees the lock as if its owner were dead and had been found so. */
static bool free_lock(void *base, pid_t owner)
{
    uint32_t *words = base;
    for (uint32_t i = 0; i < FC_CACHE_LINE / 4; i++)
        if (words[i] == (uint32_t)owner) {
            words[i] = 0;
            return true;
        }
    return false;
}

static void step_through(void (*act)(void *), const char *channel, const char *name)
{
    world w, copy;
    open_over(&w, &narrow);
    open_over(&copy, &narrow);
    fc_channels_position where;
    fill(&w);
    stepped = channel;
    CHECK(fc_channels_look(&w.c, (fc_slice){channel, strlen(channel)}, NOW, &where) == 0);
    pid_t child = step_start(act, &w.c);
    if (child < 0) {
        puts("test_channels: tracing is forbidden here; single steps left out");
    } else {
        long steps = 0, held = 0;
        while (step_once(child)) {
            steps++;
            memcpy(copy.c.head, w.c.head, FC_CACHE_LINE);
            if (!free_lock(copy.c.head, child))
                continue; /* nothing is changed outside */
            held++;
            memcpy(copy.c.head, w.c.head, w.size);
            memcpy(copy.history.base, w.history.base, fc_cache_size(&shelf));
            free_lock(copy.c.head, child);
            fc_cache_release(&copy.history, (uint32_t)child);
            copy.c.reader = w.c.reader;
            check_survivor(&copy.c, where.epoch);
            copy.c.reader = -1;
        }
        CHECK(held > 50);
        printf("test_channels: %s: %ld steps, %ld with the lock\n", name, steps, held);
    }
    close_world(&copy);
    close_world(&w);
}

/* --- many processes, killed at random ----------------------------------------------------------------------------- */

enum { WORKERS = 3, CHANNELS = 5, PAYLOAD_MAX = 3000 };

static fc_slice name_of(uint32_t i, char room[8]) { return (fc_slice){room, (size_t)snprintf(room, 8, "c%u", i)}; }

/* Channel 0 has no history; the others have. */
static void publish_for_ever(fc_channels *c, uint64_t seed)
{
    char name[8], payload[PAYLOAD_MAX + 8];
    fc_channels_position where;
    for (uint32_t round = 0;; round++) {
        uint32_t i = (uint32_t)(fc_hash_next(&seed) % CHANNELS), n = 8 + (uint32_t)(fc_hash_next(&seed) % PAYLOAD_MAX);
        fc_publication p = text(make_value(payload, i, round, n), i ? HISTORY : 0);
        fc_channels_publish(c, name_of(i, name), &p, NOW, &where);
    }
}

typedef struct follower {
    uint64_t at, seen, overtaken;
    uint32_t slots[CHANNELS];
    uint64_t last[CHANNELS]; /* 0: whatever comes next */
} follower;

/* Follow the ring as a process of subscribers does, and copy before believing. */
static void follow(const fc_channels *c, follower *f, int records)
{
    char copy[PAYLOAD_MAX + 64];
    while (records-- > 0 && f->at < fc_channels_written(c)) {
        const fc_channels_record *shared = fc_channels_at(c, f->at);
        fc_channels_record r = *shared;
        bool is_whole = fc_channels_kept(c) <= f->at;
        if (is_whole && r.slot != FC_CHANNELS_PADDING) {
            CHECK(r.frame <= sizeof copy);
            memcpy(copy, shared + 1, r.frame <= sizeof copy ? r.frame : 0);
            is_whole = fc_channels_kept(c) <= f->at;
        }
        if (!is_whole) {
            f->overtaken++;
            f->at = fc_channels_written(c);
            memset(f->last, 0, sizeof f->last);
            continue;
        }
        f->at += r.size;
        for (uint32_t i = 0; i < CHANNELS; i++)
            if (r.slot == f->slots[i]) {
                size_t head = (copy[1] & 127) < 126 ? 2 : 4;
                CHECK(whole(copy + head, r.frame - (int64_t)head, i));
                CHECK(i == 0 ? r.offset == 0 : f->last[i] == 0 || r.offset == f->last[i] + 1);
                f->last[i] = r.offset;
                f->seen++;
            }
    }
}

static void test_killed_at_random(uint64_t ring)
{
    const fc_channels_options o = {.ring = ring, .channels = 64};
    const char *soak = getenv("FASTCORE_SOAK_SECONDS");
    uint64_t until = fc_monotonic_ns() + (uint64_t)((soak ? atof(soak) : 0.7) * 1e9), kills = 0, seed = 5;
    world w;
    open_over(&w, &o);
    fc_channels reader = w.c;
    follower f = {0};
    char name[8];
    CHECK(fc_channels_join(&reader) == 0);
    for (uint32_t i = 0; i < CHANNELS; i++) {
        fc_channels_position where;
        CHECK(fc_channels_enter(&reader, name_of(i, name), NOW, &where) == 0);
        f.slots[i] = where.slot;
    }
    pid_t workers[WORKERS] = {0};
    /* A busy machine needs longer to reach the minimum numbers that are checked below. */
    for (uint64_t k = 0; fc_monotonic_ns() < until + (kills > 10 && f.seen > 100 ? 0 : UINT64_C(60000000000)); k++) {
        pid_t *worker = &workers[k % WORKERS];
        if (*worker) {
            step_kill(*worker);
            kills++;
        }
        *worker = fork();
        if (*worker == 0)
            publish_for_ever(&w.c, k);
        for (uint64_t pause = fc_monotonic_ns() + 1000000; fc_monotonic_ns() < pause;)
            follow(&reader, &f, (int)(fc_hash_next(&seed) % 50));
    }
    for (int i = 0; i < WORKERS; i++)
        if (workers[i])
            step_kill(workers[i]);
    follow(&reader, &f, INT32_MAX);
    for (uint32_t i = 1; i < CHANNELS; i++) {
        fc_channels_position where;
        fc_slice channel = name_of(i, name);
        CHECK(fc_channels_look(&w.c, channel, NOW, &where) == 0);
        CHECK(f.last[i] == 0 || where.offset == f.last[i]);
        fc_grow out;
        fc_grow_init(&out, SIZE_MAX);
        for (uint64_t at = where.offset > HISTORY ? where.offset - HISTORY + 1 : 1; at <= where.offset; at++) {
            out.len = 0;
            if (fc_channels_entry(&w.c, channel, where.epoch, at, NOW, &out)) /* the cache is small */
                CHECK(whole(out.p, (int64_t)out.len, i));
        }
        fc_grow_reset(&out, 0);
    }
    CHECK(kills > 10 && f.seen > 100);
    printf("test_channels: ring of %lu KB: %lu kills, %lu records, overtaken %lu times\n", (unsigned long)(ring >> 10),
           (unsigned long)kills, (unsigned long)f.seen, (unsigned long)f.overtaken);
    fc_channels_leave(&reader);
    close_world(&w);
}

int main(void)
{
    test_history();
    test_versions();
    test_foreign_offsets();
    test_moves();
    test_wrap_around();
    test_capacity_with_many_hash_keys();
    test_full_table();
    test_subscriptions_keep_history();
    test_history_does_not_block_new_channels();
    test_waking();
    test_no_wake_is_lost();
    step_through(act_publish, "news", "publish to subscribers");
    step_through(act_publish, "files", "publish to the history alone");
    step_through(act_forget, "news", "forget");
    step_through(act_move, "news", "move");
    step_through(act_enter, "news", "enter a new channel");
    test_killed_at_random(64 << 10);
    test_killed_at_random(16 << 20);
    return check_done("test_channels");
}

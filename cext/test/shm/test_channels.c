/* Tests for shared-memory channels: history, versions, ring wraparound, notifications and publisher crashes. */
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

static const fc_channels_options small_table = {.ring = 65536, .channels = 64};
static const fc_cache_options history_options = {
    .capacity = 64 * 256, .item_max = 4000, .shards = 1, .block = 256, .tag_slots = 8, .key = {3, 4}};

typedef struct fixture {
    fc_channels c;
    fc_cache history;
    uint64_t size;
} fixture;

static void open_fixture(fixture *fx, const fc_channels_options *o)
{
    fx->size = fc_channels_size(o);
    void *base = mmap(NULL, fx->size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    fx->history = open_new(&history_options);
    CHECK(base != MAP_FAILED && fc_channels_open(&fx->c, base, fx->size, o, &fx->history) == 0);
}

static void close_fixture(fixture *fx)
{
    fc_channels_leave(&fx->c);
    munmap(fx->c.head, fx->size);
    close_cache(&fx->history);
}

static fc_publication text(fc_slice payload, uint32_t history)
{
    return (fc_publication){
        .before = payload, .byte0 = FC_WS_FIN | FC_WS_TEXT, .history = history, .history_ms = 1000000};
}

static fc_channels_position publish(fc_channels *c, fc_slice name, fc_slice payload, uint32_t history)
{
    fc_channels_position position = {0};
    fc_publication p = text(payload, history);
    CHECK(fc_channels_publish(c, name, &p, NOW, &position) == 1);
    return position;
}

static bool has_entry(const fc_channels *c, fc_slice name, uint32_t epoch, uint64_t offset, fc_slice expected)
{
    fc_grow out;
    fc_grow_init(&out, SIZE_MAX);
    bool found = fc_channels_entry(c, name, epoch, offset, NOW, &out);
    CHECK(!found || (out.len == expected.n && memcmp(out.p, expected.p, out.len) == 0));
    fc_grow_reset(&out, 0);
    return found;
}

/* Return the next record that is not padding, or NULL at the end. */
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

static void test_history_retains_latest_publications_until_they_are_removed(void)
{
    fixture fx;
    open_fixture(&fx, &small_table);
    fc_channels_position position;
    CHECK(fc_channels_lookup(&fx.c, S("news"), NOW, &position) == 0 && position.epoch == 0 && position.offset == 0);
    /* Without history or subscribers, no channel is created. */
    CHECK(publish(&fx.c, S("silent"), S("unread"), 0).epoch == 0);
    static const fc_slice payloads[] = {S("one"), S("two"), S("three"), S("four"), S("five")};
    for (uint32_t i = 0; i < 5; i++) {
        position = publish(&fx.c, S("news"), payloads[i], HISTORY);
        CHECK(position.offset == i + 1 && position.epoch != 0);
    }
    uint32_t epoch = position.epoch;
    for (uint32_t i = 0; i < 5; i++)
        CHECK(has_entry(&fx.c, S("news"), epoch, i + 1, payloads[i]) == (i >= 5 - HISTORY));
    CHECK(!has_entry(&fx.c, S("news"), epoch, 6, S("")) && !has_entry(&fx.c, S("other"), epoch, 5, S("")));
    CHECK(fc_channels_remove_history(&fx.c, S("news"), NOW) == 0);
    CHECK(fc_channels_lookup(&fx.c, S("news"), NOW, &position) == 0 && position.offset == 5 && position.epoch == epoch);
    for (uint32_t i = 0; i < 5; i++)
        CHECK(!has_entry(&fx.c, S("news"), epoch, i + 1, payloads[i]));
    CHECK(publish(&fx.c, S("news"), S("next"), HISTORY).offset == 6);

    fc_publication p = text(S("{\"data\":7,\"offset\":"), HISTORY); /* The offset is inserted into this payload. */
    p.after = S("}}");
    p.tail = 1;
    CHECK(fc_channels_publish(&fx.c, S("news"), &p, NOW, &position) == 1);
    CHECK(has_entry(&fx.c, S("news"), position.epoch, 7, S("{\"data\":7,\"offset\":7}")));
    CHECK(!has_entry(&fx.c, S("news"), position.epoch + 1, 7, S("")));
    close_fixture(&fx);
}

static void test_publication_is_dropped_unless_its_version_is_newer_than_the_last_one(void)
{
    fixture fx;
    open_fixture(&fx, &small_table);
    fc_channels_position position;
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
        CHECK(fc_channels_publish(&fx.c, S("state"), &p, NOW, &position) == steps[i].sent);
        sent += (uint64_t)steps[i].sent;
        CHECK(position.offset == sent);
    }
    close_fixture(&fx);
}

static void test_offset_and_epoch_supplied_by_the_publisher_reach_subscribers(void)
{
    fixture fx;
    open_fixture(&fx, &small_table);
    fc_channels_position position;
    CHECK(fc_channels_join(&fx.c) == 0 && fc_channels_subscribe(&fx.c, S("far"), NOW, &position) == 0);
    uint64_t at = position.ring;
    fc_publication p = text(S("x"), HISTORY);
    p.offset = 70;
    p.epoch = 9;
    CHECK(fc_channels_publish(&fx.c, S("far"), &p, NOW, &position) == 1 && position.offset == 70 &&
          position.epoch == 9);
    const fc_channels_record *r = next_record(&fx.c, &at);
    CHECK(r && r->offset == 70 && r->epoch == 9 && !has_entry(&fx.c, S("far"), 9, 70, S("x")));
    close_fixture(&fx);
}

static void test_changes_of_channel_offset_and_epoch_reach_readers_in_order(void)
{
    fixture fx;
    open_fixture(&fx, &small_table);
    fc_channels_position position;
    CHECK(fc_channels_set_position(&fx.c, S("news"), 57, 9, NOW) == 0); /* There are no subscribers yet. */
    CHECK(fc_channels_written(&fx.c) == 0);
    CHECK(fc_channels_join(&fx.c) == 0 && fc_channels_subscribe(&fx.c, S("news"), NOW, &position) == 0);
    CHECK(position.offset == 57 && position.epoch == 9);
    CHECK(fc_channels_set_position(&fx.c, S("news"), 57, 9, NOW) == 0 &&
          fc_channels_written(&fx.c) == 0); /* An unchanged position writes no record. */
    CHECK(fc_channels_set_position(&fx.c, S("news"), 60, 9, NOW) == 0 &&
          fc_channels_set_position(&fx.c, S("news"), 0, 10, NOW) == 0);
    uint64_t at = 0;
    const fc_channels_record *r = next_record(&fx.c, &at);
    CHECK(r && r->frame == 0 && r->slot == position.slot && r->offset == 60 && r->epoch == 9);
    r = next_record(&fx.c, &at);
    CHECK(r && r->frame == 0 && r->offset == 0 && r->epoch == 10 && !next_record(&fx.c, &at));
    CHECK(fc_channels_lookup(&fx.c, S("news"), NOW, &position) == 0 && position.offset == 0 && position.epoch == 10);
    close_fixture(&fx);
}

static void test_records_stay_intact_when_ring_wraps(void)
{
    fixture fx;
    open_fixture(&fx, &small_table);
    fc_channels_position position;
    uint64_t frame_max = fc_channels_frame_max(&fx.c), seed = check_seed(1), first = 0;
    char *payload = malloc(frame_max);
    CHECK(fc_channels_join(&fx.c) == 0 && fc_channels_subscribe(&fx.c, S("all"), NOW, &position) == 0);
    uint64_t at = position.ring;
    for (uint32_t i = 0; i < 20000; i++) {
        uint32_t n = 8 + (uint32_t)(fc_hash_next(&seed) % (i % 16 ? 300 : frame_max - 16));
        make_value(payload, 1, i, n);
        position = publish(&fx.c, S("all"), (fc_slice){payload, n}, 0);
        const fc_channels_record *r = next_record(&fx.c, &at);
        size_t head = fc_ws_head_size(n, false);
        CHECK(r && r->frame == head + n && at == position.ring && memcmp((char *)(r + 1) + head, payload, n) == 0);
        first = first ? first : at;
    }
    CHECK(fc_channels_oldest_valid(&fx.c) > first &&
          fc_channels_oldest_valid(&fx.c) + small_table.ring >= fc_channels_written(&fx.c));
    fc_publication p = text((fc_slice){payload, frame_max - 4}, 0);
    CHECK(fc_channels_publish(&fx.c, S("all"), &p, NOW, &position) == 1);
    p.before.n++;
    CHECK(fc_channels_publish(&fx.c, S("all"), &p, NOW, &position) == FC_CHANNELS_EBIG);
    free(payload);
    close_fixture(&fx);
}

static int subscribe_nth(fc_channels *c, uint32_t i, fc_channels_position *position)
{
    char name[16];
    return fc_channels_subscribe(c, (fc_slice){name, (size_t)snprintf(name, sizeof name, "n%u", i)}, NOW + i, position);
}

/* The documented capacity, three quarters of the slots, must not depend on the table's random hash key. */
static void test_channel_table_fills_to_three_quarters_with_any_hash_seed(void)
{
    static const fc_channels_options large_table = {.ring = 65536, .channels = 4096};
    for (int key = 0; key < 100; key++) {
        fixture fx;
        fc_channels_position position;
        open_fixture(&fx, &large_table);
        memset(&fx.c.head->key, key, sizeof fx.c.head->key);
        CHECK(fc_channels_join(&fx.c) == 0);
        uint32_t count = 0;
        while (subscribe_nth(&fx.c, count, &position) == 0)
            count++;
        CHECK(count > large_table.channels / 4 * 3);
        for (uint32_t i = 0; i < count;
             i++) /* The table is full, so this succeeds only if the lookup finds the channel. */
            CHECK(subscribe_nth(&fx.c, i, &position) == 0);
        close_fixture(&fx);
    }
}

/* Subscriptions to new channels do not evict history, whether they are released or held until the table is full. */
static void test_subscription_flood_does_not_evict_channel_history(void)
{
    static const fc_channels_options large_table = {.ring = 65536, .channels = 1024};
    fixture fx;
    open_fixture(&fx, &large_table);
    fc_channels_position kept = publish(&fx.c, S("real"), S("x"), HISTORY), position;
    CHECK(fc_channels_join(&fx.c) == 0);
    for (uint32_t i = 0; i < 20 * large_table.channels; i++) {
        CHECK(subscribe_nth(&fx.c, i, &position) == 0);
        fc_channels_unsubscribe(&fx.c, position.slot);
    }
    for (uint32_t i = 0; i < 2 * large_table.channels; i++)
        subscribe_nth(&fx.c, i, &position);
    CHECK(fc_channels_lookup(&fx.c, S("real"), NOW, &position) == 0 && position.epoch == kept.epoch &&
          position.offset == 1);
    close_fixture(&fx);
}

/* A table that is full of history still accepts subscribers and publications. */
static void test_channels_kept_only_for_history_do_not_block_new_channels(void)
{
    static const fc_channels_options large_table = {.ring = 65536, .channels = 1024};
    fixture fx;
    open_fixture(&fx, &large_table);
    memset(&fx.c.head->key, 0, sizeof fx.c.head->key); /* A fixed key makes the test repeatable. */
    fc_channels_position position;
    for (uint32_t i = 0; i < 4 * large_table.channels; i++)
        publish(&fx.c, (fc_slice){(const char *)&i, sizeof i}, S("x"), HISTORY);
    CHECK(fc_channels_join(&fx.c) == 0);
    for (uint32_t i = 0; i < large_table.channels / 2; i++)
        CHECK(subscribe_nth(&fx.c, i, &position) == 0);
    close_fixture(&fx);
}

static void test_full_channel_table_frees_only_channels_whose_subscriber_processes_died(void)
{
    static const fc_channels_options large_table = {.ring = 65536, .channels = 4096};
    fixture fx;
    open_fixture(&fx, &large_table);
    memset(&fx.c.head->key, 0, sizeof fx.c.head->key); /* A fixed key makes the test repeatable. */
    fc_channels_position position, first;
    CHECK(fc_channels_join(&fx.c) == 0);
    uint32_t i = 0;
    int rc = 0;
    CHECK(subscribe_nth(&fx.c, 0, &first) == 0);
    while ((rc = subscribe_nth(&fx.c, ++i, &position)) == 0)
        ;
    CHECK(rc == FC_CHANNELS_EFULL && i > large_table.channels / 4 * 3);
    CHECK(subscribe_nth(&fx.c, 0, &position) == 0 && position.epoch == first.epoch && position.slot == first.slot);
    fc_channels_leave(&fx.c);

    pid_t child = fork(); /* The child fills the table with subscriptions and dies. */
    if (child == 0) {
        fc_channels_join(&fx.c);
        for (uint32_t j = 0; subscribe_nth(&fx.c, j, &position) == 0; j++)
            ;
        kill(getpid(), SIGKILL);
    }
    fc_channels other = fx.c;
    CHECK(fc_channels_join(&other) == 0);
    waitpid(child, NULL, 0);
    CHECK(subscribe_nth(&other, i, &position) == 0 && fc_channels_readers(&other) == 1);
    fc_channels_leave(&other);
    close_fixture(&fx);
}

static bool is_readable(const fc_channels *c)
{
    struct pollfd p = {.fd = c->fd, .events = POLLIN};
    char scratch[2];
    return poll(&p, 1, 0) == 1 && recv(c->fd, scratch, sizeof scratch, MSG_DONTWAIT) == 1;
}

static void test_reader_with_a_pending_wakeup_is_woken_again_only_for_a_message_with_a_shorter_delivery_delay(void)
{
    fixture fx;
    open_fixture(&fx, &small_table);
    fc_channels reader = fx.c, idle = fx.c;
    fc_channels_position position;
    CHECK(fc_channels_join(&reader) == 0 && fc_channels_join(&idle) == 0 && reader.reader != idle.reader);
    CHECK(fc_channels_readers(&fx.c) == 2);
    CHECK(fc_channels_subscribe(&reader, S("a"), NOW, &position) == 0);
    static const struct {
        uint32_t delay_ms;
        bool wakes;
    } steps[] = {{50, true}, {50, false}, {90, false}, {20, true}, {0, true}, {0, false}, {20, false}};
    for (int round = 0; round < 2; round++) {
        for (size_t i = 0; i < sizeof steps / sizeof *steps; i++) {
            fc_publication p = text(S("x"), 0);
            p.delay_ms = steps[i].delay_ms;
            CHECK(fc_channels_publish(&fx.c, S("a"), &p, NOW, &position) == 1);
            CHECK(is_readable(&reader) == steps[i].wakes && !is_readable(&idle));
            CHECK(!steps[i].wakes || fc_channels_allowed_delay(&reader) == steps[i].delay_ms);
        }
        fc_channels_rearm(&reader);
    }
    fc_channels_unsubscribe(&reader, position.slot);
    uint64_t written = fc_channels_written(&fx.c);
    publish(&fx.c, S("a"), S("no subscribers"), 0);
    CHECK(!is_readable(&reader) && fc_channels_written(&fx.c) == written);

    pid_t child = fork(); /* Leaving in a forked child must not unregister the parent. */
    if (child == 0) {
        fc_channels_leave(&reader);
        _exit(0);
    }
    waitpid(child, NULL, 0);
    CHECK(fc_channels_readers(&fx.c) == 2 && fc_channels_subscribe(&reader, S("a"), NOW, &position) == 0);
    publish(&fx.c, S("a"), S("x"), 0);
    CHECK(is_readable(&reader));
    fc_channels_leave(&reader);
    fc_channels_leave(&idle);
    CHECK(fc_channels_readers(&fx.c) == 0);
    close_fixture(&fx);
}

/* A publication races with the reader's rearm. The reader must either see it or be notified again. The publisher waits
 * for the reader after every two messages, so a lost notification causes a timeout. */
static void test_no_wakeup_is_lost_when_publish_races_with_the_reader_reenabling_notifications(void)
{
    fixture fx;
    open_fixture(&fx, &small_table);
    fc_channels reader = fx.c;
    fc_channels_position position;
    CHECK(fc_channels_join(&reader) == 0 && fc_channels_subscribe(&reader, S("a"), NOW, &position) == 0);
    uint64_t *seen = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    pid_t child = fork();
    if (child == 0)
        for (uint64_t seed = 1;;) {
            while (__atomic_load_n(seen, __ATOMIC_ACQUIRE) != fc_channels_written(&fx.c))
                ;
            fc_publication p = text(S("x"), 0);
            fc_channels_publish(&fx.c, S("a"), &p, NOW, &position);
            for (uint64_t pause = fc_hash_next(&seed) % 65536; pause; pause--)
                __atomic_signal_fence(__ATOMIC_SEQ_CST);
            fc_channels_publish(&fx.c, S("a"), &p, NOW, &position);
        }
    const char *soak = getenv("FASTCORE_SOAK_SECONDS");
    uint64_t until = fc_monotonic_ns() + (uint64_t)((soak ? atof(soak) : 0.3) * 1e9), sleeps = 0;
    char scratch[2];
    bool is_woken = true;
    for (; is_woken && (fc_monotonic_ns() < until || sleeps <= 100); sleeps++) {
        struct pollfd p = {.fd = reader.fd, .events = POLLIN};
        fc_channels_rearm(&reader);
        __atomic_store_n(seen, fc_channels_written(&reader), __ATOMIC_RELEASE);
        is_woken = poll(&p, 1, 5000) == 1 && recv(reader.fd, scratch, sizeof scratch, MSG_DONTWAIT) == 1;
    }
    CHECK(is_woken);
    step_kill(child);
    munmap(seen, 4096);
    fc_channels_leave(&reader);
    close_fixture(&fx);
}

/* --- crashes at every instruction --- */

/* Create "news" with a subscriber and "files" without one, both with history and at version 5. */
static void fill(fixture *fx)
{
    fc_channels_position position;
    CHECK(fc_channels_join(&fx->c) == 0 && fc_channels_subscribe(&fx->c, S("news"), NOW, &position) == 0);
    fc_publication p = text(S("before"), HISTORY);
    for (p.version = 1; p.version <= 5; p.version++) {
        CHECK(fc_channels_publish(&fx->c, S("news"), &p, NOW, &position) == 1);
        CHECK(fc_channels_publish(&fx->c, S("files"), &p, NOW, &position) == 1);
    }
}

static const char *stepped; /* The channel that the single-stepped child modifies. */

static void act_publish(void *arg)
{
    fc_channels_position position;
    fc_publication p = text(S("victim"), HISTORY);
    p.version = 6;
    fc_channels_publish(arg, (fc_slice){stepped, strlen(stepped)}, &p, NOW, &position);
}

static void act_remove_history(void *arg)
{
    fc_channels_remove_history(arg, (fc_slice){stepped, strlen(stepped)}, NOW);
}

static void act_subscribe(void *arg)
{
    fc_channels_position position;
    fc_channels_subscribe(arg, S("new"), NOW, &position);
}

/* Set the channel to the externally assigned offset 70 in epoch 9. */
static void act_set_position(void *arg)
{
    fc_channels_set_position(arg, (fc_slice){stepped, strlen(stepped)}, 70, 9, NOW);
}

/* Return the offset at which an epoch starts. */
static uint64_t first_offset(uint32_t epoch) { return epoch == 9 ? 70 : 0; }

/* Check that the channel's offsets in the ring are consecutive within each epoch. */
static void check_ring(const fc_channels *c, uint32_t slot, uint32_t epoch, uint64_t top)
{
    uint64_t at = 0, last = 0;
    uint32_t before = 0;
    for (const fc_channels_record *r; (r = next_record(c, &at));) {
        if (r->slot != slot)
            continue;
        CHECK(r->offset == (r->epoch == before ? last + 1 : first_offset(r->epoch) + (r->frame > 0)));
        last = r->offset;
        before = r->epoch;
    }
    CHECK(before == epoch ? last == top : top == first_offset(epoch));
}

/* Check that the interrupted operation took effect completely or not at all. */
static void check_after_crash(fc_channels *c, uint32_t epoch, bool keeps_history)
{
    fc_slice name = {stepped, strlen(stepped)};
    fc_channels_position position, after;
    CHECK(fc_channels_lookup(c, name, NOW, &position) == 0 && position.epoch != 0);
    bool is_new = position.epoch != epoch, is_published = position.offset == 6;
    CHECK(position.offset == (is_new ? first_offset(position.epoch) : is_published ? 6 : 5));
    if (!is_new && keeps_history)
        CHECK(has_entry(c, name, epoch, position.offset, is_published ? S("victim") : S("before")));
    fc_publication p = text(S("after"), HISTORY);
    p.version = 6;
    CHECK(fc_channels_publish(c, name, &p, NOW, &after) == !is_published);
    CHECK(after.offset == (is_new ? position.offset + 1 : 6) && after.epoch == position.epoch);
    CHECK(has_entry(c, name, after.epoch, after.offset, is_published ? S("victim") : S("after")));
    if (strcmp(stepped, "news") == 0)
        check_ring(c, after.slot, after.epoch, after.offset);
    CHECK(fc_channels_lookup(c, S("new"), NOW, &position) == 0);
    CHECK(fc_channels_subscribe(c, S("new"), NOW, &after) == 0 && after.epoch != 0 && after.offset == 0);
    CHECK(position.epoch == 0 || position.epoch == after.epoch);
}

/* Release the lock as if `owner` had died. Returns whether `owner` held it. */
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
    fixture fx, copy;
    open_fixture(&fx, &small_table);
    open_fixture(&copy, &small_table);
    fc_channels_position position;
    fill(&fx);
    stepped = channel;
    CHECK(fc_channels_lookup(&fx.c, (fc_slice){channel, strlen(channel)}, NOW, &position) == 0);
    pid_t child = step_start(act, &fx.c);
    if (child < 0) {
        puts("test_channels: ptrace is not permitted; skipping single-step tests");
    } else {
        long steps = 0, held = 0;
        while (step_once(child)) {
            steps++;
            memcpy(copy.c.head, fx.c.head, FC_CACHE_LINE);
            if (!free_lock(copy.c.head, child))
                continue; /* Channel state changes only while the lock is held. */
            held++;
            memcpy(copy.c.head, fx.c.head, fx.size);
            memcpy(copy.history.base, fx.history.base, fc_cache_size(&history_options));
            free_lock(copy.c.head, child);
            fc_cache_release(&copy.history, (uint32_t)child);
            copy.c.reader = fx.c.reader;
            check_after_crash(&copy.c, position.epoch, act != act_remove_history);
            copy.c.reader = -1;
        }
        CHECK(held > 50);
        printf("test_channels: %s: %ld steps, %ld with the lock\n", name, steps, held);
    }
    close_fixture(&copy);
    close_fixture(&fx);
}

/* --- many processes, killed at random ----------------------------------------------------------------------------- */

enum { WORKERS = 3, CHANNELS = 5, PAYLOAD_MAX = 3000 };

static fc_slice name_of(uint32_t i, char buffer[8])
{
    return (fc_slice){buffer, (size_t)snprintf(buffer, 8, "c%u", i)};
}

/* Publish random messages until killed. All channels except channel 0 have history. */
static void publish_forever(fc_channels *c, uint64_t seed)
{
    char name[8], payload[PAYLOAD_MAX + 8];
    fc_channels_position position;
    for (uint32_t round = 0;; round++) {
        uint32_t i = (uint32_t)(fc_hash_next(&seed) % CHANNELS), n = 8 + (uint32_t)(fc_hash_next(&seed) % PAYLOAD_MAX);
        fc_publication p = text(make_value(payload, i, round, n), i ? HISTORY : 0);
        fc_channels_publish(c, name_of(i, name), &p, NOW, &position);
    }
}

typedef struct follower {
    uint64_t at, seen, overruns;
    uint32_t slots[CHANNELS];
    uint64_t last[CHANNELS]; /* Last offset seen per channel; 0 accepts any next offset. */
} follower;

/* Read the ring as a subscriber process does: copy each record, then check that it was not overwritten. */
static void follow(const fc_channels *c, follower *f, int records)
{
    char copy[PAYLOAD_MAX + 64];
    while (records-- > 0 && f->at < fc_channels_written(c)) {
        const fc_channels_record *shared = fc_channels_at(c, f->at);
        fc_channels_record r = *shared;
        bool is_valid = fc_channels_oldest_valid(c) <= f->at;
        if (is_valid && r.slot != FC_CHANNELS_PADDING) {
            CHECK(r.frame <= sizeof copy);
            memcpy(copy, shared + 1, r.frame <= sizeof copy ? r.frame : 0);
            is_valid = fc_channels_oldest_valid(c) <= f->at;
        }
        if (!is_valid) {
            f->overruns++;
            f->at = fc_channels_written(c);
            memset(f->last, 0, sizeof f->last);
            continue;
        }
        f->at += r.size;
        for (uint32_t i = 0; i < CHANNELS; i++)
            if (r.slot == f->slots[i]) {
                size_t head = (copy[1] & 127) < 126 ? 2 : 4;
                CHECK(is_intact(copy + head, r.frame - (int64_t)head, i));
                CHECK(i == 0 ? r.offset == 0 : f->last[i] == 0 || r.offset == f->last[i] + 1);
                f->last[i] = r.offset;
                f->seen++;
            }
    }
}

static void test_records_stay_intact_while_publishers_are_killed(uint64_t ring)
{
    const fc_channels_options o = {.ring = ring, .channels = 64};
    const char *soak = getenv("FASTCORE_SOAK_SECONDS");
    uint64_t until = fc_monotonic_ns() + (uint64_t)((soak ? atof(soak) : 0.7) * 1e9), kills = 0, seed = check_seed(5);
    fixture fx;
    open_fixture(&fx, &o);
    fc_channels reader = fx.c;
    follower f = {0};
    char name[8];
    CHECK(fc_channels_join(&reader) == 0);
    for (uint32_t i = 0; i < CHANNELS; i++) {
        fc_channels_position position;
        CHECK(fc_channels_subscribe(&reader, name_of(i, name), NOW, &position) == 0);
        f.slots[i] = position.slot;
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
            publish_forever(&fx.c, k);
        for (uint64_t pause = fc_monotonic_ns() + 1000000; fc_monotonic_ns() < pause;)
            follow(&reader, &f, (int)(fc_hash_next(&seed) % 50));
    }
    for (int i = 0; i < WORKERS; i++)
        if (workers[i])
            step_kill(workers[i]);
    /* A killed publisher's last record may appear only when the next owner of the lock completes its update. */
    CHECK(fc_channels_lookup(&fx.c, name_of(0, name), NOW, &(fc_channels_position){0}) == 0);
    follow(&reader, &f, INT32_MAX);
    for (uint32_t i = 1; i < CHANNELS; i++) {
        fc_channels_position position;
        fc_slice channel = name_of(i, name);
        CHECK(fc_channels_lookup(&fx.c, channel, NOW, &position) == 0);
        CHECK(f.last[i] == 0 || position.offset == f.last[i]);
        fc_grow out;
        fc_grow_init(&out, SIZE_MAX);
        for (uint64_t at = position.offset > HISTORY ? position.offset - HISTORY + 1 : 1; at <= position.offset; at++) {
            out.len = 0;
            if (fc_channels_entry(&fx.c, channel, position.epoch, at, NOW, &out)) /* The entry may have been evicted. */
                CHECK(is_intact(out.p, (int64_t)out.len, i));
        }
        fc_grow_reset(&out, 0);
    }
    CHECK(kills > 10 && f.seen > 100);
    printf("test_channels: ring of %lu KB: %lu kills, %lu records, %lu overruns\n", (unsigned long)(ring >> 10),
           (unsigned long)kills, (unsigned long)f.seen, (unsigned long)f.overruns);
    fc_channels_leave(&reader);
    close_fixture(&fx);
}

int main(void)
{
    test_history_retains_latest_publications_until_they_are_removed();
    test_publication_is_dropped_unless_its_version_is_newer_than_the_last_one();
    test_offset_and_epoch_supplied_by_the_publisher_reach_subscribers();
    test_changes_of_channel_offset_and_epoch_reach_readers_in_order();
    test_records_stay_intact_when_ring_wraps();
    test_channel_table_fills_to_three_quarters_with_any_hash_seed();
    test_full_channel_table_frees_only_channels_whose_subscriber_processes_died();
    test_subscription_flood_does_not_evict_channel_history();
    test_channels_kept_only_for_history_do_not_block_new_channels();
    test_reader_with_a_pending_wakeup_is_woken_again_only_for_a_message_with_a_shorter_delivery_delay();
    test_no_wakeup_is_lost_when_publish_races_with_the_reader_reenabling_notifications();
    step_through(act_publish, "news", "publish to subscribers");
    step_through(act_publish, "files", "publish to history only");
    step_through(act_remove_history, "news", "remove history");
    step_through(act_set_position, "news", "set position");
    step_through(act_subscribe, "news", "subscribe to a new channel");
    test_records_stay_intact_while_publishers_are_killed(64 << 10);
    test_records_stay_intact_while_publishers_are_killed(16 << 20);
    return check_done("test_channels");
}

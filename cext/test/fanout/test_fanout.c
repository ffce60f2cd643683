/* Tests of fan-out delivery, replies, pings, write timeouts, closing and overruns. */
#include <malloc.h>
#include <sys/resource.h>

#include "fanout_test.h"
#include "test/support/stall_free_clock.h"

static process x;
static uint32_t messages, overrun, gaps, channel_messages, texts;
static size_t text_bytes;
static char big[60000];

static peer *peer_of(fc_client *c) { return FC_CONTAINER_OF(c, peer, client); }

static void count_message(peer *p, const char *text, size_t n)
{
    texts++;
    text_bytes += n;
}

static void drop(peer *p, const char *text, size_t n) { (void)p, (void)text, (void)n; }

/* "pause" pauses the client. "big" sends 40 large replies, which the client reads as they arrive. */
static void on_message(fc_client *c, int opcode, const char *p, size_t n)
{
    messages++;
    if (n == 5 && memcmp(p, "pause", 5) == 0)
        fc_client_pause(c);
    if (n == 3 && memcmp(p, "big", 3) == 0)
        for (int i = 0; i < 40; i++) {
            CHECK(fc_client_send(c, FC_WS_FIN | FC_WS_BINARY, big, sizeof big) == 0);
            while (remote_read(peer_of(c), 65536, count_message) > 0)
                ;
        }
}

static void on_overrun(fc_client *c)
{
    CHECK(!c->closing);
    overrun++;
}

static void on_gap(void *owner, uint32_t slot)
{
    CHECK(owner == &x && slot < SLOTS);
    gaps++;
}

static void on_channel_message(void *owner, uint32_t slot, const char *p, size_t n)
{
    CHECK(owner == &x && n == 4 && memcmp(p, "word", 4) == 0);
    if (++channel_messages == 2)
        fc_fanout_unlisten(x.fanout, slot);
}

static void on_closed(fc_client *c, uint16_t code)
{
    peer *p = peer_of(c);
    p->closed++;
    p->code = code;
    /* No reference to the client remains. */
    CHECK(!fc_timer_armed(&c->conn.timer) && !c->link.next && !c->subscriptions);
}

static const fc_fanout_ops OPS = {.message = on_message,
                                  .overrun = on_overrun,
                                  .gap = on_gap,
                                  .channel_message = on_channel_message,
                                  .closed = on_closed};

static void setup(uint64_t ring)
{
    messages = overrun = gaps = channel_messages = texts = 0;
    text_bytes = 0;
    open_process(&x, ring, &OPS, 2000000);
}

static void teardown(peer *peers, uint32_t n)
{
    for (uint32_t i = 0; i < n; i++) {
        if (!peers[i].closed)
            fc_conn_close(&peers[i].client.conn);
        run(&x, 10);
        CHECK(peers[i].closed == 1);
        close_remote(&peers[i]);
    }
    close_process(&x);
}

/* Run the loop for `ms` or until the client closes. The client reads `bytes` every 5 ms. */
static void wait_ms(peer *p, uint32_t ms, size_t bytes)
{
    uint64_t until = fc_monotonic_ns() + ms * FC_NS_PER_MS;
    while (fc_monotonic_ns() < until && !p->closed) {
        fc_loop_run(x.loop, 5, 0);
        if (bytes)
            remote_read(p, bytes, count_message);
    }
}

static void open_plain(peer *p, const fc_client_policy *policy)
{
    open_peer(&x, p, policy, NULL, 0, (fc_slice){NULL, 0});
}

static void test_publication_batch_uses_one_send_per_client(void)
{
    enum { CLIENTS = 50, MESSAGES = 16 };
    static peer peers[CLIENTS];
    setup(1 << 20);
    for (uint32_t i = 0; i < CLIENTS; i++) {
        open_plain(&peers[i], &no_pings);
        subscribe(&peers[i], S("news"));
    }
    for (uint32_t i = 0; i < MESSAGES; i++)
        publish(&x, S("news"), S("hello"));
    run(&x, 100);
    const fc_fanout_stats *stats = fc_fanout_stats_of(x.fanout);
    CHECK(stats->sends == CLIENTS && stats->deliveries == CLIENTS * MESSAGES);
    for (uint32_t i = 0; i < CLIENTS; i++)
        remote_read(&peers[i], 65536, count_message);
    CHECK(texts == CLIENTS * MESSAGES && text_bytes == 5 * texts);
    teardown(peers, CLIENTS);
}

static void test_batched_publications_are_all_sent_when_the_earliest_delivery_deadline_is_reached(void)
{
    peer p;
    fc_channels_position where;
    fc_publication slow = {.before = S("slow"), .byte0 = FC_WS_FIN | FC_WS_TEXT};
    static const uint32_t delays_ms[] = {60000, 1000}; /* The second, shorter delay must bring the delivery forward. */
    setup(1 << 20);
    open_plain(&p, &no_pings);
    subscribe(&p, S("news"));
    for (int i = 0; i < 2; i++) {
        slow.delay_ms = delays_ms[i];
        CHECK(fc_channels_publish(&x.outside, S("news"), &slow, 1, &where) == 1);
        run(&x, 10);
        remote_read(&p, 65536, count_message);
        CHECK(texts == 0);
    }
    uint64_t began = fc_monotonic_ns();
    while (texts == 0) {
        fc_loop_run(x.loop, 1000, 0);
        remote_read(&p, 65536, count_message);
    }
    CHECK(texts == 2 && fc_monotonic_ns() - began < delays_ms[0] / 2 * FC_NS_PER_MS);
    teardown(&p, 1);
}

static void test_reply_queue_limit_closes_only_non_reading_client(void)
{
    peer p;
    char rest[64];
    setup(1 << 20);
    size_t n = remote_frame(rest, FC_WS_FIN | FC_WS_TEXT, S("early"));
    open_peer(&x, &p, &no_pings, NULL, 0, (fc_slice){rest, n});
    CHECK(messages == 0); /* No callback may run before the loop does. */
    run(&x, 10);
    CHECK(messages == 1);
    remote_send(&p, FC_WS_FIN | FC_WS_TEXT, S("big"));
    run(&x, 10);
    while (remote_read(&p, 65536, count_message) > 0)
        run(&x, 10);
    CHECK(texts == 40 && text_bytes == 40 * sizeof big && !p.closed);
    for (int i = 0; i < 40; i++) /* The client does not read these replies. */
        fc_client_send(&p.client, FC_WS_FIN | FC_WS_BINARY, big, sizeof big);
    CHECK(p.client.closing && p.client.conn.out.bytes < (1 << 20) + 200);
    teardown(&p, 1);
    CHECK(p.code == FC_FANOUT_SLOW);
}

static void test_messages_from_a_client_are_held_while_reading_is_paused_and_handled_when_it_resumes(void)
{
    peer p;
    setup(1 << 20);
    open_plain(&p, &no_pings);
    for (int i = 0; i < 3; i++) {
        remote_send(&p, FC_WS_FIN | FC_WS_TEXT, S("pause"));
        remote_send(&p, FC_WS_FIN | FC_WS_TEXT, S("x"));
    }
    for (uint32_t i = 1; i <= 3; i++) {
        run(&x, 10);
        CHECK(messages == 2 * i - 1);
        fc_client_resume(&p.client);
    }
    run(&x, 10);
    CHECK(messages == 6);
    remote_send(&p, FC_WS_FIN | FC_WS_TEXT, S("pause"));
    remote_send(&p, FC_WS_FIN | FC_WS_CLOSE, S(""));
    run(&x, 10);
    CHECK(!p.closed);
    fc_client_close(&p.client, 4000, S("enough")); /* The client's Close frame is already buffered. */
    run(&x, 10);
    CHECK(p.closed == 1 && p.code == 4000);
    remote_read(&p, 100, count_message);
    CHECK(p.close_code == 4000);
    teardown(&p, 1);
}

static void test_close_frames_and_protocol_errors_set_close_code(void)
{
    static const struct {
        fc_slice bytes;
        uint16_t code, reply_code;
    } cases[] = {
        {S("\x88\x82\0\0\0\0\x03\xe8"), 1000, 1000},
        {S("\x88\x80\0\0\0\0"), FC_WS_NO_CODE, 0},
        {S("\x81\x01x"), 1002, 1002},                        /* not masked */
        {S("\x82\xff\0\0\0\0\0\1\0\1\0\0\0\0"), 1009, 1009}, /* 65537 bytes */
        {S("\x81\x81\0\0\0\0\xff"), 1007, 1007},             /* not UTF-8 */
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        peer p;
        setup(1 << 20);
        open_plain(&p, &no_pings);
        subscribe(&p, S("news"));
        CHECK(send(p.remote_fd, cases[i].bytes.p, cases[i].bytes.n, 0) == (ssize_t)cases[i].bytes.n);
        run(&x, 10);
        CHECK(p.client.closing && fc_fanout_stats_of(x.fanout)->subscriptions == 0);
        while (remote_read(&p, 100, count_message) > 0)
            ;
        CHECK(p.close_code == (cases[i].reply_code ? cases[i].reply_code : FC_WS_NO_CODE));
        if (!p.closed)
            remote_send(&p, FC_WS_FIN | FC_WS_CLOSE, S(""));
        teardown(&p, 1);
        CHECK(p.code == cases[i].code);
    }
}

/* The socket fails while the Close frame is sent, with and without a backlog. */
static void test_closing_broken_socket_releases_client(void)
{
    for (int is_behind = 0; is_behind < 2; is_behind++) {
        peer p;
        setup(16 << 20);
        open_plain(&p, &no_pings);
        subscribe(&p, S("news"));
        for (int i = 0; i < 100 * is_behind; i++)
            publish(&x, S("news"), (fc_slice){big, sizeof big});
        run(&x, 100);
        CHECK(p.client.lagging == is_behind);
        close_remote(&p);
        fc_client_close(&p.client, 1000, S("bye"));
        teardown(&p, 1);
    }
}

static void test_closing_lagging_client_does_not_spin_loop(void)
{
    peer p;
    setup(16 << 20);
    open_plain(&p, &no_pings);
    subscribe(&p, S("news"));
    for (int i = 0; i < 100; i++)
        publish(&x, S("news"), (fc_slice){big, sizeof big});
    run(&x, 100);
    CHECK(p.client.lagging);
    fc_client_close(&p.client, 1000, S("bye"));
    while (remote_read(&p, 65536, drop) > 0)
        run(&x, 100);
    CHECK(p.close_code == 1000 && !p.closed);
    uint64_t before = x.loop->stats.batches;
    wait_ms(&p, 20, 0);
    CHECK(x.loop->stats.batches - before < 20);
    teardown(&p, 1);
}

/* --- timeouts and pings --- */

static void test_write_timeout_closes_only_stalled_client(void)
{
    static const fc_client_policy short_timeout = {.write_ms = 40, .queue_max = 1 << 20};
    for (int kind = 0; kind < 3; kind++) {
        peer p;
        setup(64 << 20);
        open_peer(&x, &p, &short_timeout, NULL, 1, (fc_slice){NULL, 0});
        subscribe(&p, S("news"));
        wait_ms(&p, 60, 0); /* The write timeout does not apply without pending output. */
        CHECK(!p.closed);
        if (kind == 0) { /* Unread publications. */
            for (int i = 0; i < 100; i++)
                publish(&x, S("news"), (fc_slice){big, sizeof big});
        } else { /* One large reply, unread (kind 1) or read slowly (kind 2). */
            fc_client_send(&p.client, FC_WS_FIN | FC_WS_BINARY, big, sizeof big);
        }
        wait_ms(&p, 200, kind == 2 ? 1000 : 0);
        CHECK(kind == 2 ? !p.client.closing : p.client.closing);
        CHECK(fc_fanout_stats_of(x.fanout)->slow == (kind != 2));
        teardown(&p, 1);
        CHECK(p.code == (kind == 2 ? 1006 : FC_FANOUT_SLOW));
    }
}

static void test_client_that_sends_no_pong_is_closed_unless_reading_from_it_is_paused(void)
{
    static const fc_client_policy frames = {.ping_ms = 20, .pong_ms = 40, .write_ms = 1000, .queue_max = 1000};
    fc_client_policy text_pings = frames;
    text_pings.ping = S("{}");
    for (int is_text = 0; is_text < 2; is_text++) {
        peer p;
        setup(1 << 20);
        open_plain(&p, is_text ? &text_pings : &frames);
        uint32_t pings = 0;
        for (int i = 0; i < 100 && pings < 3; i++) { /* The client replies to three pings. */
            wait_ms(&p, 5, 100);
            if (!p.client.pinged)
                continue;
            pings++;
            is_text ? remote_send(&p, FC_WS_FIN | FC_WS_TEXT, S("{}")) : remote_send(&p, FC_WS_FIN | FC_WS_PONG, S(""));
            run(&x, 10);
            CHECK(!p.client.pinged);
        }
        CHECK(pings == 3 && messages == 0 && texts == 3 * (uint32_t)is_text);
        CHECK(!fc_client_pong(&p.client));
        remote_send(&p, FC_WS_FIN | FC_WS_TEXT,
                    S("{}")); /* Without an outstanding ping, this is an ordinary message. */
        run(&x, 10);
        CHECK(messages == 1);
        fc_client_pause(&p.client); /* A ping that becomes due during a pause is sent as soon as the pause ends. */
        wait_ms(&p, 50, 0);
        fc_client_resume(&p.client);
        CHECK(p.client.pinged);
        fc_client_pause(&p.client); /* The pong timeout is suspended while the client is paused. */
        wait_ms(&p, 100, 0);
        CHECK(!p.client.closing);
        fc_client_resume(&p.client);
        wait_ms(&p, 100, 0);
        CHECK(p.client.closing && fc_fanout_stats_of(x.fanout)->ping_timeouts == 1);
        teardown(&p, 1);
        CHECK(p.code == FC_FANOUT_NO_PONG);
    }
}

/* --- overruns, gaps and memory --- */

static void test_subscribers_are_notified_when_their_process_misses_messages_in_the_ring_buffer(void)
{
    peer peers[2];
    fc_channels_position where;
    setup(64 << 10);
    for (int i = 0; i < 2; i++)
        open_plain(&peers[i], &no_pings);
    subscribe(&peers[0], S("news"));
    CHECK(fc_fanout_listen(x.fanout, S("orders"), &where) == 0);
    for (int i = 0; i < 100; i++)
        publish(&x, S("news"), (fc_slice){big, 1000});
    run(&x, 100);
    const fc_fanout_stats *stats = fc_fanout_stats_of(x.fanout);
    CHECK(stats->process_overruns == 1 && overrun == 1 && gaps == 1 && stats->lagging == 0);
    publish(&x, S("news"), S("again"));
    publish(&x, S("orders"), S("word"));
    run(&x, 100);
    remote_read(&peers[0], 65536, count_message);
    CHECK(texts == 1 && channel_messages == 1);
    publish(&x, S("orders"), S("word"));
    publish(&x, S("orders"), S("word")); /* The listener is removed before this message. */
    run(&x, 100);
    publish(&x, S("orders"), S("word"));
    run(&x, 100);
    CHECK(channel_messages == 2 && stats->topics == 1);
    teardown(peers, 2);
}

static void test_publications_from_before_a_client_resubscribed_are_neither_delivered_nor_reported_as_missed(void)
{
    peer p;
    fc_channels_position where;
    fc_publication numbered = {.before = S("x"), .byte0 = FC_WS_FIN | FC_WS_TEXT, .epoch = 1};
    setup(1 << 20);
    open_plain(&p, &no_pings);
    CHECK(fc_channels_set_position(&x.outside, S("news"), 0, 1, 1) == 0);
    uint32_t slot = subscribe(&p, S("news"));
    for (numbered.offset = 1; numbered.offset <= 3; numbered.offset++)
        CHECK(fc_channels_publish(&x.outside, S("news"), &numbered, 1, &where) == 1);
    CHECK(fc_client_unsubscribe(&p.client, slot) && subscribe(&p, S("news")) == slot);
    CHECK(fc_channels_publish(&x.outside, S("news"), &numbered, 1, &where) == 1);
    run(&x, 100);
    remote_read(&p, 100, count_message);
    CHECK(gaps == 0 && texts == 1);
    numbered.offset = 6;
    CHECK(fc_channels_publish(&x.outside, S("news"), &numbered, 1, &where) == 1);
    run(&x, 100);
    CHECK(gaps == 1);
    teardown(&p, 1);
}

/* A login shell's soft limit is 1,024. */
static void raise_file_limit(void)
{
    struct rlimit limit;
    CHECK(getrlimit(RLIMIT_NOFILE, &limit) == 0);
    limit.rlim_cur = limit.rlim_max;
    CHECK(setrlimit(RLIMIT_NOFILE, &limit) == 0);
}

static void test_server_queues_at_most_one_frame_for_a_subscriber_that_does_not_read(void)
{
    enum { CLIENTS = 1000 };
    raise_file_limit();
    setup(64 << 20);
    peer *peers = calloc(CLIENTS, sizeof *peers);
    char name[16];
    size_t before = mallinfo2().uordblks;
    for (uint32_t i = 0; i < CLIENTS; i++) {
        open_peer(&x, &peers[i], &no_pings, NULL, 1, (fc_slice){NULL, 0});
        subscribe(&peers[i], (fc_slice){name, (size_t)snprintf(name, sizeof name, "own %u", i % 20)});
    }
    size_t each = sizeof(fc_client) + (mallinfo2().uordblks - before) / CLIENTS;
#ifndef __SANITIZE_ADDRESS__
    CHECK(each < 416);
#endif
    for (uint32_t i = 0; i < 20; i++)
        for (uint32_t n = 0; n < 50; n++)
            publish(&x, (fc_slice){name, (size_t)snprintf(name, sizeof name, "own %u", i)}, (fc_slice){big, 10000});
    run(&x, 10000);
    uint64_t most = 0;
    for (uint32_t i = 0; i < CLIENTS; i++)
        most = peers[i].client.conn.out.bytes > most ? peers[i].client.conn.out.bytes : most;
    CHECK(fc_fanout_stats_of(x.fanout)->lagging == CLIENTS && most <= 10004);
    printf("test_fanout: %zu bytes for each client with a subscription\n", each);
    teardown(peers, CLIENTS);
    free(peers);
}

int main(void)
{
    test_publication_batch_uses_one_send_per_client();
    test_batched_publications_are_all_sent_when_the_earliest_delivery_deadline_is_reached();
    test_reply_queue_limit_closes_only_non_reading_client();
    test_messages_from_a_client_are_held_while_reading_is_paused_and_handled_when_it_resumes();
    test_close_frames_and_protocol_errors_set_close_code();
    test_closing_broken_socket_releases_client();
    test_closing_lagging_client_does_not_spin_loop();
    test_write_timeout_closes_only_stalled_client();
    test_client_that_sends_no_pong_is_closed_unless_reading_from_it_is_paused();
    test_subscribers_are_notified_when_their_process_misses_messages_in_the_ring_buffer();
    test_publications_from_before_a_client_resubscribed_are_neither_delivered_nor_reported_as_missed();
    test_server_queues_at_most_one_frame_for_a_subscriber_that_does_not_read();
    return check_done("test_fanout");
}

/* What the fan-out promises to a client (answers, pings, time to read, Close frames) and to the process around it. */
#include <malloc.h>

#include "fanout_test.h"
#include "test/support/stall_free_clock.h"

static process x;
static uint32_t messages, overtaken, gaps, heard, texts;
static size_t text_bytes;
static char big[60000];

static peer *peer_of(fc_client *c) { return FC_CONTAINER_OF(c, peer, client); }

static void got(peer *p, const char *text, size_t n)
{
    (void)p, (void)text;
    texts++;
    text_bytes += n;
}

static void drop(peer *p, const char *text, size_t n) { (void)p, (void)text, (void)n; }

/* "big N": so many long answers, read by the client meanwhile. */
static void on_message(fc_client *c, int opcode, const char *p, size_t n)
{
    (void)opcode;
    messages++;
    if (n == 5 && memcmp(p, "pause", 5) == 0)
        fc_client_pause(c);
    if (n == 3 && memcmp(p, "big", 3) == 0)
        for (int i = 0; i < 40; i++) {
            CHECK(fc_client_send(c, FC_WS_FIN | FC_WS_BINARY, big, sizeof big) == 0);
            while (far_read(peer_of(c), 65536, got) > 0)
                ;
        }
}

static void on_overtaken(fc_client *c)
{
    CHECK(!c->closing);
    overtaken++;
}

static void on_gap(void *owner, uint32_t slot)
{
    CHECK(owner == &x && slot < SLOTS);
    gaps++;
}

static void on_heard(void *owner, uint32_t slot, const char *p, size_t n)
{
    CHECK(owner == &x && n == 4 && memcmp(p, "word", 4) == 0);
    if (++heard == 2)
        fc_fanout_unlisten(x.fanout, slot);
}

static void on_closed(fc_client *c, uint16_t code)
{
    peer *p = peer_of(c);
    p->closed++;
    p->code = code;
    CHECK(!fc_timer_armed(&c->conn.timer) && !c->place.next && !c->subscriptions); /* nothing points at him */
}

static const fc_fanout_ops OPS = {
    .message = on_message, .overtaken = on_overtaken, .gap = on_gap, .heard = on_heard, .closed = on_closed};

static void begin(uint64_t ring)
{
    messages = overtaken = gaps = heard = texts = 0;
    text_bytes = 0;
    open_process(&x, ring, &OPS, 2000000);
}

static void end(peer *peers, uint32_t n)
{
    for (uint32_t i = 0; i < n; i++) {
        if (!peers[i].closed)
            fc_conn_close(&peers[i].client.conn);
        run(&x, 10);
        CHECK(peers[i].closed == 1);
        close_far(&peers[i]);
    }
    close_process(&x);
}

/* The loop goes on for so long, or until the client is closed; the far end takes so many bytes every 5 ms. */
static void wait_ms(peer *p, uint32_t ms, size_t bytes)
{
    uint64_t until = fc_monotonic_ns() + ms * FC_NS_PER_MS;
    while (fc_monotonic_ns() < until && !p->closed) {
        fc_loop_run(x.loop, 5, 0);
        if (bytes)
            far_read(p, bytes, got);
    }
}

static void open_plain(peer *p, const fc_client_manner *manner)
{
    open_peer(&x, p, manner, NULL, 0, (fc_slice){NULL, 0});
}

/* Messages that come together go to each client in one call of the kernel. */
static void test_together(void)
{
    enum { CLIENTS = 50, MESSAGES = 16 };
    static peer peers[CLIENTS];
    begin(1 << 20);
    for (uint32_t i = 0; i < CLIENTS; i++) {
        open_plain(&peers[i], &quiet);
        subscribe(&peers[i], S("news"));
    }
    for (uint32_t i = 0; i < MESSAGES; i++)
        publish(&x, S("news"), S("hello"));
    run(&x, 100);
    const fc_fanout_stats *stats = fc_fanout_stats_of(x.fanout);
    CHECK(stats->sends == CLIENTS && stats->deliveries == CLIENTS * MESSAGES);
    for (uint32_t i = 0; i < CLIENTS; i++)
        far_read(&peers[i], 65536, got);
    CHECK(texts == CLIENTS * MESSAGES && text_bytes == 5 * texts);
    end(peers, CLIENTS);
}

/* Who publishes and can wait makes the fan-out wait for others, who may be in a greater hurry. */
static void test_patience(void)
{
    peer p;
    fc_channels_position where;
    fc_publication slow = {.before = S("slow"), .byte0 = FC_WS_FIN | FC_WS_TEXT};
    static const uint32_t delays_ms[] = {60000, 1000}; /* The second, shorter delay must bring the delivery forward. */
    begin(1 << 20);
    open_plain(&p, &quiet);
    subscribe(&p, S("news"));
    for (int i = 0; i < 2; i++) {
        slow.delay_ms = delays_ms[i];
        CHECK(fc_channels_publish(&x.outside, S("news"), &slow, 1, &where) == 1);
        run(&x, 10);
        far_read(&p, 65536, got);
        CHECK(texts == 0);
    }
    uint64_t began = fc_monotonic_ns();
    while (texts == 0) {
        fc_loop_run(x.loop, 1000, 0);
        far_read(&p, 65536, got);
    }
    CHECK(texts == 2 && fc_monotonic_ns() - began < delays_ms[0] / 2 * FC_NS_PER_MS);
    end(&p, 1);
}

static void test_answers(void)
{
    peer p;
    char rest[64];
    begin(1 << 20);
    size_t n = far_frame(rest, FC_WS_FIN | FC_WS_TEXT, S("early"));
    open_peer(&x, &p, &quiet, NULL, 0, (fc_slice){rest, n});
    CHECK(messages == 0); /* its session may not know it yet */
    run(&x, 10);
    CHECK(messages == 1);
    far_send(&p, FC_WS_FIN | FC_WS_TEXT, S("big"));
    run(&x, 10);
    while (far_read(&p, 65536, got) > 0)
        run(&x, 10);
    CHECK(texts == 40 && text_bytes == 40 * sizeof big && !p.closed);
    for (int i = 0; i < 40; i++) /* asked for, and not read */
        fc_client_send(&p.client, FC_WS_FIN | FC_WS_BINARY, big, sizeof big);
    CHECK(p.client.closing && p.client.conn.out.bytes < (1 << 20) + 200);
    end(&p, 1);
    CHECK(p.code == FC_FANOUT_SLOW);
}

static void test_pause(void)
{
    peer p;
    begin(1 << 20);
    open_plain(&p, &quiet);
    for (int i = 0; i < 3; i++) {
        far_send(&p, FC_WS_FIN | FC_WS_TEXT, S("pause"));
        far_send(&p, FC_WS_FIN | FC_WS_TEXT, S("x"));
    }
    for (uint32_t i = 1; i <= 3; i++) {
        run(&x, 10);
        CHECK(messages == 2 * i - 1);
        fc_client_resume(&p.client);
    }
    run(&x, 10);
    CHECK(messages == 6);
    far_send(&p, FC_WS_FIN | FC_WS_TEXT, S("pause"));
    far_send(&p, FC_WS_FIN | FC_WS_CLOSE, S(""));
    run(&x, 10);
    CHECK(!p.closed);
    fc_client_close(&p.client, 4000, S("enough")); /* his Close frame lies there already */
    run(&x, 10);
    CHECK(p.closed == 1 && p.code == 4000);
    far_read(&p, 100, got);
    CHECK(p.close_code == 4000);
    end(&p, 1);
}

static void test_closing(void)
{
    static const struct {
        fc_slice bytes;
        uint16_t code, answer;
    } cases[] = {
        {S("\x88\x82\0\0\0\0\x03\xe8"), 1000, 1000},
        {S("\x88\x80\0\0\0\0"), FC_WS_NO_CODE, 0},
        {S("\x81\x01x"), 1002, 1002},                        /* not masked */
        {S("\x82\xff\0\0\0\0\0\1\0\1\0\0\0\0"), 1009, 1009}, /* 65537 bytes */
        {S("\x81\x81\0\0\0\0\xff"), 1007, 1007},             /* not UTF-8 */
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        peer p;
        begin(1 << 20);
        open_plain(&p, &quiet);
        subscribe(&p, S("news"));
        CHECK(send(p.far, cases[i].bytes.p, cases[i].bytes.n, 0) == (ssize_t)cases[i].bytes.n);
        run(&x, 10);
        CHECK(p.client.closing && fc_fanout_stats_of(x.fanout)->subscriptions == 0);
        while (far_read(&p, 100, got) > 0)
            ;
        CHECK(p.close_code == (cases[i].answer ? cases[i].answer : FC_WS_NO_CODE));
        if (!p.closed)
            far_send(&p, FC_WS_FIN | FC_WS_CLOSE, S(""));
        end(&p, 1);
        CHECK(p.code == cases[i].code);
    }
}

/* The socket breaks while he is told to go, or behind what he did not read: nothing is left that points at him. */
static void test_broken(void)
{
    for (int is_behind = 0; is_behind < 2; is_behind++) {
        peer p;
        begin(16 << 20);
        open_plain(&p, &quiet);
        subscribe(&p, S("news"));
        for (int i = 0; i < 100 * is_behind; i++)
            publish(&x, S("news"), (fc_slice){big, sizeof big});
        run(&x, 100);
        CHECK(p.client.lagging == is_behind);
        close_far(&p);
        fc_client_close(&p.client, 1000, S("bye"));
        end(&p, 1);
    }
}

/* A client behind who is closed waits for his Close frame without work for us. */
static void test_closed_behind(void)
{
    peer p;
    begin(16 << 20);
    open_plain(&p, &quiet);
    subscribe(&p, S("news"));
    for (int i = 0; i < 100; i++)
        publish(&x, S("news"), (fc_slice){big, sizeof big});
    run(&x, 100);
    CHECK(p.client.lagging);
    fc_client_close(&p.client, 1000, S("bye"));
    while (far_read(&p, 65536, drop) > 0)
        run(&x, 100);
    CHECK(p.close_code == 1000 && !p.closed);
    uint64_t before = x.loop->stats.batches;
    wait_ms(&p, 20, 0);
    CHECK(x.loop->stats.batches - before < 20);
    end(&p, 1);
}

/* --- keeping alive ------------------------------------------------------------------------------------------------ */

static void test_slow(void)
{
    static const fc_client_manner hasty = {.write_ms = 40, .queue_max = 1 << 20};
    for (int kind = 0; kind < 3; kind++) {
        peer p;
        begin(64 << 20);
        open_peer(&x, &p, &hasty, NULL, 1, (fc_slice){NULL, 0});
        subscribe(&p, S("news"));
        wait_ms(&p, 60, 0); /* nothing is due: he has all the time */
        CHECK(!p.closed);
        if (kind == 0) { /* what is published */
            for (int i = 0; i < 100; i++)
                publish(&x, S("news"), (fc_slice){big, sizeof big});
        } else { /* answers alone; a long one, taken slowly */
            fc_client_send(&p.client, FC_WS_FIN | FC_WS_BINARY, big, sizeof big);
        }
        wait_ms(&p, 200, kind == 2 ? 1000 : 0);
        CHECK(kind == 2 ? !p.client.closing : p.client.closing);
        CHECK(fc_fanout_stats_of(x.fanout)->slow == (kind != 2));
        end(&p, 1);
        CHECK(p.code == (kind == 2 ? 1006 : FC_FANOUT_SLOW));
    }
}

static void test_pings(void)
{
    static const fc_client_manner frames = {.ping_ms = 20, .pong_ms = 40, .write_ms = 1000, .queue_max = 1000};
    fc_client_manner words = frames;
    words.ping = S("{}");
    for (int is_text = 0; is_text < 2; is_text++) {
        peer p;
        begin(1 << 20);
        open_plain(&p, is_text ? &words : &frames);
        uint32_t pings = 0;
        for (int i = 0; i < 100 && pings < 3; i++) { /* he answers */
            wait_ms(&p, 5, 100);
            if (!p.client.pinged)
                continue;
            pings++;
            is_text ? far_send(&p, FC_WS_FIN | FC_WS_TEXT, S("{}")) : far_send(&p, FC_WS_FIN | FC_WS_PONG, S(""));
            run(&x, 10);
            CHECK(!p.client.pinged);
        }
        CHECK(pings == 3 && messages == 0 && texts == 3 * (uint32_t)is_text);
        CHECK(!fc_client_pong(&p.client));
        far_send(&p, FC_WS_FIN | FC_WS_TEXT, S("{}")); /* an answer to nothing is a message */
        run(&x, 10);
        CHECK(messages == 1);
        while (!p.client.pinged)
            wait_ms(&p, 5, 0);
        fc_client_pause(&p.client); /* we do not listen: he may have answered */
        wait_ms(&p, 100, 0);
        CHECK(!p.client.closing);
        fc_client_resume(&p.client);
        wait_ms(&p, 100, 0);
        CHECK(p.client.closing && fc_fanout_stats_of(x.fanout)->silent == 1);
        end(&p, 1);
        CHECK(p.code == FC_FANOUT_NO_PONG);
    }
}

/* --- the process -------------------------------------------------------------------------------------------------- */

/* It has not looked for so long that the ring came round. */
static void test_lost(void)
{
    peer peers[2];
    fc_channels_position where;
    begin(64 << 10);
    for (int i = 0; i < 2; i++)
        open_plain(&peers[i], &quiet);
    subscribe(&peers[0], S("news"));
    CHECK(fc_fanout_listen(x.fanout, S("orders"), &where) == 0);
    for (int i = 0; i < 100; i++)
        publish(&x, S("news"), (fc_slice){big, 1000});
    run(&x, 100);
    const fc_fanout_stats *stats = fc_fanout_stats_of(x.fanout);
    CHECK(stats->lost == 1 && overtaken == 1 && gaps == 1 && stats->lagging == 0);
    publish(&x, S("news"), S("again"));
    publish(&x, S("orders"), S("word"));
    run(&x, 100);
    far_read(&peers[0], 65536, got);
    CHECK(texts == 1 && heard == 1);
    publish(&x, S("orders"), S("word"));
    publish(&x, S("orders"), S("word")); /* too late */
    run(&x, 100);
    publish(&x, S("orders"), S("word"));
    run(&x, 100);
    CHECK(heard == 2 && stats->topics == 1);
    end(peers, 2);
}

/* What lies in the ring from before the process had the channel is no gap, and for nobody. */
static void test_back_again(void)
{
    peer p;
    fc_channels_position where;
    fc_publication numbered = {.before = S("x"), .byte0 = FC_WS_FIN | FC_WS_TEXT, .epoch = 1};
    begin(1 << 20);
    open_plain(&p, &quiet);
    CHECK(fc_channels_move(&x.outside, S("news"), 0, 1, 1) == 0);
    uint32_t slot = subscribe(&p, S("news"));
    for (numbered.offset = 1; numbered.offset <= 3; numbered.offset++)
        CHECK(fc_channels_publish(&x.outside, S("news"), &numbered, 1, &where) == 1);
    CHECK(fc_client_exit(&p.client, slot) && subscribe(&p, S("news")) == slot);
    CHECK(fc_channels_publish(&x.outside, S("news"), &numbered, 1, &where) == 1);
    run(&x, 100);
    far_read(&p, 100, got);
    CHECK(gaps == 0 && texts == 1);
    numbered.offset = 6;
    CHECK(fc_channels_publish(&x.outside, S("news"), &numbered, 1, &where) == 1);
    run(&x, 100);
    CHECK(gaps == 1);
    end(&p, 1);
}

/* Clients who do not read cost the rest of one frame each, however much is published. */
static void test_memory(void)
{
    enum { CLIENTS = 1000 };
    begin(64 << 20);
    peer *peers = calloc(CLIENTS, sizeof *peers);
    char name[16];
    size_t before = mallinfo2().uordblks;
    for (uint32_t i = 0; i < CLIENTS; i++) {
        open_peer(&x, &peers[i], &quiet, NULL, 1, (fc_slice){NULL, 0});
        subscribe(&peers[i], (fc_slice){name, (size_t)snprintf(name, sizeof name, "own %u", i % 20)});
    }
    size_t each = sizeof(fc_client) + (mallinfo2().uordblks - before) / CLIENTS;
#ifndef __SANITIZE_ADDRESS__
    CHECK(each < 800);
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
    end(peers, CLIENTS);
    free(peers);
}

int main(void)
{
    test_together();
    test_patience();
    test_answers();
    test_pause();
    test_closing();
    test_broken();
    test_closed_behind();
    test_slow();
    test_pings();
    test_lost();
    test_back_again();
    test_memory();
    return check_done("test_fanout");
}

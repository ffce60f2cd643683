/* Randomized model test: clients connect, subscribe, read slowly and disconnect. Each must receive all of its messages
 * once and in order. Some clients and subscriptions have an encoding or a filter. */
#include "fanout_test.h"
#include "fc/base/clock.h"

enum { PEERS = 10, TOPICS = 6, FILLER = 5000, PUBLISHED_MAX = 100000 };

/* The publications that a client expects from one topic, as sequence numbers. */
typedef struct expected {
    uint32_t next;
    uint32_t restart_at;   /* First number of a new subscription; 0 once its delivery has begun. */
    uint32_t history_end;  /* Publications with offsets up to this number came from the history. */
    uint32_t allowed_gaps; /* Number of gaps that overruns permit. */
    uint32_t left;         /* Number of the reply after which the ended subscription must deliver nothing. */
    uint32_t slot;
    bool live;
    bool pending; /* Subscribed, but fc_client_follow has not been called. */
    fc_channels_position from;
    uint32_t last; /* Number of the last publication that the client received. */
} expected;

typedef struct model_client {
    peer peer;
    expected expected[TOPICS];
    fc_custom_delivery custom[TOPICS];
    uint32_t replies_sent, replies_received; /* Counts of direct messages. */
    uint32_t read_delay;                     /* Steps until the client reads again. */
    uint32_t overrun;
} model_client;

static process x;
static model_client clients[PEERS];
static uint64_t seed;
static uint32_t published[TOPICS];
/* Odd topics have offsets. `changes` counts their epoch changes that have not been reported as gaps. */
static uint32_t epochs[TOPICS], offsets[TOPICS], changes[TOPICS];
static bool has_offset[TOPICS][PUBLISHED_MAX];
static char filler[FILLER];
static fc_client_policy encoded_policy;
static fc_encoding *delta_encoding;
static uint64_t deltas_received;
static bool small_ring; /* The ring is small enough for overruns. */

static uint32_t random_below(uint32_t n) { return (uint32_t)(fc_hash_next(&seed) >> 33) % n; }
static model_client *model_of(fc_client *c) { return FC_CONTAINER_OF(c, model_client, peer.client); }
static bool is_open(const model_client *g)
{
    return g->peer.remote_fd >= 0 && !g->peer.closed && !g->peer.client.closing;
}

static fc_slice channel_of(uint32_t topic)
{
    static char name[8];
    return (fc_slice){name, (size_t)snprintf(name, sizeof name, "t%u", topic)};
}

static uint32_t number_of(fc_slice message)
{
    return (uint32_t)strtoul(message.p + 2, NULL, 10); /* A topic is one digit, and a space ends the number. */
}

/* Insert the previous message's number, or 0, after the message's own number. */
static bool encode(void *arg, fc_slice message, fc_slice previous, bool is_shared, fc_grow *out)
{
    char head[40];
    CHECK(!previous.n || (is_shared && arg == &delta_encoding && previous.p[0] == message.p[0]));
    int n = snprintf(head, sizeof head, "%c %u %u ", message.p[0], number_of(message),
                     previous.n ? number_of(previous) : 0);
    return fc_grow_add(out, head, (size_t)n) && fc_grow_add(out, message.p, message.n);
}

static bool accepts(void *owner, void *filter, uint64_t position, fc_slice message) { return number_of(message) % 3; }

/* Advance the expected number past the publications that came from the history or that the filter rejects. */
static void skip_unsent(model_client *g, uint32_t topic, uint32_t end)
{
    expected *d = &g->expected[topic];
    while ((d->next <= d->history_end && has_offset[topic][d->next]) ||
           (g->custom[topic].filter && d->next < end && d->next % 3 == 0))
        d->next++;
}

/* Check a received message, "TOPIC NUMBER ...." or "reply NUMBER", against the model. */
static void check_message(peer *p, const char *text, size_t len)
{
    model_client *g = FC_CONTAINER_OF(p, model_client, peer);
    char head[32] = "";
    unsigned topic, number, base = 0;
    memcpy(head, text, len < sizeof head - 1 ? len : sizeof head - 1);
    if (sscanf(head, "reply %u", &number) == 1) {
        CHECK(number == g->replies_received++);
        return;
    }
    int fields = sscanf(head, "%u %u %u", &topic, &number, &base);
    CHECK(fields >= 2 && topic < TOPICS);
    expected *d = &g->expected[topic % TOPICS];
    CHECK((fields == 3) == (p->client.policy->encoding || g->custom[topic].encoding));
    CHECK(!base || (base == d->last && !(d->restart_at && number >= d->restart_at)));
    CHECK(!g->custom[topic].filter || number % 3);
    deltas_received += base > 0;
    d->last = number;
    if (d->restart_at && number >= d->restart_at) {
        d->next = d->restart_at;
        d->restart_at = d->left = 0;
    }
    CHECK(!d->left || g->replies_received <= d->left);
    skip_unsent(g, topic, number);
    if (number > d->next && d->allowed_gaps) {
        d->next = number;
        d->allowed_gaps--;
    }
    CHECK(number == d->next);
    d->next = number + 1;
}

static void send_reply(model_client *g)
{
    char text[32];
    int n = snprintf(text, sizeof text, "reply %u", g->replies_sent);
    if (fc_client_send(&g->peer.client, FC_WS_FIN | FC_WS_TEXT, text, (size_t)n) == 0)
        g->replies_sent++;
}

static void model_unsubscribe(model_client *g, uint32_t topic)
{
    expected *d = &g->expected[topic];
    if (!is_open(g))
        return;
    CHECK(fc_client_unsubscribe(&g->peer.client, d->slot) == d->live);
    if (d->live && !d->restart_at) {
        d->left = g->replies_sent;
        send_reply(g);
    }
    d->live = d->pending = false;
}

static void model_subscribe(model_client *g, uint32_t topic)
{
    expected *d = &g->expected[topic];
    if (d->live || d->restart_at) /* The model tracks only one resubscription at a time. */
        return;
    CHECK(fc_client_subscribe(&g->peer.client, channel_of(topic), &d->from) == 0);
    d->slot = d->from.slot;
    if (g->custom[topic].encoding || g->custom[topic].filter)
        CHECK(fc_client_customize(&g->peer.client, d->slot, &g->custom[topic]));
    d->live = d->pending = true;
    d->restart_at = published[topic] + 1;
}

/* Start delivery, sometimes as if the client had read the history after subscribing. */
static void follow(model_client *g, uint32_t topic)
{
    expected *d = &g->expected[topic];
    if (!d->pending || !is_open(g))
        return;
    d->pending = false;
    if (topic % 2 && d->from.epoch == epochs[topic] && random_below(2)) {
        d->history_end = published[topic];
        d->from.offset = offsets[topic];
    }
    fc_client_follow(&g->peer.client, d->slot, d->from.ring, d->from.offset);
}

/* Perform a random operation that an application may perform in a callback. */
static void random_callback_action(void)
{
    model_client *g = &clients[random_below(PEERS)];
    uint32_t topic = random_below(TOPICS);
    if (!is_open(g))
        return;
    switch (random_below(8)) {
    case 0:
        fc_client_close(&g->peer.client, 1000, S("bye"));
        break;
    case 1:
    case 2:
        model_unsubscribe(g, topic);
        break;
    case 3:
    case 4:
        model_subscribe(g, topic);
        break;
    case 5:
        send_reply(g);
        break;
    case 6:
        fc_client_pause(&g->peer.client);
        break;
    default:
        fc_client_resume(&g->peer.client);
    }
}

static void on_message(fc_client *c, int opcode, const char *p, size_t n)
{
    CHECK(opcode == FC_WS_TEXT && n == 4 && memcmp(p, "ping", 4) == 0);
    send_reply(model_of(c));
    if (random_below(4) == 0)
        random_callback_action();
}

static void on_overrun(fc_client *c)
{
    model_client *g = model_of(c);
    g->overrun++;
    CHECK(small_ring);
    for (uint32_t t = 0; t < TOPICS; t++)
        g->expected[t].allowed_gaps++;
    if (random_below(4) == 0)
        random_callback_action();
}

static void on_gap(void *owner, uint32_t slot)
{
    for (uint32_t t = 0; t < TOPICS; t++) {
        fc_channels_position where;
        CHECK(fc_channels_lookup(&x.outside, channel_of(t), 1, &where) == 0);
        if (where.epoch && where.slot == slot)
            CHECK(small_ring || (changes[t] && changes[t]--));
    }
    if (random_below(4) == 0)
        random_callback_action();
}

static void on_closed(fc_client *c, uint16_t code)
{
    model_client *g = model_of(c);
    g->peer.closed++;
    g->peer.code = code;
    if (random_below(4) == 0)
        random_callback_action();
}

static const fc_fanout_ops OPS = {.message = on_message,
                                  .overrun = on_overrun,
                                  .gap = on_gap,
                                  .closed = on_closed,
                                  .encode = encode,
                                  .accepts = accepts};

static void connect_client(model_client *g)
{
    static const fc_deflate_params deflate = {true, true, 15, 15};
    memset(g, 0, sizeof *g);
    for (uint32_t t = 0; t < TOPICS; t++)
        g->expected[t].next = UINT32_MAX;
    for (uint32_t t = random_below(2) * TOPICS; t < TOPICS; t++)
        g->custom[t] = (fc_custom_delivery){.encoding = random_below(2) ? delta_encoding : NULL,
                                            .filter = random_below(3) ? NULL : g};
    open_peer(&x, &g->peer, random_below(2) ? &no_pings : &encoded_policy, random_below(3) ? NULL : &deflate,
              random_below(2) ? 0 : 1, (fc_slice){NULL, 0});
}

/* Close the client, so that its memory can be reused. */
static void disconnect_client(model_client *g)
{
    if (!g->peer.closed)
        random_below(2) ? fc_conn_close(&g->peer.client.conn) : close_remote(&g->peer);
    run(&x, 1000);
    if (!g->peer.closed) /* A paused client does not notice the EOF. */
        fc_conn_close(&g->peer.client.conn);
    run(&x, 1000);
    CHECK(g->peer.closed == 1);
    close_remote(&g->peer);
}

static void publish_some(void)
{
    uint32_t topic = random_below(TOPICS);
    for (uint32_t n = random_below(8) ? random_below(4) : random_below(200); n > 0; n--) {
        int len = snprintf(filler, sizeof filler, "%u %u", topic, ++published[topic]);
        filler[len] = ' ';
        size_t size = random_below(10) ? 20 + random_below(100) : 20 + random_below(FILLER - 20);
        if (topic % 2 && random_below(50) == 0) {
            epochs[topic]++;
            changes[topic]++;
            offsets[topic] = 0;
        }
        bool counts = has_offset[topic][published[topic]] = topic % 2 && random_below(4);
        fc_channels_position where;
        const fc_publication p = {.before = {filler, size},
                                  .byte0 = FC_WS_FIN | FC_WS_TEXT,
                                  .epoch = epochs[topic],
                                  .offset = counts ? ++offsets[topic] : 0};
        CHECK(fc_channels_publish(&x.outside, channel_of(topic), &p, 1, &where) == 1);
        if (random_below(3) == 0)
            topic = random_below(TOPICS);
    }
}

static void step(void)
{
    model_client *g = &clients[random_below(PEERS)];
    uint32_t topic = random_below(TOPICS);
    if (!is_open(g)) {
        if (random_below(4) == 0) {
            disconnect_client(g);
            connect_client(g);
        }
        return;
    }
    switch (random_below(12)) {
    case 0:
    case 1:
    case 2:
        publish_some();
        break;
    case 3:
        model_subscribe(g, topic);
        break;
    case 4:
    case 5:
        follow(g, topic);
        break;
    case 6:
        if (random_below(4) == 0)
            model_unsubscribe(g, topic);
        break;
    case 7:
        g->read_delay = random_below(30);
        break;
    case 8:
        remote_send(&g->peer, FC_WS_FIN | FC_WS_TEXT, S("ping"));
        break;
    case 9:
        if (random_below(8) == 0)
            fc_client_close(&g->peer.client, 1000, S(""));
        break;
    default:
        run(&x, 1 + (int)random_below(3));
    }
    for (uint32_t i = 0; i < PEERS; i++)
        if (clients[i].read_delay)
            clients[i].read_delay--;
        else if (clients[i].peer.remote_fd >= 0)
            remote_read(&clients[i].peer, 1 + random_below(20000), check_message);
}

/* Start all subscriptions, read all output, and check that no message is missing. */
static void drain_and_verify(void)
{
    for (uint32_t i = 0; i < PEERS; i++)
        for (uint32_t t = 0; t < TOPICS; t++)
            follow(&clients[i], t);
    for (int quiet_rounds = 0; quiet_rounds < 3; quiet_rounds++) {
        run(&x, 1000);
        for (uint32_t i = 0; i < PEERS; i++) {
            if (is_open(&clients[i]))
                fc_client_resume(&clients[i].peer.client);
            while (clients[i].peer.remote_fd >= 0 && remote_read(&clients[i].peer, 1 << 16, check_message) > 0)
                quiet_rounds = 0;
        }
    }
    for (uint32_t i = 0; i < PEERS; i++) {
        model_client *g = &clients[i];
        if (!is_open(g))
            continue;
        CHECK(!g->peer.client.lagging && g->replies_received == g->replies_sent);
        for (uint32_t t = 0; t < TOPICS; t++) {
            expected *d = &g->expected[t];
            if (d->restart_at && d->live)
                d->next = d->restart_at;
            skip_unsent(g, t, published[t] + 1);
            if (d->live && !d->allowed_gaps)
                CHECK(d->next == published[t] + 1);
            if (!d->live)
                *d = (expected){.next = UINT32_MAX};
        }
    }
}

static void run_seed(uint64_t number, uint64_t ring, uint64_t budget_ns)
{
    seed = number;
    small_ring = ring < 1 << 20;
    memset(published, 0, sizeof published);
    memset(offsets, 0, sizeof offsets);
    memset(changes, 0, sizeof changes);
    for (uint32_t t = 0; t < TOPICS; t++)
        epochs[t] = 1;
    memset(filler, '.', sizeof filler);
    open_process(&x, ring, &OPS, budget_ns);
    fc_fanout_compress(x.fanout, 60);
    encoded_policy = no_pings;
    encoded_policy.encoding = fc_fanout_add_encoding(x.fanout, NULL, FC_WS_FIN | FC_WS_BINARY, false);
    delta_encoding = fc_fanout_add_encoding(x.fanout, &delta_encoding, FC_WS_FIN | FC_WS_TEXT, true);
    for (uint32_t t = 1; t < TOPICS; t += 2)
        CHECK(fc_channels_set_position(&x.outside, channel_of(t), 0, 1, 1) == 0);
    for (uint32_t i = 0; i < PEERS; i++)
        connect_client(&clients[i]);
    for (uint32_t round = 0; round < 3; round++) {
        for (uint32_t i = 0; i < 300; i++)
            step();
        drain_and_verify();
    }
    for (uint32_t i = 0; i < PEERS; i++)
        disconnect_client(&clients[i]);
    close_process(&x);
}

int main(void)
{
    const char *soak = getenv("FASTCORE_SOAK_SECONDS");
    uint64_t until = fc_monotonic_ns() + (uint64_t)((soak ? atof(soak) : 2) * 1e9);
    uint64_t number = check_seed(1), first = number;
    do {
        unsigned long before = check_failed;
        run_seed(number, number % 3 ? 64 << 20 : 64 << 10, number % 2 ? 1 : 2000000);
        if (check_failed > before) {
            printf("test_fanout_model: reproduce with FASTCORE_SEED=%lu\n", (unsigned long)number - 1);
            break;
        }
        number++;
    } while (fc_monotonic_ns() < until);
    printf("test_fanout_model: %lu seeds, %lu deltas\n", (unsigned long)(number - first),
           (unsigned long)deltas_received);
    return check_done("test_fanout_model");
}

/* Clients who come, go, subscribe, read slowly and get answers, by chance, against a model that knows what each of them
 * is due: all of it, once, in order. */
#include "fanout_test.h"
#include "fc/base/clock.h"

enum { PEERS = 10, TOPICS = 6, FILLER = 5000, PUBLISHED_MAX = 100000 };

/* What a client is due of a topic, numbers of publications. */
typedef struct due {
    uint32_t next;
    uint32_t again; /* where the subscription after the one that ended begins; 0: it has begun */
    uint32_t had;   /* of those with offsets he has got all up to this one from the history */
    uint32_t jumps; /* times that something may be missing */
    uint32_t left;  /* the answer behind which nothing comes of the subscription that ended */
    uint32_t slot;
    bool live;
    bool pending; /* entered, and does not follow yet */
    fc_channels_position from;
} due;

typedef struct guest {
    peer peer;
    due due[TOPICS];
    uint32_t asked, answered; /* messages for him alone */
    uint32_t patience;        /* rounds until he reads again */
    uint32_t overtaken;
} guest;

static process x;
static guest guests[PEERS];
static uint64_t seed;
static uint32_t published[TOPICS];
/* Of the odd topics, which have offsets: epoch, offset, epochs that nobody was told of, publications with an offset. */
static uint32_t epochs[TOPICS], offsets[TOPICS], changes[TOPICS];
static bool has_offset[TOPICS][PUBLISHED_MAX];
static char filler[FILLER];
static bool tight; /* the ring is so short that clients are overtaken */

static uint32_t roll(uint32_t n) { return (uint32_t)(fc_hash_next(&seed) >> 33) % n; }
static guest *guest_of(fc_client *c) { return FC_CONTAINER_OF(c, guest, peer.client); }
static bool is_open(const guest *g) { return g->peer.far >= 0 && !g->peer.closed && !g->peer.client.closing; }

static fc_slice channel_of(uint32_t topic)
{
    static char name[8];
    return (fc_slice){name, (size_t)snprintf(name, sizeof name, "t%u", topic)};
}

/* "TOPIC NUMBER ....", or "answer NUMBER" */
static void got(peer *p, const char *text, size_t len)
{
    guest *g = FC_CONTAINER_OF(p, guest, peer);
    char head[32] = "";
    unsigned topic, number;
    memcpy(head, text, len < sizeof head - 1 ? len : sizeof head - 1);
    if (sscanf(head, "answer %u", &number) == 1) {
        CHECK(number == g->answered++);
        return;
    }
    CHECK(sscanf(head, "%u %u", &topic, &number) == 2 && topic < TOPICS);
    due *d = &g->due[topic % TOPICS];
    if (d->again && number >= d->again) {
        d->next = d->again;
        d->again = d->left = 0;
    }
    CHECK(!d->left || g->answered <= d->left);
    while (d->next <= d->had && has_offset[topic][d->next])
        d->next++;
    if (number > d->next && d->jumps) {
        d->next = number;
        d->jumps--;
    }
    CHECK(number == d->next);
    d->next = number + 1;
}

static void say_hello(guest *g)
{
    char text[32];
    int n = snprintf(text, sizeof text, "answer %u", g->asked);
    if (fc_client_send(&g->peer.client, FC_WS_FIN | FC_WS_TEXT, text, (size_t)n) == 0)
        g->asked++;
}

static void leave(guest *g, uint32_t topic)
{
    due *d = &g->due[topic];
    if (!is_open(g))
        return;
    CHECK(fc_client_exit(&g->peer.client, d->slot) == d->live);
    if (d->live && !d->again) {
        d->left = g->asked;
        say_hello(g);
    }
    d->live = d->pending = false;
}

static void enter(guest *g, uint32_t topic)
{
    due *d = &g->due[topic];
    if (d->live || d->again) /* one end at a time is enough for the model */
        return;
    CHECK(fc_client_enter(&g->peer.client, channel_of(topic), &d->from) == 0);
    d->slot = d->from.slot;
    d->live = d->pending = true;
    d->again = published[topic] + 1;
}

/* He has read the history since he entered, or not. */
static void follow(guest *g, uint32_t topic)
{
    due *d = &g->due[topic];
    if (!d->pending || !is_open(g))
        return;
    d->pending = false;
    if (topic % 2 && d->from.epoch == epochs[topic] && roll(2)) {
        d->had = published[topic];
        d->from.offset = offsets[topic];
    }
    fc_client_follow(&g->peer.client, d->slot, d->from.ring, d->from.offset);
}

/* Anything that an application does when it is called. */
static void meddle(void)
{
    guest *g = &guests[roll(PEERS)];
    uint32_t topic = roll(TOPICS);
    if (!is_open(g))
        return;
    switch (roll(8)) {
    case 0:
        fc_client_close(&g->peer.client, 1000, S("bye"));
        break;
    case 1:
    case 2:
        leave(g, topic);
        break;
    case 3:
    case 4:
        enter(g, topic);
        break;
    case 5:
        say_hello(g);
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
    say_hello(guest_of(c));
    if (roll(4) == 0)
        meddle();
}

static void on_overtaken(fc_client *c)
{
    guest *g = guest_of(c);
    g->overtaken++;
    CHECK(tight);
    for (uint32_t t = 0; t < TOPICS; t++)
        g->due[t].jumps++;
    if (roll(4) == 0)
        meddle();
}

static void on_gap(void *owner, uint32_t slot)
{
    (void)owner;
    for (uint32_t t = 0; t < TOPICS; t++) {
        fc_channels_position where;
        CHECK(fc_channels_look(&x.outside, channel_of(t), 1, &where) == 0);
        if (where.epoch && where.slot == slot)
            CHECK(tight || (changes[t] && changes[t]--));
    }
    if (roll(4) == 0)
        meddle();
}

static void on_closed(fc_client *c, uint16_t code)
{
    guest *g = guest_of(c);
    g->peer.closed++;
    g->peer.code = code;
    if (roll(4) == 0)
        meddle();
}

static const fc_fanout_ops OPS = {.message = on_message, .overtaken = on_overtaken, .gap = on_gap, .closed = on_closed};

static void come(guest *g)
{
    static const fc_deflate_params deflate = {true, true, 15, 15};
    memset(g, 0, sizeof *g);
    for (uint32_t t = 0; t < TOPICS; t++)
        g->due[t].next = UINT32_MAX;
    open_peer(&x, &g->peer, &quiet, roll(3) ? NULL : &deflate, roll(2) ? 0 : 1, (fc_slice){NULL, 0});
}

/* Whatever is left of him; his memory is free again. */
static void go(guest *g)
{
    if (!g->peer.closed)
        roll(2) ? fc_conn_close(&g->peer.client.conn) : close_far(&g->peer);
    run(&x, 1000);
    if (!g->peer.closed) /* paused: he has not seen the end */
        fc_conn_close(&g->peer.client.conn);
    run(&x, 1000);
    CHECK(g->peer.closed == 1);
    close_far(&g->peer);
}

static void publish_some(void)
{
    uint32_t topic = roll(TOPICS);
    for (uint32_t n = roll(8) ? roll(4) : roll(200); n > 0; n--) {
        int len = snprintf(filler, sizeof filler, "%u %u", topic, ++published[topic]);
        filler[len] = ' ';
        size_t size = roll(10) ? 20 + roll(100) : 20 + roll(FILLER - 20);
        if (topic % 2 && roll(50) == 0) {
            epochs[topic]++;
            changes[topic]++;
            offsets[topic] = 0;
        }
        bool counts = has_offset[topic][published[topic]] = topic % 2 && roll(4);
        fc_channels_position where;
        const fc_publication p = {.before = {filler, size},
                                  .byte0 = FC_WS_FIN | FC_WS_TEXT,
                                  .epoch = epochs[topic],
                                  .offset = counts ? ++offsets[topic] : 0};
        CHECK(fc_channels_publish(&x.outside, channel_of(topic), &p, 1, &where) == 1);
        if (roll(3) == 0)
            topic = roll(TOPICS);
    }
}

static void step(void)
{
    guest *g = &guests[roll(PEERS)];
    uint32_t topic = roll(TOPICS);
    if (!is_open(g)) {
        if (roll(4) == 0) {
            go(g);
            come(g);
        }
        return;
    }
    switch (roll(12)) {
    case 0:
    case 1:
    case 2:
        publish_some();
        break;
    case 3:
        enter(g, topic);
        break;
    case 4:
    case 5:
        follow(g, topic);
        break;
    case 6:
        if (roll(4) == 0)
            leave(g, topic);
        break;
    case 7:
        g->patience = roll(30);
        break;
    case 8:
        far_send(&g->peer, FC_WS_FIN | FC_WS_TEXT, S("ping"));
        break;
    case 9:
        if (roll(8) == 0)
            fc_client_close(&g->peer.client, 1000, S(""));
        break;
    default:
        run(&x, 1 + (int)roll(3));
    }
    for (uint32_t i = 0; i < PEERS; i++)
        if (guests[i].patience)
            guests[i].patience--;
        else if (guests[i].peer.far >= 0)
            far_read(&guests[i].peer, 1 + roll(20000), got);
}

/* Everybody follows and reads to the end. */
static void settle(void)
{
    for (uint32_t i = 0; i < PEERS; i++)
        for (uint32_t t = 0; t < TOPICS; t++)
            follow(&guests[i], t);
    for (int quiet_rounds = 0; quiet_rounds < 3; quiet_rounds++) {
        run(&x, 1000);
        for (uint32_t i = 0; i < PEERS; i++) {
            if (is_open(&guests[i]))
                fc_client_resume(&guests[i].peer.client);
            while (guests[i].peer.far >= 0 && far_read(&guests[i].peer, 1 << 16, got) > 0)
                quiet_rounds = 0;
        }
    }
    for (uint32_t i = 0; i < PEERS; i++) {
        guest *g = &guests[i];
        if (!is_open(g))
            continue;
        CHECK(!g->peer.client.lagging && g->answered == g->asked);
        for (uint32_t t = 0; t < TOPICS; t++) {
            due *d = &g->due[t];
            if (d->again && d->live)
                d->next = d->again;
            while (d->next <= d->had && has_offset[t][d->next])
                d->next++;
            if (d->live && !d->jumps)
                CHECK(d->next == published[t] + 1);
            if (!d->live)
                *d = (due){.next = UINT32_MAX};
        }
    }
}

static void play(uint64_t number, uint64_t ring, uint64_t budget_ns)
{
    seed = number;
    tight = ring < 1 << 20;
    memset(published, 0, sizeof published);
    memset(offsets, 0, sizeof offsets);
    memset(changes, 0, sizeof changes);
    for (uint32_t t = 0; t < TOPICS; t++)
        epochs[t] = 1;
    memset(filler, '.', sizeof filler);
    open_process(&x, ring, &OPS, budget_ns);
    fc_fanout_compress(x.fanout, 60);
    for (uint32_t t = 1; t < TOPICS; t += 2)
        CHECK(fc_channels_move(&x.outside, channel_of(t), 0, 1, 1) == 0);
    for (uint32_t i = 0; i < PEERS; i++)
        come(&guests[i]);
    for (uint32_t round = 0; round < 3; round++) {
        for (uint32_t i = 0; i < 300; i++)
            step();
        settle();
    }
    for (uint32_t i = 0; i < PEERS; i++)
        go(&guests[i]);
    close_process(&x);
}

int main(void)
{
    const char *soak = getenv("FASTCORE_SOAK_SECONDS"), *only = getenv("FASTCORE_SEED");
    uint64_t until = fc_monotonic_ns() + (uint64_t)((soak ? atof(soak) : 2) * 1e9);
    uint64_t number = only ? strtoull(only, NULL, 10) : 1, first = number;
    do {
        unsigned long before = check_failed;
        play(number, number % 3 ? 64 << 20 : 64 << 10, number % 2 ? 1 : 2000000);
        if (check_failed > before) {
            printf("test_fanout_model: again with FASTCORE_SEED=%lu\n", (unsigned long)number);
            break;
        }
        number++;
    } while (!only && fc_monotonic_ns() < until);
    printf("test_fanout_model: %lu games\n", (unsigned long)(number - first));
    return check_done("test_fanout_model");
}

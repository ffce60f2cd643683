/* Channels against a log of what was published: operations of three bytes (which, channel, how much). A reader that
 * looks now and then finds each record of a channel somebody has entered, whole and in order, or that it was overtaken;
 * what history has of an offset is what was published under it. */
#include <stdlib.h>
#include <string.h>

#include "fc/proto/websocket.h"
#include "fc/shm/channels.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { CHANNELS = 8, OPERATIONS = 1000, PAYLOAD_MAX = 8192 - 4, HISTORY = 4 };

typedef struct said {
    uint32_t channel, epoch, len;
    uint64_t offset;
} said;

typedef struct world {
    fc_channels c;
    fc_channels_position where[CHANNELS];        /* epoch 0: there is no such channel */
    uint64_t version[CHANNELS], began[CHANNELS]; /* began: entries of this epoch lie behind it */
    bool entered[CHANNELS];
    said log[OPERATIONS];
    uint32_t written, read;
    uint64_t at;
} world;

static char payload[PAYLOAD_MAX];

static void must(bool what)
{
    if (!what)
        abort();
}

static fc_slice name_of(const uint32_t *channel) { return (fc_slice){(const char *)channel, sizeof *channel}; }

/* Every byte tells whose it is. */
static fc_slice payload_of(const said *s)
{
    memset(payload, (int)(s->channel * 31 + s->offset * 7 + s->len), s->len);
    return (fc_slice){payload, s->len};
}

static void publish(world *w, uint32_t k, uint8_t how, uint32_t len, uint64_t version)
{
    fc_channels_position *known = &w->where[k], now;
    bool keeps = how & 1, counts = keeps || (known->epoch && how & 2);
    uint64_t offset = counts ? known->offset + 1 : 0;
    said s = {.channel = k, .len = len, .offset = offset};
    fc_publication p = {.before = payload_of(&s),
                        .byte0 = FC_WS_FIN | FC_WS_TEXT,
                        .history_ms = 1000,
                        .history = keeps ? HISTORY : 0,
                        .version = version,
                        .offset = keeps ? 0 : offset};
    bool is_new = !version || version > w->version[k];
    must(fc_channels_publish(&w->c, name_of(&k), &p, 1, &now) == is_new);
    if (is_new && version)
        w->version[k] = version;
    if (is_new && counts)
        known->offset = offset;
    must(now.offset == known->offset && (!known->epoch || now.epoch == known->epoch));
    if (keeps || known->epoch || version)
        must(now.epoch != 0);
    known->epoch = now.epoch;
    s.epoch = now.epoch;
    if (is_new && !keeps)
        w->began[k] = known->offset; /* given by somebody else: not kept */
    if (is_new && w->entered[k])
        w->log[w->written++] = s;
}

static void read_record(world *w)
{
    const fc_channels_record *r = fc_channels_at(&w->c, w->at);
    if (fc_channels_kept(&w->c) > w->at) {
        w->at = fc_channels_written(&w->c);
        w->read = w->written;
        return;
    }
    w->at += r->size;
    if (r->slot == FC_CHANNELS_PADDING)
        return;
    must(w->read < w->written);
    const said *s = &w->log[w->read++];
    must(r->slot == w->where[s->channel].slot && r->offset == s->offset && r->epoch == s->epoch);
    size_t head = fc_ws_head_size(s->len, false);
    must(r->frame == (s->len == UINT32_MAX ? 0 : head + s->len));
    must(r->frame == 0 || memcmp((const char *)(r + 1) + head, payload_of(s).p, s->len) == 0);
}

static void check_history(const world *w, uint32_t k)
{
    fc_grow out;
    fc_grow_init(&out, SIZE_MAX);
    for (uint64_t at = w->began[k] + 1; at <= w->where[k].offset; at++) {
        out.len = 0;
        if (!fc_channels_entry(&w->c, name_of(&k), w->where[k].epoch, at, 1, &out))
            continue;
        said s = {.channel = k, .len = (uint32_t)out.len, .offset = at};
        must(out.len == 0 || memcmp(out.p, payload_of(&s).p, out.len) == 0);
    }
    fc_grow_reset(&out, 0);
}

static void operate(world *w, uint8_t op, uint8_t a, uint8_t b)
{
    uint32_t k = a % CHANNELS, len = (uint32_t)b * b * b % PAYLOAD_MAX;
    fc_channels_position *known = &w->where[k], now;
    switch (op % 8) {
    case 0:
    case 1:
        publish(w, k, a >> 3, len, 0);
        break;
    case 2:
        publish(w, k, a >> 3, len, 1 + (a >> 5));
        break;
    case 3:
        must(fc_channels_enter(&w->c, name_of(&k), 1, &now) == 0 && now.epoch && now.offset == known->offset);
        must(!known->epoch || known->epoch == now.epoch);
        *known = now;
        w->entered[k] = true;
        break;
    case 4:
        if (w->entered[k])
            fc_channels_exit(&w->c, known->slot);
        w->entered[k] = false;
        break;
    case 5:
        must(fc_channels_forget(&w->c, name_of(&k), 1) == 0 && fc_channels_look(&w->c, name_of(&k), 1, &now) == 0);
        must(now.offset == 0 && (known->epoch ? now.epoch && now.epoch != known->epoch : !now.epoch));
        known->epoch = now.epoch;
        known->offset = w->version[k] = w->began[k] = 0;
        break;
    case 6:
        must(fc_channels_move(&w->c, name_of(&k), b, 1 + a, 1) == 0);
        if (w->entered[k] && (known->offset != b || known->epoch != 1u + a))
            w->log[w->written++] = (said){.channel = k, .epoch = 1 + a, .len = UINT32_MAX, .offset = b};
        known->offset = w->began[k] = b;
        known->epoch = 1 + a;
        break;
    default:
        for (uint32_t n = a; n > 0 && w->at < fc_channels_written(&w->c); n--)
            read_record(w);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const fc_channels_options o = {.ring = 65536, .channels = 64};
    static const fc_cache_options shelf = {
        .capacity = 64 << 10, .item_max = 9000, .shards = 1, .block = 256, .tag_slots = 8, .key = {1, 2}};
    static _Alignas(4096) char memory[256 << 10], room[256 << 10];
    static world w;
    if (size > 3 * OPERATIONS)
        return 0;
    fc_cache history;
    memset(memory, 0, fc_channels_size(&o));
    memset(room, 0, fc_cache_size(&shelf));
    memset(&w, 0, sizeof w);
    must(fc_cache_size(&shelf) <= sizeof room && fc_cache_open(&history, room, sizeof room, &shelf) == 0);
    must(fc_channels_open(&w.c, memory, sizeof memory, &o, &history) == 0 && fc_channels_join(&w.c) == 0);
    for (size_t at = 0; at + 3 <= size; at += 3) {
        operate(&w, data[at], data[at + 1], data[at + 2]);
        check_history(&w, data[at + 1] % CHANNELS);
    }
    while (w.at < fc_channels_written(&w.c))
        read_record(&w);
    must(w.read == w.written);
    fc_channels_leave(&w.c);
    return 0;
}

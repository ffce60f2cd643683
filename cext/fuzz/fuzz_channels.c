/* Fuzzes channels against a log of publications. Each operation is three bytes: opcode, channel and size. Unless the
 * ring overruns, the reader must see all records of subscribed channels intact and in order. History must match what
 * was published. */
#include <stdlib.h>
#include <string.h>

#include "fc/proto/websocket.h"
#include "fc/shm/channels.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { CHANNELS = 8, OPERATIONS = 1000, PAYLOAD_MAX = 8192 - 4, HISTORY = 4 };

typedef struct publication {
    uint32_t channel, epoch, len;
    uint64_t offset;
} publication;

typedef struct fuzz_state {
    fc_channels c;
    fc_channels_position positions[CHANNELS];            /* The epoch is 0 if the channel does not exist. */
    uint64_t version[CHANNELS], history_start[CHANNELS]; /* History is checked only after the offset history_start. */
    bool subscribed[CHANNELS];
    publication log[OPERATIONS];
    uint32_t written, read;
    uint64_t at;
} fuzz_state;

static char payload[PAYLOAD_MAX];

static void require(bool condition)
{
    if (!condition)
        abort();
}

static fc_slice name_of(const uint32_t *channel) { return (fc_slice){(const char *)channel, sizeof *channel}; }

/* Generate a payload that depends on the publication's channel, offset and length. */
static fc_slice payload_of(const publication *s)
{
    memset(payload, (int)(s->channel * 31 + s->offset * 7 + s->len), s->len);
    return (fc_slice){payload, s->len};
}

static void publish(fuzz_state *w, uint32_t k, uint8_t flags, uint32_t len, uint64_t version)
{
    fc_channels_position *expected = &w->positions[k], actual;
    bool has_history = flags & 1, has_offset = has_history || (expected->epoch && flags & 2);
    uint64_t offset = has_offset ? expected->offset + 1 : 0;
    publication s = {.channel = k, .len = len, .offset = offset};
    fc_publication p = {.before = payload_of(&s),
                        .byte0 = FC_WS_FIN | FC_WS_TEXT,
                        .history_ms = 1000,
                        .history = has_history ? HISTORY : 0,
                        .version = version,
                        .offset = has_history ? 0 : offset};
    if (has_history && flags & 2)
        p.shared = fc_channels_share(&w->c, &p, 1);
    bool is_new = !version || version > w->version[k];
    require(fc_channels_publish(&w->c, name_of(&k), &p, 1, &actual) == is_new);
    if (is_new && version)
        w->version[k] = version;
    if (is_new && has_offset)
        expected->offset = offset;
    require(actual.offset == expected->offset && (!expected->epoch || actual.epoch == expected->epoch));
    if (has_history || expected->epoch || version)
        require(actual.epoch != 0);
    expected->epoch = actual.epoch;
    s.epoch = actual.epoch;
    if (is_new && !has_history)
        w->history_start[k] = expected->offset; /* This publication is not stored in the history. */
    if (is_new && w->subscribed[k])
        w->log[w->written++] = s;
}

static void read_record(fuzz_state *w)
{
    const fc_channels_record *r = fc_channels_at(&w->c, w->at);
    if (fc_channels_oldest_valid(&w->c) > w->at) {
        w->at = fc_channels_written(&w->c);
        w->read = w->written;
        return;
    }
    w->at += r->size;
    if (r->slot == FC_CHANNELS_PADDING)
        return;
    require(w->read < w->written);
    const publication *s = &w->log[w->read++];
    require(r->slot == w->positions[s->channel].slot && r->offset == s->offset && r->epoch == s->epoch);
    size_t head = fc_ws_head_size(s->len, false);
    require(r->frame == (s->len == UINT32_MAX ? 0 : head + s->len));
    require(r->frame == 0 || memcmp((const char *)(r + 1) + head, payload_of(s).p, s->len) == 0);
}

static void check_history(const fuzz_state *w, uint32_t k)
{
    fc_grow out;
    fc_grow_init(&out, SIZE_MAX);
    for (uint64_t at = w->history_start[k] + 1; at <= w->positions[k].offset; at++) {
        out.len = 0;
        if (!fc_channels_entry(&w->c, name_of(&k), w->positions[k].epoch, at, 1, &out))
            continue;
        publication s = {.channel = k, .len = (uint32_t)out.len, .offset = at};
        require(out.len == 0 || memcmp(out.p, payload_of(&s).p, out.len) == 0);
    }
    fc_grow_reset(&out, 0);
}

static void apply_operation(fuzz_state *w, uint8_t op, uint8_t a, uint8_t b)
{
    uint32_t k = a % CHANNELS, len = (uint32_t)b * b * b % PAYLOAD_MAX;
    fc_channels_position *expected = &w->positions[k], actual;
    switch (op % 8) {
    case 0:
    case 1:
        publish(w, k, a >> 3, len, 0);
        break;
    case 2:
        publish(w, k, a >> 3, len, 1 + (a >> 5));
        break;
    case 3:
        require(fc_channels_subscribe(&w->c, name_of(&k), 1, &actual) == 0 && actual.epoch &&
                actual.offset == expected->offset);
        require(!expected->epoch || expected->epoch == actual.epoch);
        *expected = actual;
        w->subscribed[k] = true;
        break;
    case 4:
        if (w->subscribed[k])
            fc_channels_unsubscribe(&w->c, expected->slot);
        w->subscribed[k] = false;
        break;
    case 5:
        require(fc_channels_remove_history(&w->c, name_of(&k), 1) == 0 &&
                fc_channels_lookup(&w->c, name_of(&k), 1, &actual) == 0);
        require(actual.offset == expected->offset && actual.epoch == expected->epoch);
        require(!fc_channels_entry(&w->c, name_of(&k), actual.epoch, actual.offset, 1, NULL));
        break;
    case 6:
        require(fc_channels_set_position(&w->c, name_of(&k), b, 1 + a, 1) == 0);
        if (w->subscribed[k] && (expected->offset != b || expected->epoch != 1u + a))
            w->log[w->written++] = (publication){.channel = k, .epoch = 1 + a, .len = UINT32_MAX, .offset = b};
        expected->offset = w->history_start[k] = b;
        expected->epoch = 1 + a;
        break;
    default:
        for (uint32_t n = a; n > 0 && w->at < fc_channels_written(&w->c); n--)
            read_record(w);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const fc_channels_options o = {.ring = 65536, .channels = 64};
    static const fc_cache_options history_options = {
        .capacity = 64 << 10, .item_max = 9000, .shards = 1, .block = 256, .tag_slots = 8, .key = {1, 2}};
    static _Alignas(4096) char memory[256 << 10], history_memory[256 << 10];
    static fuzz_state w;
    if (size > 3 * OPERATIONS)
        return 0;
    fc_cache history;
    memset(memory, 0, fc_channels_size(&o));
    memset(history_memory, 0, fc_cache_size(&history_options));
    memset(&w, 0, sizeof w);
    require(fc_cache_size(&history_options) <= sizeof history_memory &&
            fc_cache_open(&history, history_memory, sizeof history_memory, &history_options) == 0);
    require(fc_channels_open(&w.c, memory, sizeof memory, &o, &history) == 0 && fc_channels_join(&w.c) == 0);
    for (size_t at = 0; at + 3 <= size; at += 3) {
        apply_operation(&w, data[at], data[at + 1], data[at + 2]);
        check_history(&w, data[at + 1] % CHANNELS);
    }
    while (w.at < fc_channels_written(&w.c))
        read_record(&w);
    require(w.read == w.written);
    fc_channels_leave(&w.c);
    return 0;
}

/* Fuzzes the fan-out with WebSocket client input. The first byte selects permessage-deflate and seeds the input
 * splitting and the application's actions. Messages must arrive in order regardless of splitting, without crashes or
 * leaks. */
#include "fc/base/hash.h"
#include "test/fanout/fanout_test.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { MESSAGES_MAX = 10000, MESSAGE_MAX = 65536 /* Must match fanout_test.h. */ };

static process x;
static uint64_t rng_state;
static uint64_t expected[MESSAGES_MAX];
static uint32_t known, seen;
static peer client;

static uint32_t random_below(uint32_t n) { return (uint32_t)(fc_hash_next(&rng_state) >> 33) % n; }

static void must(bool condition)
{
    if (!condition)
        abort();
}

static uint64_t fingerprint(int opcode, const char *p, size_t n)
{
    static const fc_hash_key key = {1, 2};
    return fc_hash(&key, p, n) + (uint64_t)opcode;
}

static void on_message(fc_client *c, int opcode, const char *p, size_t n)
{
    must(seen < known && expected[seen] == fingerprint(opcode, p, n));
    seen++;
    switch (random_below(12)) {
    case 0:
        fc_client_pause(c);
        break;
    case 1:
        fc_client_send(c, FC_WS_FIN | (uint8_t)opcode, p, n);
        break;
    case 2:
        subscribe(&client, S("news"));
        break;
    case 3:
        publish(&x, S("news"), S("something new, and long enough to be compressed"));
        break;
    case 4:
        if (random_below(20) == 0)
            fc_client_close(c, 1000, S("enough"));
        break;
    default:
        break;
    }
}

static void on_closed(fc_client *c, uint16_t code) { client.closed++; }

static void on_overrun(fc_client *c) { (void)c; }
static void on_gap(void *owner, uint32_t slot) { (void)owner, (void)slot; }

static const fc_fanout_ops OPS = {.message = on_message, .overrun = on_overrun, .gap = on_gap, .closed = on_closed};

/* Compute the expected messages by parsing the whole input, up to a Close frame or an error. */
static void parse_expected(const fc_deflate_params *deflate, const char *p, size_t n)
{
    const fc_ws_options o = {.masking = FC_WS_MASK_REQUIRED, .frame_max = MESSAGE_MAX, .message_max = MESSAGE_MAX};
    char *copy = malloc(n + 1);
    fc_ws_reader r;
    fc_ws_event ev;
    size_t at = 0, used;
    memcpy(copy, p, n);
    fc_ws_reader_init(&r, &o, deflate, 0);
    known = seen = 0;
    for (fc_ws_result result; (result = fc_ws_read(&r, copy + at, n - at, &used, &ev)) > 0 && known < MESSAGES_MAX;) {
        at += used;
        if (result == FC_WS_DATA)
            expected[known++] = fingerprint(ev.opcode, ev.p, ev.n);
        else if (ev.opcode == FC_WS_CLOSE)
            break;
    }
    fc_ws_reader_free(&r);
    free(copy);
}

static void got(peer *p, const char *text, size_t n) { (void)p, (void)text, (void)n; }

static void step(void)
{
    run(&x, 20);
    if (random_below(4))
        remote_read(&client, 65536, got);
    if (!client.closed && random_below(2))
        fc_client_resume(&client.client);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const fc_deflate_params params = {true, true, 15, 15};
    if (size < 2 || size > 20000)
        return 0;
    const fc_deflate_params *deflate = data[0] & 1 ? &params : NULL;
    const char *p = (const char *)data + 1;
    size_t n = size - 1, at;
    rng_state = data[0];
    parse_expected(deflate, p, n);
    open_process(&x, 1 << 16, &OPS, 1000);
    fc_fanout_compress(x.fanout, 20);
    at = random_below(2) ? 0 : random_below((uint32_t)n); /* Bytes that arrive together with the handshake. */
    open_peer(&x, &client, &no_pings, deflate, (int)random_below(2), (fc_slice){p, at});
    for (uint32_t rounds = 0; at < n && !client.closed && rounds < 20000; rounds++) {
        size_t piece = random_below(4) ? 1 + random_below(200) : n - at;
        ssize_t sent = send(client.remote_fd, p + at, piece < n - at ? piece : n - at, MSG_NOSIGNAL);
        if (sent > 0)
            at += (size_t)sent;
        step();
    }
    for (int i = 0; i < 5000 && !client.closed && seen < known && !client.client.closing; i++)
        step();
    must(client.closed || client.client.closing || seen == known);
    if (!client.closed)
        fc_conn_close(&client.client.conn);
    run(&x, 100);
    must(client.closed == 1);
    close_remote(&client);
    close_process(&x);
    must(check_failed == 0);
    return 0;
}

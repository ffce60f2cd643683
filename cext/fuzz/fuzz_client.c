/* What a WebSocket client can send to the fan-out. Byte 0: permessage-deflate or not, and the dice for the sizes of the
 * pieces and for what the application does meanwhile: answers, pauses, closes. Messages are those of the stream, in
 * order, however it was cut; nothing crashes, and nothing is left behind. */
#include "fc/base/hash.h"
#include "test/fanout/fanout_test.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { MESSAGES_MAX = 10000, MESSAGE_MAX = 65536 /* as fanout_test.h has it */ };

static process x;
static uint64_t dice;
static uint64_t expected[MESSAGES_MAX];
static uint32_t known, seen;
static peer guest;

static uint32_t roll(uint32_t n) { return (uint32_t)(fc_hash_next(&dice) >> 33) % n; }

static void must(bool what)
{
    if (!what)
        abort();
}

static uint64_t print_of(int opcode, const char *p, size_t n)
{
    static const fc_hash_key key = {1, 2};
    return fc_hash(&key, p, n) + (uint64_t)opcode;
}

static void on_message(fc_client *c, int opcode, const char *p, size_t n)
{
    must(seen < known && expected[seen] == print_of(opcode, p, n));
    seen++;
    switch (roll(12)) {
    case 0:
        fc_client_pause(c);
        break;
    case 1:
        fc_client_send(c, FC_WS_FIN | (uint8_t)opcode, p, n);
        break;
    case 2:
        subscribe(&guest, S("news"));
        break;
    case 3:
        publish(&x, S("news"), S("something new, and long enough to be compressed"));
        break;
    case 4:
        if (roll(20) == 0)
            fc_client_close(c, 1000, S("enough"));
        break;
    default:
        break;
    }
}

static void on_closed(fc_client *c, uint16_t code)
{
    (void)c, (void)code;
    guest.closed++;
}

static void on_overtaken(fc_client *c) { (void)c; }
static void on_gap(void *owner, uint32_t slot) { (void)owner, (void)slot; }

static const fc_fanout_ops OPS = {.message = on_message, .overtaken = on_overtaken, .gap = on_gap, .closed = on_closed};

/* All messages up to the Close frame or the error. */
static void read_alone(const fc_deflate_params *deflate, const char *p, size_t n)
{
    const fc_ws_options o = {.masking = FC_WS_MASK_REQUIRED, .frame_max = MESSAGE_MAX, .message_max = MESSAGE_MAX};
    char *copy = malloc(n + 1);
    fc_ws_reader r;
    fc_ws_event ev;
    size_t at = 0, used;
    memcpy(copy, p, n);
    fc_ws_reader_init(&r, &o, deflate, 0);
    known = seen = 0;
    for (fc_ws_answer answer; (answer = fc_ws_read(&r, copy + at, n - at, &used, &ev)) > 0 && known < MESSAGES_MAX;) {
        at += used;
        if (answer == FC_WS_DATA)
            expected[known++] = print_of(ev.opcode, ev.p, ev.n);
        else if (ev.opcode == FC_WS_CLOSE)
            break;
    }
    fc_ws_reader_free(&r);
    free(copy);
}

static void got(peer *p, const char *text, size_t n) { (void)p, (void)text, (void)n; }

static void turn(void)
{
    run(&x, 20);
    if (roll(4))
        far_read(&guest, 65536, got);
    if (!guest.closed && roll(2))
        fc_client_resume(&guest.client);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const fc_deflate_params params = {true, true, 15, 15};
    if (size < 2 || size > 20000)
        return 0;
    const fc_deflate_params *deflate = data[0] & 1 ? &params : NULL;
    const char *p = (const char *)data + 1;
    size_t n = size - 1, at;
    dice = data[0];
    read_alone(deflate, p, n);
    open_process(&x, 1 << 16, &OPS, 1000);
    fc_fanout_compress(x.fanout, 20);
    at = roll(2) ? 0 : roll((uint32_t)n); /* what was read behind the handshake */
    open_peer(&x, &guest, &quiet, deflate, (int)roll(2), (fc_slice){p, at});
    for (uint32_t rounds = 0; at < n && !guest.closed && rounds < 20000; rounds++) {
        size_t piece = roll(4) ? 1 + roll(200) : n - at;
        ssize_t sent = send(guest.far, p + at, piece < n - at ? piece : n - at, MSG_NOSIGNAL);
        if (sent > 0)
            at += (size_t)sent;
        turn();
    }
    for (int i = 0; i < 5000 && !guest.closed && seen < known && !guest.client.closing; i++)
        turn();
    must(guest.closed || guest.client.closing || seen == known);
    if (!guest.closed)
        fc_conn_close(&guest.client.conn);
    run(&x, 100);
    must(guest.closed == 1);
    close_far(&guest);
    close_process(&x);
    must(check_failed == 0);
    return 0;
}

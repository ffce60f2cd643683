/* Tests of the HTTP/1.1 server. */
#include <arpa/inet.h>
#include <netinet/in.h>

#include "server_fixture.h"

#define HELLO "GET /hello HTTP/1.1\r\nHost: x\r\n\r\n"
#define ECHO_HEAD(n) "POST /echo HTTP/1.1\r\nHost: x\r\nContent-Length: " n "\r\n\r\n"
#define CHUNKED(path) "POST " path " HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"

static void test_pipelined_requests_are_served_until_connection_close(void)
{
    fc_http_settings s = small_settings();
    start(&s);
    client c = dial();
    send_and_settle(&c, HELLO);
    CHECK(count(&c, "200 X") == 1 && server.stats.idle == 1);
    send_and_settle(&c, HELLO HELLO HELLO "GET /big HTTP/1.1\r\nHost: x\r\n\r\n" HELLO);
    CHECK(requests == 6 && count(&c, "200 X") == 6 && count(&c, "keep-alive") == 6);
    CHECK(!c.eof);
    send_and_settle(&c, "GET /hello HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n" HELLO);
    CHECK(requests == 7 && count(&c, "Connection: close") == 1);
    wait_eof(&c);
    CHECK(!c.reset);
    hang_up(&c);
    stop();
}

static void test_responses_are_the_same_however_the_requests_are_split_across_reads(void)
{
    fc_http_settings s = small_settings();
    start(&s);
    static const char input[] =
        HELLO ECHO_HEAD("5") "12345" CHUNKED("/echo") "3;x=y\r\nabc\r\n4\r\ndefg\r\n0\r\nA: b\r\nC: d\r\n\r\n" HELLO;
    size_t len = sizeof input - 1;
    client whole = dial();
    send_and_settle(&whole, input);
    CHECK(count(&whole, "200 X") == 4);
    for (size_t cut = 1; cut < len; cut++) {
        client c = dial();
        send_all(&c, input, cut);
        settle(&c);
        send_all(&c, input + cut, len - cut);
        settle(&c);
        CHECK(c.n == whole.n && memcmp(c.got, whole.got, c.n) == 0);
        hang_up(&c);
        run();
    }
    client drip = dial();
    for (size_t i = 0; i < len; i++) {
        send_all(&drip, input + i, 1);
        settle(&drip);
    }
    CHECK(drip.n == whole.n && memcmp(drip.got, whole.got, drip.n) == 0);
    CHECK(trailer_fields == 2 * (len + 1));
    hang_up(&drip);
    hang_up(&whole);
    stop();
}

static void test_large_headers_are_accepted_up_to_buffer_size(void)
{
    fc_http_settings s = small_settings();
    s.parse.head_bytes_max = 10 << 20; /* The server clamps this to its buffer size. */
    s.parse.target_bytes_max = 60000;
    start(&s);
    CHECK(server.settings.parse.head_bytes_max < FC_BUF_LARGE);
    static char head[70000];
    for (size_t n = 3000; n < 60000; n = n * 3 / 2) {
        client c = dial();
        int len = snprintf(head, sizeof head, "GET /hello?");
        memset(head + len, 'q', n);
        snprintf(head + len + n, sizeof head - (size_t)len - n, " HTTP/1.1\r\nHost: x\r\n\r\n" HELLO);
        for (size_t at = 0, total = strlen(head); at < total; at += 1000) {
            send_all(&c, head + at, total - at < 1000 ? total - at : 1000);
            settle(&c);
        }
        CHECK(count(&c, "200 X") == 2);
        hang_up(&c);
        run();
    }
    client c = dial();
    memset(head, 'q', sizeof head);
    memcpy(head, "GET /hello HTTP/1.1\r\nHost: x\r\nA: ", 33);
    send_all(&c, head, sizeof head);
    settle(&c);
    CHECK(last_status == 431 && refusals == 1);
    wait_eof(&c);
    CHECK(count(&c, "431 X") == 1 && !c.reset);
    hang_up(&c);
    stop();
}

static void test_bodies_are_read_unless_oversized_or_malformed(void)
{
    fc_http_settings s = small_settings();
    start(&s);
    client c = dial();
    static char block[300000];
    memset(block, 'b', sizeof block);
    send_and_settle(&c, ECHO_HEAD("300000"));
    send_all(&c, block, sizeof block);
    settle(&c);
    CHECK(count(&c, "300000") == 1 && body_bytes == 300000);
    send_and_settle(&c, CHUNKED("/echo"));
    for (int i = 0; i < 100; i++) {
        send_and_settle(&c, "3e8\r\n");
        send_all(&c, block, 1000);
        send_and_settle(&c, "\r\n");
    }
    send_and_settle(&c, "0\r\n\r\n");
    CHECK(count(&c, "100000") == 1);
    /* An oversized body is rejected by its Content-Length or, if chunked, while it is read. */
    send_and_settle(&c, ECHO_HEAD("1000001"));
    CHECK(last_status == 413);
    wait_eof(&c);
    hang_up(&c);
    c = dial();
    send_and_settle(&c, CHUNKED("/echo") "f423f\r\n"); /* 999,999 */
    for (int i = 0; i < 3; i++)
        send_all(&c, block, sizeof block);
    send_all(&c, block, 99999);
    send_and_settle(&c, "\r\n2\r\nab\r\n0\r\n\r\n");
    CHECK(failures == 1 && last_failure == FC_HTTP_BODY_TOO_LARGE && count(&c, "413 X") == 1);
    wait_eof(&c);
    hang_up(&c);
    c = dial();
    send_and_settle(&c, CHUNKED("/echo") "3\r\nabcX");
    CHECK(failures == 2 && last_failure == FC_HTTP_BODY_MALFORMED && count(&c, "400 X") == 1);
    wait_eof(&c);
    hang_up(&c);
    c = dial();
    send_and_settle(&c, CHUNKED("/echo") "3\r\nabc\r\n0\r\nBad Name: x\r\n\r\n");
    CHECK(failures == 3 && last_failure == FC_HTTP_BODY_MALFORMED);
    wait_eof(&c);
    hang_up(&c);
    stop();
}

static void test_connection_is_closed_if_the_handler_ignores_a_long_request_body_but_not_a_short_one(void)
{
    fc_http_settings s = small_settings();
    start(&s);
    client c = dial();
    static char block[200000];
    /* A short body is discarded in either framing, and the connection stays open. */
    send_and_settle(&c, "POST /unread HTTP/1.1\r\nHost: x\r\nContent-Length: 10\r\n\r\n0123456789" HELLO);
    CHECK(count(&c, "200 X") == 2);
    send_and_settle(&c, CHUNKED("/unread") "5\r\n01234\r\n5\r\n56789\r\n0\r\n\r\n" HELLO);
    CHECK(count(&c, "200 X") == 4 && !c.eof && body_bytes == 0);
    /* A long chunked body is detected only while it is discarded. */
    send_and_settle(&c, CHUNKED("/unread") "30d40\r\n");
    CHECK(count(&c, "200 X") == 5);
    send_all(&c, block, sizeof block);
    settle(&c);
    wait_eof(&c);
    CHECK(!c.reset);
    hang_up(&c);
    /* A long Content-Length body gets Connection: close. */
    c = dial();
    send_and_settle(&c, "POST /unread HTTP/1.1\r\nHost: x\r\nContent-Length: 200000\r\n\r\n");
    CHECK(count(&c, "Connection: close") == 1);
    send_all(&c, block, 100000);
    settle(&c);
    wait_eof(&c);
    CHECK(!c.reset && count(&c, "not read") == 1);
    hang_up(&c);
    stop();
}

static void test_100_continue_is_sent_only_if_the_handler_reads_the_request_body(void)
{
    fc_http_settings s = small_settings();
    start(&s);
    client c = dial();
    send_and_settle(&c, "POST /continue HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\nExpect: 100-continue\r\n\r\n");
    CHECK(count(&c, "HTTP/1.1 100 Continue\r\n\r\n") == 1 && count(&c, "200 X") == 0);
    send_and_settle(&c, "abc");
    CHECK(count(&c, "200 X") == 1 && count(&c, "100 Continue") == 1);
    /* Without 100 Continue the body may never arrive, so the connection cannot be reused. */
    send_and_settle(&c, "POST /unread HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\nExpect: 100-continue\r\n\r\n");
    CHECK(count(&c, "not read") == 1 && count(&c, "Connection: close") == 1 && count(&c, "100 Continue") == 1);
    wait_eof(&c);
    hang_up(&c);
    stop();
}

static void test_client_upload_stalls_while_the_handler_pauses_reading_the_request_body(void)
{
    fc_http_settings s = small_settings();
    start(&s);
    client c = dial();
    pause_bodies = true;
    static char block[900000];
    send_and_settle(&c, ECHO_HEAD("900000"));
    size_t at = 0;
    for (int i = 0; i < 50; i++) {
        ssize_t n = send(c.fd, block + at, sizeof block - at, MSG_NOSIGNAL);
        if (n > 0)
            at += (size_t)n;
        run();
    }
    CHECK(at < sizeof block); /* The client can only fill the socket buffers. */
    CHECK(body_bytes <= FC_BUF_LARGE && fc_bufpool_in_use(loop->bufs) <= 3 * 65536);
    unsigned rounds = 0;
    while (at < sizeof block || parked) {
        ssize_t n = at < sizeof block ? send(c.fd, block + at, sizeof block - at, MSG_NOSIGNAL) : 0;
        if (n > 0)
            at += (size_t)n;
        fc_http_req *req = parked;
        parked = NULL;
        if (req)
            fc_http_resume(req);
        run();
        if (++rounds > 10000)
            break;
    }
    settle(&c);
    CHECK(count(&c, "900000") == 1);
    hang_up(&c);
    stop();
}

static void test_half_closed_client_receives_responses(void)
{
    fc_http_settings s = small_settings();
    start(&s);
    client c = dial();
    send_text(&c, HELLO HELLO);
    shutdown(c.fd, SHUT_WR);
    settle(&c);
    CHECK(count(&c, "200 X") == 2 && c.eof);
    hang_up(&c);
    c = dial(); /* A delayed response. */
    send_text(&c, "GET /wait HTTP/1.1\r\nHost: x\r\n\r\n");
    shutdown(c.fd, SHUT_WR);
    settle(&c);
    CHECK(parked && !c.eof);
    respond(parked, 200, big, BIG, true);
    settle(&c);
    CHECK(count(&c, "200 X") == 1 && c.eof && c.n > BIG);
    hang_up(&c);
    c = dial(); /* EOF within the headers, then within the body. */
    send_and_settle(&c, "GET /he");
    shutdown(c.fd, SHUT_WR);
    settle(&c);
    CHECK(c.eof && c.n == 0);
    hang_up(&c);
    c = dial();
    send_and_settle(&c, ECHO_HEAD("10") "123");
    shutdown(c.fd, SHUT_WR);
    settle(&c);
    CHECK(c.eof && failures == 1 && last_failure == FC_HTTP_CLIENT_CLOSED);
    hang_up(&c);
    stop();
}

static void test_pipelining_pauses_while_output_queue_is_full(void)
{
    fc_http_settings s = small_settings();
    s.out_high = 64 * 1024;
    s.out_low = 16 * 1024;
    start(&s);
    client c = dial();
    int small = 4096;
    setsockopt(c.fd, SOL_SOCKET, SO_RCVBUF, &small, sizeof small);
    enum { N = 100 };
    for (int i = 0; i < N; i++)
        send_text(&c, "GET /big HTTP/1.1\r\nHost: x\r\n\r\n");
    run(); /* The output stays bounded while the client does not read. */
    CHECK(requests < N && server.conns->conn.out.bytes < s.out_high + 2 * BIG);
    settle(&c);
    CHECK(requests == N && count(&c, "200 X") == N);
    hang_up(&c);
    stop();
}

static void test_paused_pipelined_requests_are_served_once_the_queued_responses_are_sent(void)
{
    fc_http_settings s = small_settings();
    s.out_high = 15000; /* Two responses reach this, but the socket accepts all of them at once. */
    s.out_low = 1000;
    start(&s);
    client c = dial();
    int large = 4 << 20;
    setsockopt(server.conns->conn.io.fd, SOL_SOCKET, SO_SNDBUF, &large, sizeof large);
#define GET_BIG "GET /big HTTP/1.1\r\nHost: x\r\n\r\n"
    send_text(&c, GET_BIG GET_BIG GET_BIG GET_BIG GET_BIG GET_BIG GET_BIG GET_BIG);
    run();
    CHECK(requests == 8);
    settle(&c);
    CHECK(count(&c, "200 X") == 8);
    hang_up(&c);
    stop();
}

static void test_non_reading_client_hits_write_timeout(void)
{
    fc_http_settings s = small_settings();
    s.write_timeout_ms = 60;
    s.out_high = 128 * 1024;
    s.out_low = 32 * 1024;
    start(&s);
    client c = dial();
    send_text(&c, "GET /flood HTTP/1.1\r\nHost: x\r\n\r\n");
    run();
    CHECK(parked);
    while (!fc_http_full(parked)) {
        fc_http_send(parked, NULL, big, BIG);
        fc_http_flush(parked);
    }
    CHECK(server.conns->conn.out.bytes < s.out_high + BIG);
    for (int i = 0; i < 200 && !failures; i++)
        fc_loop_run(loop, 20, BUDGET);
    CHECK(failures == 1 && last_failure == FC_HTTP_WRITE_TIMEOUT);
    run();
    CHECK(server.stats.open == 0);
    hang_up(&c);
    stop();
}

static void test_slow_reader_does_not_time_out(void)
{
    fc_http_settings s = small_settings();
    s.write_timeout_ms = 150;
    s.idle_timeout_ms = 30; /* Shorter than the download, which must not count as idle time. */
    s.out_high = 128 * 1024;
    s.out_low = 32 * 1024;
    start(&s);
    client c = dial();
    send_text(&c, "GET /flood HTTP/1.1\r\nHost: x\r\n\r\n");
    run();
    size_t sent = 0;
    while (!fc_http_full(parked)) {
        fc_http_send(parked, NULL, big, BIG);
        fc_http_flush(parked);
        sent += BIG;
    }
    fc_http_end(parked, true);
    size_t taken = 0;
    static char scratch[40000];
    while (taken < sent) {
        ssize_t n = recv(c.fd, scratch, sizeof scratch, 0);
        if (n == 0 || (n < 0 && errno != EAGAIN))
            break;
        taken += n > 0 ? (size_t)n : 0;
        fc_loop_run(loop, 20, BUDGET);
        fc_loop_run(loop, 20, BUDGET);
    }
    CHECK(taken == sent && failures == 0);
    wait_eof(&c); /* The idle timeout now closes the connection. */
    hang_up(&c);
    stop();
}

static void test_handler_is_called_to_send_more_when_the_full_output_queue_drains(void)
{
    fc_http_settings s = small_settings();
    s.out_high = 64 * 1024;
    s.out_low = 16 * 1024;
    start(&s);
    client c = dial();
    send_and_settle(&c, "GET /flood HTTP/1.1\r\nHost: x\r\n\r\n");
    while (!fc_http_full(parked)) {
        fc_http_send(parked, NULL, big, BIG);
        fc_http_flush(parked);
    }
    for (int i = 0; i < 1000 && drains <= 20; i++)
        settle(&c);
    CHECK(drains > 20);
    fc_http_end(parked, false);
    wait_eof(&c);
    hang_up(&c);
    stop();
}

static void test_connection_is_closed_on_header_timeout_body_timeout_or_idle_timeout(void)
{
    fc_http_settings s = small_settings();
    s.header_timeout_ms = 40;
    s.idle_timeout_ms = 80;
    s.body_timeout_ms = 40;
    start(&s);
    client silent = dial(), half_head = dial(), idle = dial(), half_body = dial(), waiting = dial();
    send_and_settle(&half_head, "GET /hello HTTP/1.1\r\n");
    send_and_settle(&idle, HELLO);
    send_and_settle(&half_body, ECHO_HEAD("10") "123");
    send_and_settle(&waiting,
                    "GET /wait HTTP/1.1\r\nHost: x\r\n\r\n"); /* No timeout applies while the application is working. */
    wait_eof(&silent);
    CHECK(silent.n == 0);
    wait_eof(&half_head);
    CHECK(count(&half_head, "408 X") == 1 && last_status == 408);
    wait_eof(&half_body);
    CHECK(count(&half_body, "408 X") == 1 && last_failure == FC_HTTP_BODY_TIMEOUT);
    wait_eof(&idle);
    CHECK(count(&idle, "200 X") == 1 && idle.n > 0);
    collect(&waiting);
    CHECK(!waiting.eof && parked);
    respond(parked, 200, "", 0, true);
    hang_up(&silent);
    hang_up(&half_head);
    hang_up(&idle);
    hang_up(&half_body);
    hang_up(&waiting);
    stop();
}

static void test_body_below_minimum_rate_times_out(void)
{
    fc_http_settings s = small_settings();
    s.body_timeout_ms = 50;
    start(&s);
    client c = dial();
    send_and_settle(&c, ECHO_HEAD("100000"));
    if (!failures)
        server.conns->req->body_rate_min = 100000;
    for (int i = 0; i < 100 && !failures; i++) { /* The gaps are short, but the rate is far below the minimum. */
        send_all(&c, "x", 1);
        run();
        fc_loop_run(loop, 10, BUDGET);
    }
    CHECK(failures == 1 && last_failure == FC_HTTP_BODY_TIMEOUT && body_bytes < 100);
    hang_up(&c);
    stop();
}

static void test_invalid_headers_get_error_status_and_close(void)
{
    static const struct {
        const char *text;
        int status;
    } bad[] = {
        {"GET / HTTP/1.1\r\n\r\n", 400},
        {"GET / HTTP/2.0\r\nHost: x\r\n\r\n", 505},
        {"GET / HTTP/1.1\nHost: x\n\n", 400},
        {"GET / HTTP/1.1\r\nHost : x\r\n\r\n", 400},
        {"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n", 400},
        {"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: gzip, chunked\r\n\r\n", 501},
        {"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", 400}, /* TLS on a clear port */
    };
    fc_http_settings s = small_settings();
    start(&s);
    for (size_t i = 0; i < FC_ARRAY_LEN(bad); i++) {
        client c = dial();
        send_and_settle(&c, bad[i].text);
        CHECK(last_status == bad[i].status);
        send_and_settle(&c, HELLO); /* This request is discarded. */
        wait_eof(&c);
        CHECK(!c.reset && count(&c, "Connection: close") == 1);
        hang_up(&c);
    }
    CHECK(requests == 0 && refusals == FC_ARRAY_LEN(bad));
    stop();
}

static void test_client_disconnect_fails_pending_request(void)
{
    fc_http_settings s = small_settings();
    start(&s);
    client c = dial();
    send_and_settle(&c, "GET /wait HTTP/1.1\r\nHost: x\r\n\r\n");
    hang_up(&c);
    run();
    CHECK(parked || failures); /* A FIN may be a half-close, so only a write detects the disconnect. */
    if (parked) {
        fc_http_req *req = parked;
        fc_http_send(req, NULL, big, BIG);
        fc_http_flush(req);
        run();
    }
    CHECK(failures == 1 && last_failure == FC_HTTP_CLIENT_CLOSED && !parked);
    stop();
}

static void test_graceful_drain_completes_pending_requests_but_immediate_stop_fails_them(void)
{
    fc_http_settings s = small_settings();
    s.drain_idle_ms = 30;
    start(&s);
    client idle = dial(), busy = dial(), fresh = dial();
    send_and_settle(&idle, HELLO);
    send_and_settle(&busy, "GET /wait HTTP/1.1\r\nHost: x\r\n\r\n");
    fc_http_server_drain(&server);
    CHECK(drained == 0);
    send_and_settle(&fresh, HELLO); /* A request during the drain is served with Connection: close. */
    CHECK(count(&fresh, "Connection: close") == 1);
    wait_eof(&fresh);
    wait_eof(&idle);
    CHECK(drained == 0);
    respond(parked, 200, "", 0, fc_http_can_keep_alive(parked));
    settle(&busy);
    CHECK(count(&busy, "Connection: close") == 1 && busy.eof && drained == 1);
    hang_up(&idle);
    hang_up(&busy);
    hang_up(&fresh);
    stop();
    start(&s);
    client waiting = dial();
    send_and_settle(&waiting, "GET /wait HTTP/1.1\r\nHost: x\r\n\r\n");
    fc_http_server_stop(&server);
    CHECK(failures == 1 && last_failure == FC_HTTP_SHUTDOWN);
    settle(&waiting);
    CHECK(waiting.eof);
    hang_up(&waiting);
    stop();
}

static void test_tunnel_relays_raw_bytes(void)
{
    fc_http_settings s = small_settings();
    start(&s);
    client c = dial();
    send_and_settle(&c, "GET /tunnel HTTP/1.1\r\nHost: x\r\n\r\nraw bytes");
    send_and_settle(&c, " and more");
    CHECK(count(&c, "101 X\r\n\r\nraw bytes and more") == 1);
    shutdown(c.fd, SHUT_WR);
    wait_eof(&c);
    hang_up(&c);
    stop();
}

static void test_accepting_pauses_at_connections_max(void)
{
    fc_http_settings s = small_settings();
    s.connections_max = 3;
    start(&s);
    int listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof at;
    CHECK(bind(listener, (struct sockaddr *)(void *)&at, len) == 0 && listen(listener, 16) == 0);
    getsockname(listener, (struct sockaddr *)(void *)&at, &len);
    CHECK(fc_http_server_listen(&server, listener, NULL) == 0);
    client clients[5];
    for (int i = 0; i < 5; i++) {
        clients[i] = (client){.fd = socket(AF_INET, SOCK_STREAM, 0), .got = calloc(1, GOT_MAX)};
        CHECK(connect(clients[i].fd, (struct sockaddr *)(void *)&at, sizeof at) == 0);
        CHECK(send(clients[i].fd, HELLO, strlen(HELLO), 0) > 0);
    }
    run();
    CHECK(server.stats.open == 3 && requests == 3); /* The other clients wait in the listen backlog. */
    CHECK(fc_loop_run(loop, 0, BUDGET) == 0);       /* Waiting clients must not wake the loop. */
    hang_up(&clients[0]);
    for (int i = 0; i < 100 && requests < 4; i++)
        fc_loop_run(loop, 20, BUDGET);
    CHECK(server.stats.open == 3 && requests == 4);
    for (int i = 1; i < 5; i++)
        hang_up(&clients[i]);
    for (int i = 0; i < 100 && (requests < 5 || server.stats.open); i++)
        fc_loop_run(loop, 20, BUDGET);
    CHECK(requests == 5 && server.stats.open == 0);
    stop();
    close(listener);
}

int main(void)
{
    loop = fc_loop_new(64 << 20);
    memset(big, 'B', sizeof big);
    test_pipelined_requests_are_served_until_connection_close();
    test_responses_are_the_same_however_the_requests_are_split_across_reads();
    test_large_headers_are_accepted_up_to_buffer_size();
    test_bodies_are_read_unless_oversized_or_malformed();
    test_connection_is_closed_if_the_handler_ignores_a_long_request_body_but_not_a_short_one();
    test_100_continue_is_sent_only_if_the_handler_reads_the_request_body();
    test_client_upload_stalls_while_the_handler_pauses_reading_the_request_body();
    test_half_closed_client_receives_responses();
    test_pipelining_pauses_while_output_queue_is_full();
    test_paused_pipelined_requests_are_served_once_the_queued_responses_are_sent();
    test_non_reading_client_hits_write_timeout();
    test_slow_reader_does_not_time_out();
    test_handler_is_called_to_send_more_when_the_full_output_queue_drains();
    test_connection_is_closed_on_header_timeout_body_timeout_or_idle_timeout();
    test_body_below_minimum_rate_times_out();
    test_invalid_headers_get_error_status_and_close();
    test_client_disconnect_fails_pending_request();
    test_graceful_drain_completes_pending_requests_but_immediate_stop_fails_them();
    test_tunnel_relays_raw_bytes();
    test_accepting_pauses_at_connections_max();
    fc_loop_free(loop);
    return check_done("test_http_server");
}

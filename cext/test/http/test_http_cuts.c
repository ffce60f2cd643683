/* Ends a valid conversation after each byte, in each possible way. The fixture verifies that the application sees no
 * request before ops->request or ops->refuse, and that no connection or buffer is left. */
#include "server_fixture.h"

#define GET(path) "GET " path " HTTP/1.1\r\nHost: x\r\n\r\n"
#define POST(path, header) "POST " path " HTTP/1.1\r\nHost: x\r\n" header "\r\n\r\n"

static const char *const conversations[] = {
    GET("/hello") POST("/continue", "Content-Length: 3\r\nExpect: 100-continue") "abc",
    POST("/echo", "Transfer-Encoding: chunked") "3;x=y\r\nabc\r\n0\r\nA: b\r\n\r\n",
    POST("/unread", "Content-Length: 3") "abc" GET("/wait"),
    GET("/big") GET("/big") GET("/hello"), /* The last request arrives while responses are queued. */
    GET("/tunnel") "raw",
};

typedef enum ending { END_FIN, END_RESET, END_TIMEOUT, END_DRAIN, END_STOP, END_COUNT } ending;

/* Make the newest connection's send buffer smaller than the response to /big. */
static void shrink_send_buffer(void)
{
    CHECK(setsockopt(server.conns->conn.io.fd, SOL_SOCKET, SO_SNDBUF, &(int){4096}, sizeof(int)) == 0);
}

static void cut_everywhere(const char *conversation, ending how)
{
    fc_http_settings s = small_settings();
    if (how == END_TIMEOUT || how == END_DRAIN)
        s.header_timeout_ms = s.idle_timeout_ms = s.body_timeout_ms = s.write_timeout_ms = s.drain_idle_ms = 20;
    start(&s);
    size_t cuts = strlen(conversation) + 1;
    int *fds = calloc(cuts, sizeof *fds);
    for (size_t cut = 0; cut < cuts; cut++) {
        int fd = fds[cut] = dial_socket();
        shrink_send_buffer();
        /* Closing a Unix socket resets the connection if the socket has unread data. */
        if (how == END_RESET)
            CHECK(send(server.conns->conn.io.fd, "x", 1, 0) == 1);
        CHECK(send(fd, conversation, cut, 0) == (ssize_t)cut);
        run();
        if (how == END_FIN)
            shutdown(fd, SHUT_WR);
        if (how == END_RESET)
            close(fd);
        run();
    }
    if (how == END_RESET)
        CHECK(server.stats.open == 0);
    if (how == END_DRAIN)
        fc_http_server_drain(&server);
    if (how == END_TIMEOUT || how == END_DRAIN) {
        for (uint64_t until = fc_loop_now_ms(loop) + 3 * s.header_timeout_ms; fc_loop_now_ms(loop) < until;)
            fc_loop_run(loop, 10, BUDGET);
        CHECK(refusals > 0);
    }
    stop();
    for (size_t cut = 0; how != END_RESET && cut < cuts; cut++)
        close(fds[cut]);
    free(fds);
}

static void test_draining_output_does_not_report_a_partly_received_request(void)
{
    fc_http_settings s = small_settings();
    s.out_high = 21000;
    s.out_low = 1000;
    start(&s);
    client c = dial();
    shrink_send_buffer();
    send_text(&c, GET("/big") GET("/big") GET("/big"));
    run();
    collect(&c);
    run();
    send_text(&c, "GET /hello HT");
    run();
    CHECK(server.conns->req && server.conns->conn.over_high); /* The output is between its watermarks. */
    settle(&c);
    send_and_settle(&c, "TP/1.1\r\nHost: x\r\n\r\n");
    CHECK(drains == 0 && count(&c, "200 X") == 4);
    hang_up(&c);
    stop();
}

int main(void)
{
    loop = fc_loop_new(64 << 20);
    for (size_t i = 0; i < FC_ARRAY_LEN(conversations); i++)
        for (ending how = 0; how < END_COUNT; how++)
            cut_everywhere(conversations[i], how);
    test_draining_output_does_not_report_a_partly_received_request();
    fc_loop_free(loop);
    return check_done("test_http_cuts");
}

#include "fc/proto/resp.h"

#include <inttypes.h>
#include <stdio.h>

#include "test/support/check.h"
#include "test/support/guard_page.h"

typedef struct transcript {
    fc_resp_error error;
    size_t error_at, used; /* error_at from the start of the input */
    char text[4096];       /* requests as "GET|key;" */
    size_t n;
} transcript;

static void append(transcript *s, const char *p, size_t n)
{
    if (s->n + n >= sizeof s->text)
        abort();
    memcpy(s->text + s->n, p, n);
    s->n += n;
    s->text[s->n] = '\0';
}

/* Parses all input in pieces of `step` bytes. The buffer moves between calls and ends at a guard page. */
static void read_all(const guard *g, const char *text, size_t n, size_t step, const fc_resp_request_limits *limits,
                     transcript *s)
{
    fc_resp_request r;
    size_t available = 0;
    fc_resp_request_init(&r, limits);
    *s = (transcript){0};
    while (available < n && s->error == FC_RESP_OK) {
        available = n - available < step ? n : available + step;
        int64_t used;
        do {
            const char *p = guard_put(g, text + s->used, available - s->used);
            used = fc_resp_request_parse(&r, p, available - s->used);
            if (used > 0) {
                CHECK((size_t)used <= available - s->used && !fc_resp_request_in_progress(&r));
                for (uint32_t i = 0; i < r.argc; i++) {
                    append(s, "|", i > 0);
                    append(s, r.base + r.args[i].off, r.args[i].len);
                }
                append(s, ";", 1);
                s->used += (size_t)used;
            } else if (used == 0) {
                CHECK(r.need > available - s->used);
            }
        } while (used > 0);
        s->error = (fc_resp_error)r.error;
        s->error_at = s->used + r.error_at;
        if (used < 0)
            CHECK(fc_resp_request_parse(&r, "PING\r\n", 6) == -1);
    }
    fc_resp_request_free(&r);
    fc_resp_request_free(&r);
}

static const fc_resp_request_limits SMALL = {.args_max = 12, .bulk_max = 50, .bytes_max = 300, .inline_max = 40};

static void parse_at_all_splits(const guard *g, const char *text, size_t n, transcript *first)
{
    static transcript s;
    for (size_t step = 1; step <= n; step++) {
        read_all(g, text, n, step, &SMALL, &s);
        if (step == 1)
            *first = s;
        CHECK(s.error == first->error && s.used == first->used && s.n == first->n);
        CHECK(s.error == FC_RESP_OK || s.error_at == first->error_at);
        CHECK(memcmp(s.text, first->text, s.n) == 0);
    }
}

static void expect_valid(const guard *g, const char *text, const char *requests)
{
    static transcript s;
    parse_at_all_splits(g, text, strlen(text), &s);
    CHECK(s.error == FC_RESP_OK && s.used == strlen(text));
    if (strcmp(s.text, requests) != 0)
        fprintf(stderr, "%s: %s, not %s\n", text, s.text, requests);
    CHECK(strcmp(s.text, requests) == 0);
}

static void expect_error(const guard *g, const char *text, fc_resp_error error, size_t at, const char *before)
{
    static transcript s;
    parse_at_all_splits(g, text, strlen(text), &s);
    if (s.error != error || s.error_at != at)
        fprintf(stderr, "%s: %s at %zu\n", text, fc_resp_error_text(s.error), s.error_at);
    CHECK(s.error == error && s.error_at == at && strcmp(s.text, before) == 0);
}

static void test_multibulk_requests_are_parsed_and_validated(const guard *g)
{
    expect_valid(g, "*1\r\n$4\r\nPING\r\n", "PING;");
    expect_valid(g, "*2\r\n$3\r\nGET\r\n$0\r\n\r\n*3\r\n$3\r\nSET\r\n$2\r\n\r\n\r\n$1\r\n*\r\n", "GET|;SET|\r\n|*;");
    expect_valid(g, "*0\r\n*-1\r\n*1\r\n$1\r\na\r\n", ";;a;");
    expect_valid(g,
                 "*10\r\n$1\r\n0\r\n$1\r\n1\r\n$1\r\n2\r\n$1\r\n3\r\n$1\r\n4\r\n$1\r\n5\r\n"
                 "$1\r\n6\r\n$1\r\n7\r\n$1\r\n8\r\n$1\r\n9\r\n",
                 "0|1|2|3|4|5|6|7|8|9;");
    expect_error(g, "*1\r\n$1\r\na\r\n*1\r\n+a\r\n", FC_RESP_BAD_ARGUMENT, 15, "a;");
    expect_error(g, "*1\r\n*1\r\n", FC_RESP_BAD_ARGUMENT, 4, "");
    expect_error(g, "*a\r\n", FC_RESP_BAD_ARGUMENT_COUNT, 1, "");
    expect_error(g, "*\r\n", FC_RESP_BAD_ARGUMENT_COUNT, 1, "");
    expect_error(g, "*01\r\n", FC_RESP_BAD_ARGUMENT_COUNT, 2, "");
    expect_error(g, "*+1\r\n", FC_RESP_BAD_ARGUMENT_COUNT, 1, "");
    expect_error(g, "*-2\r\n", FC_RESP_BAD_ARGUMENT_COUNT, 2, "");
    expect_error(g, "*1\n$1\r\na\r\n", FC_RESP_BAD_ARGUMENT_COUNT, 2, "");
    expect_error(g, "*1\rX", FC_RESP_BAD_ARGUMENT_COUNT, 3, "");
    expect_error(g, "*18446744073709551616\r\n", FC_RESP_BAD_ARGUMENT_COUNT, 20, "");
    expect_error(g, "*1\r\n$-1\r\n", FC_RESP_BAD_ARGUMENT_LENGTH, 5, "");
    expect_error(g, "*1\r\n$\r\n", FC_RESP_BAD_ARGUMENT_LENGTH, 5, "");
    expect_error(g, "*1\r\n$00\r\n", FC_RESP_BAD_ARGUMENT_LENGTH, 6, "");
    expect_error(g, "*1\r\n$1\r\nabc", FC_RESP_BAD_LINE_END, 9, "");
    expect_error(g, "*1\r\n$1\r\na\rc", FC_RESP_BAD_LINE_END, 10, "");
}

static void test_request_over_limits_is_rejected(const guard *g)
{
    expect_error(g, "*13\r\n", FC_RESP_BAD_ARGUMENT_COUNT, 1, "");
    expect_error(g, "*1\r\n$51\r\n", FC_RESP_BAD_ARGUMENT_LENGTH, 5, "");
    char text[512] = "*10\r\n";
    for (int i = 0; i < 7; i++)
        strcat(text, "$40\r\n0123456789012345678901234567890123456789\r\n");
    expect_error(g, text, FC_RESP_REQUEST_TOO_LONG, 5 + 6 * 47 + 5, "");
    expect_error(g, "0123456789012345678901234567890123456789", FC_RESP_INLINE_TOO_LONG, 40, "");
    expect_valid(g, "012345678901234567890123456789012345678\n", "012345678901234567890123456789012345678;");
    expect_error(g, "a b c d e f g h i j k l m\n", FC_RESP_BAD_ARGUMENT_COUNT, 0, "");
    fc_resp_request_limits limits = SMALL;
    limits.inline_max = 0;
    transcript s;
    read_all(g, "PING\r\n", 6, 1, &limits, &s);
    CHECK(s.error == FC_RESP_BAD_INLINE && s.error_at == 0);
}

static void test_inline_commands_follow_redis_quoting(const guard *g)
{
    expect_valid(g, "PING\r\n", "PING;");
    expect_valid(g, "PING\n\r\n\n  \t \r\n", "PING;;;;");
    expect_valid(g, "  set  key\tvalue  \r\nget key\r\n", "set|key|value;get|key;");
    expect_valid(g, "set k \"a b\"\r\n", "set|k|a b;");
    expect_valid(g, "set k \"\\x41\\n\\\"\\q\\x4\" ''\r\n", "set|k|A\n\"qx4|;");
    expect_valid(g, "set k 'a\\'b\\n'\r\n", "set|k|a'b\\n;");
    expect_valid(g, "a\"b c\"\r\n*1\r\n$1\r\na\r\n", "ab c;a;");
    expect_valid(g, "\"\" x\r\n", "|x;");
    expect_valid(g, "a\rb\r\n", "a|b;"); /* CR separates arguments, as in Redis. */
    expect_error(g, "PING\nset k \"a\r\n", FC_RESP_BAD_INLINE, 5, "PING;");
    expect_error(g, "set k 'a\r\n", FC_RESP_BAD_INLINE, 0, "");
    expect_error(g, "set k \"a\"b\r\n", FC_RESP_BAD_INLINE, 0, "");
    expect_error(g, "set k \"a\\\r\n", FC_RESP_BAD_INLINE, 0, "");
    static transcript s;
    read_all(g, "a\0b\r\n", 5, 1, &SMALL, &s);
    CHECK(s.error == FC_RESP_BAD_INLINE);
}

/* Also checks that an incomplete large argument is not rescanned. */
static void test_argument_array_grows_for_a_large_command_and_shrinks_for_the_next_one(void)
{
    enum { MANY = 100000 };
    fc_resp_request_limits limits = FC_RESP_REQUEST_LIMITS;
    fc_resp_request r;
    char *text = malloc(MANY * 7 + 16);
    size_t n = (size_t)sprintf(text, "*%d\r\n", MANY);
    for (int i = 0; i < MANY; i++)
        n += (size_t)sprintf(text + n, "$1\r\nx\r\n");
    fc_resp_request_init(&r, &limits);
    CHECK(fc_resp_request_parse(&r, text, n - 1) == 0 && r.capacity <= 2 * MANY && r.at > n - 10 && r.need == n);
    CHECK(fc_resp_request_parse(&r, text, n) == (int64_t)n && r.argc == MANY && r.args[MANY - 1].off == n - 3);
    CHECK(fc_resp_request_parse(&r, "*1\r\n$1\r\na\r\n", 11) == 11 && r.argc == 1 && r.capacity == FC_RESP_ARGS_INLINE);
    CHECK(fc_resp_request_parse(&r, "*1048576\r\n", 10) == 0 && r.capacity == FC_RESP_ARGS_INLINE);
    CHECK(r.need == 14);
    fc_resp_request_free(&r);
    fc_resp_request_init(&r, &limits);
    CHECK(fc_resp_request_parse(&r, "*1\r\n$500000000\r\nab", 18) == 0 && r.need == 16 + 500000000 + 2 && r.at == 16);
    fc_resp_request_free(&r);
    free(text);
}

int main(void)
{
    guard g = guard_make(4096);
    test_multibulk_requests_are_parsed_and_validated(&g);
    test_request_over_limits_is_rejected(&g);
    test_inline_commands_follow_redis_quoting(&g);
    test_argument_array_grows_for_a_large_command_and_shrinks_for_the_next_one();
    guard_free(&g);
    return check_done("test_resp_request");
}

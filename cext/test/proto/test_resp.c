#include "fc/proto/resp.h"

#include <inttypes.h>
#include <math.h>
#include <stdarg.h>
#include <stdio.h>

#include "test/support/check.h"
#include "test/support/guard_page.h"

/* --- replies: tokens as text, so that a case is one line ---------------------------------------------------------- */

typedef struct transcript {
    fc_resp_status status;
    fc_resp_error error;
    uint64_t error_at, used;
    char text[8192]; /* tokens, strings in parts joined */
    size_t n;
} transcript;

static void append(transcript *s, const char *format, ...) __attribute__((format(printf, 2, 3)));
static void append(transcript *s, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    s->n += (size_t)vsnprintf(s->text + s->n, sizeof s->text - s->n, format, args);
    va_end(args);
    if (s->n >= sizeof s->text)
        abort();
}

/* Formats a token as its type byte, its contents, and a ')' per closed aggregate. Parts of a string are joined. */
static void append_token(transcript *s, const fc_resp_token *t)
{
    int n = (int)t->text.n;
    switch (t->type) {
    case FC_RESP_INTEGER:
    case FC_RESP_BOOLEAN:
        append(s, "%c%" PRId64 " ", t->type, t->integer);
        break;
    case FC_RESP_DOUBLE:
        append(s, ",%.17g ", t->real);
        break;
    case FC_RESP_ARRAY:
    case FC_RESP_MAP:
    case FC_RESP_SET:
    case FC_RESP_PUSH:
    case FC_RESP_ATTRIBUTE:
        if (t->streamed)
            append(s, "%c?", t->type);
        else
            append(s, "%c%" PRIu64, t->type, t->count);
        append(s, "(");
        break;
    case FC_RESP_NULL:
        append(s, "_ ");
        break;
    case FC_RESP_END:
        break;
    case FC_RESP_PART:
        append(s, n ? "%.*s" : "' ", n, t->text.p);
        break;
    default:
        append(s, t->streamed ? "%c'%.*s" : "%c'%.*s' ", t->type, n, t->text.p);
    }
    for (uint32_t i = 0; i < t->closes; i++)
        append(s, ") ");
}

/* Parses all input in pieces of `step` bytes, each placed before a guard page, with `capacity` tokens per call. */
static void read_all(const guard *g, const char *text, size_t n, size_t step, size_t capacity,
                     const fc_resp_limits *limits, transcript *s)
{
    fc_resp_parser r;
    fc_resp_token tokens[16];
    size_t consumed = 0, available = 0;
    fc_resp_init(&r, limits);
    *s = (transcript){.status = FC_RESP_MORE};
    while (available < n && s->status >= FC_RESP_MORE) {
        available = n - available < step ? n : available + step;
        do {
            size_t used, count;
            const char *p = guard_put(g, text + consumed, available - consumed);
            s->status = fc_resp_read(&r, p, available - consumed, &used, tokens, capacity, &count);
            CHECK(used <= available - consumed && count <= capacity);
            for (size_t i = 0; i < count; i++) {
                if (tokens[i].text.n)
                    CHECK(tokens[i].text.p >= p && tokens[i].text.p + tokens[i].text.n <= p + used);
                append_token(s, &tokens[i]);
            }
            consumed += used;
            if (s->status == FC_RESP_DONE)
                append(s, "/ ");
            if (s->status == FC_RESP_MORE && consumed < available)
                CHECK(r.need > available - consumed);
        } while (s->status > FC_RESP_MORE);
    }
    CHECK(r.offset == consumed);
    s->used = consumed;
    s->error = (fc_resp_error)r.error;
    s->error_at = r.error_at;
    if (s->status == FC_RESP_FAILED) {
        size_t used, count;
        CHECK(fc_resp_read(&r, "+OK\r\n", 5, &used, tokens, capacity, &count) == FC_RESP_FAILED && used == 0 &&
              count == 0);
    }
    fc_resp_free(&r);
}

static const fc_resp_limits SMALL = {.blob_max = 100, .elements_max = 6, .line_max = 20, .depth_max = 10};

static void parse_at_all_splits(const guard *g, const char *text, size_t n, transcript *first)
{
    static transcript s;
    for (int parts = 0; parts < 2; parts++) {
        fc_resp_limits limits = SMALL;
        limits.parts_min = parts ? 0 : UINT64_MAX;
        for (size_t step = 1; step <= n; step++) {
            read_all(g, text, n, step, 1 + step % 5, &limits, &s);
            if (parts == 0 && step == 1)
                *first = s;
            CHECK(s.status == first->status && s.error == first->error && s.error_at == first->error_at);
            if (!parts) /* In parts mode, a blob is partly consumed before an error at its end. */
                CHECK(s.used == first->used);
            if (!parts || (s.status == FC_RESP_MORE && s.used == n))
                CHECK(strcmp(s.text, first->text) == 0);
        }
    }
}

static void expect_valid(const guard *g, const char *text, const char *tokens)
{
    static transcript s;
    parse_at_all_splits(g, text, strlen(text), &s);
    CHECK(s.status == FC_RESP_MORE && s.used == strlen(text));
    if (strcmp(s.text, tokens) != 0)
        fprintf(stderr, "%s: %s, not %s\n", text, s.text, tokens);
    CHECK(strcmp(s.text, tokens) == 0);
}

static void expect_error(const guard *g, const char *text, fc_resp_error error, uint64_t at)
{
    static transcript s;
    parse_at_all_splits(g, text, strlen(text), &s);
    if (s.error != error || s.error_at != at)
        fprintf(stderr, "%s: %s at %" PRIu64 "\n", text, fc_resp_error_text(s.error), s.error_at);
    CHECK(s.status == FC_RESP_FAILED && s.error == error && s.error_at == at);
}

static void test_all_reply_types_are_parsed(const guard *g)
{
    expect_valid(g, "+OK\r\n", "+'OK' / ");
    expect_valid(g, "+\r\n-ERR no\r\n", "+'' / -'ERR no' / ");
    expect_valid(g, ":0\r\n:1\r\n:-1\r\n", ":0 / :1 / :-1 / ");
    expect_valid(g, ":9223372036854775807\r\n:-9223372036854775808\r\n",
                 ":9223372036854775807 / :-9223372036854775808 / ");
    expect_valid(g, "$0\r\n\r\n$3\r\nfoo\r\n$2\r\n\r\n\r\n", "$'' / $'foo' / $'\r\n' / ");
    expect_valid(g, "$-1\r\n*-1\r\n_\r\n", "_ / _ / _ / ");
    expect_valid(g, "#t\r\n#f\r\n", "#1 / #0 / ");
    expect_valid(g, ",1\r\n,-1.5\r\n,1e3\r\n,12E-1\r\n,inf\r\n,-inf\r\n",
                 ",1 / ,-1.5 / ,1000 / ,1.2 / ,inf / ,-inf / ");
    expect_valid(g, "(0\r\n(-12345678901234567\r\n", "('0' / ('-12345678901234567' / ");
    expect_valid(g, "!5\r\nERR x\r\n=7\r\ntxt:abc\r\n=4\r\nmkd:\r\n", "!'ERR x' / ='txt:abc' / ='mkd:' / ");
    expect_valid(g, "*0\r\n%0\r\n~0\r\n>0\r\n", "*0() / %0() / ~0() / >0() / ");
    expect_valid(g, "*2\r\n:1\r\n+a\r\n", "*2(:1 +'a' ) / ");
    expect_valid(g, "*2\r\n$1\r\na\r\n$1\r\nb\r\n", "*2($'a' $'b' ) / ");
    expect_valid(g, "%2\r\n+a\r\n:1\r\n+b\r\n*1\r\n:2\r\n", "%2(+'a' :1 +'b' *1(:2 ) ) / ");
    expect_valid(g, "*2\r\n*1\r\n*0\r\n>1\r\n_\r\n", "*2(*1(*0() ) >1(_ ) ) / ");
}

static void test_resp3_attributes_do_not_count_as_elements_of_the_enclosing_aggregate(const guard *g)
{
    expect_valid(g, "|1\r\n+ttl\r\n:5\r\n+v\r\n", "|1(+'ttl' :5 ) +'v' / ");
    expect_valid(g, "|0\r\n+v\r\n", "|0() +'v' / ");
    expect_valid(g, "*1\r\n|1\r\n+a\r\n*1\r\n:1\r\n:7\r\n", "*1(|1(+'a' *1(:1 ) ) :7 ) / ");
    expect_valid(g, "|1\r\n+a\r\n:1\r\n|1\r\n+b\r\n:2\r\n*0\r\n", "|1(+'a' :1 ) |1(+'b' :2 ) *0() / ");
    expect_valid(g, "|1\r\n|1\r\n:1\r\n:2\r\n:3\r\n:4\r\n:5\r\n", "|1(|1(:1 :2 ) :3 :4 ) :5 / ");
    expect_error(g, "*?\r\n|1\r\n+a\r\n:1\r\n.\r\n", FC_RESP_BAD_STREAM, 16);
    expect_error(g, "*?\r\n|0\r\n.\r\n", FC_RESP_BAD_STREAM, 8);
    expect_error(g, "|?\r\n", FC_RESP_BAD_STREAM, 1);
}

static void test_streamed_values_are_parsed_and_validated(const guard *g)
{
    expect_valid(g, "$?\r\n;4\r\nHell\r\n;1\r\no\r\n;0\r\n", "$'Hello' / ");
    expect_valid(g, "$?\r\n;0\r\n", "$'' / ");
    expect_valid(g, "*?\r\n:1\r\n$?\r\n;1\r\na\r\n;0\r\n.\r\n", "*?(:1 $'a' ) / ");
    expect_valid(g, "*1\r\n%?\r\n+a\r\n*?\r\n.\r\n.\r\n", "*1(%?(+'a' *?() ) ) / ");
    expect_valid(g, "~?\r\n.\r\n", "~?() / ");
    expect_error(g, "%?\r\n+a\r\n.\r\n", FC_RESP_BAD_STREAM, 8);
    expect_error(g, ".\r\n", FC_RESP_BAD_STREAM, 0);
    expect_error(g, "*1\r\n.\r\n", FC_RESP_BAD_STREAM, 4);
    expect_error(g, "$?\r\n$1\r\na\r\n", FC_RESP_BAD_STREAM, 4);
    expect_error(g, "$?\r\n;-1\r\n", FC_RESP_BAD_LENGTH, 5);
    expect_error(g, ">?\r\n", FC_RESP_BAD_STREAM, 1);
    expect_error(g, "!?\r\n", FC_RESP_BAD_STREAM, 1);
    expect_error(g, ";1\r\na\r\n", FC_RESP_BAD_TYPE, 0);
    expect_error(g, "*?\r\n.x\n", FC_RESP_BAD_LINE_END, 5);
}

static void test_malformed_reply_reports_error_offset(const guard *g)
{
    expect_error(g, "x", FC_RESP_BAD_TYPE, 0);
    expect_error(g, "\r\n", FC_RESP_BAD_TYPE, 0);
    expect_error(g, "+O\nK\r\n", FC_RESP_BAD_LINE_END, 2);
    expect_error(g, "+O\rK\r\n", FC_RESP_BAD_LINE_END, 3);
    expect_error(g, ":+1\r\n", FC_RESP_BAD_INTEGER, 1);
    expect_error(g, ":01\r\n", FC_RESP_BAD_INTEGER, 2);
    expect_error(g, ":-0\r\n", FC_RESP_BAD_INTEGER, 2);
    expect_error(g, ":\r\n", FC_RESP_BAD_INTEGER, 1);
    expect_error(g, ":-\r\n", FC_RESP_BAD_INTEGER, 2);
    expect_error(g, ": 1\r\n", FC_RESP_BAD_INTEGER, 1);
    expect_error(g, ":1 \r\n", FC_RESP_BAD_INTEGER, 2);
    expect_error(g, ":1\n", FC_RESP_BAD_INTEGER, 2);
    expect_error(g, ":9223372036854775808\r\n", FC_RESP_BAD_INTEGER, 1);
    expect_error(g, ":-9223372036854775809\r\n", FC_RESP_BAD_INTEGER, 2);
    expect_error(g, ":18446744073709551616\r\n", FC_RESP_BAD_INTEGER, 20);
    expect_error(g, "$03\r\nfoo\r\n", FC_RESP_BAD_LENGTH, 2);
    expect_error(g, "$+3\r\nfoo\r\n", FC_RESP_BAD_LENGTH, 1);
    expect_error(g, "$-2\r\n", FC_RESP_BAD_LENGTH, 2);
    expect_error(g, "$-11\r\n", FC_RESP_BAD_LENGTH, 3);
    expect_error(g, "$\r\n", FC_RESP_BAD_LENGTH, 1);
    expect_error(g, "$3\nfoo\r\n", FC_RESP_BAD_LENGTH, 2);
    expect_error(g, "$3\r\nfooX", FC_RESP_BAD_LINE_END, 7);
    expect_error(g, "$3\r\nfoo\rX", FC_RESP_BAD_LINE_END, 8);
    expect_error(g, "$3\r\nfoo\n\r", FC_RESP_BAD_LINE_END, 7);
    expect_error(g, "%-1\r\n", FC_RESP_BAD_LENGTH, 1);
    expect_error(g, "~-1\r\n", FC_RESP_BAD_LENGTH, 1);
    expect_error(g, "=-1\r\n", FC_RESP_BAD_LENGTH, 1);
    expect_error(g, "=3\r\nabc\r\n", FC_RESP_BAD_VERBATIM, 1);
    expect_error(g, "=5\r\nabcde\r\n", FC_RESP_BAD_VERBATIM, 7);
    expect_error(g, "#T\r\n", FC_RESP_BAD_BOOLEAN, 1);
    expect_error(g, "#tt\r\n", FC_RESP_BAD_BOOLEAN, 2);
    expect_error(g, "_x\r\n", FC_RESP_BAD_NULL, 1);
    expect_error(g, "(\r\n", FC_RESP_BAD_BIG_NUMBER, 1);
    expect_error(g, "(-\r\n", FC_RESP_BAD_BIG_NUMBER, 1);
    expect_error(g, "(-0\r\n", FC_RESP_BAD_BIG_NUMBER, 1);
    expect_error(g, "(00\r\n", FC_RESP_BAD_BIG_NUMBER, 1);
    expect_error(g, "(1.0\r\n", FC_RESP_BAD_BIG_NUMBER, 1);
    static const char *const doubles[] = {"",      "-",     "+1",  " 1",  "1 ",   "1.",       ".5",
                                          "1e",    "1e+",   "0x1", "Inf", "+inf", "infinity", "NaN",
                                          "1e999", "1.2.3", "--1", "1,5", "-+1"};
    for (size_t i = 0; i < FC_ARRAY_LEN(doubles); i++) {
        char text[32];
        snprintf(text, sizeof text, ",%s\r\n", doubles[i]);
        expect_error(g, text, FC_RESP_BAD_DOUBLE, 1);
    }
}

static void test_reply_over_limits_is_rejected(const guard *g)
{
    expect_valid(g, "+12345678901234567890\r\n", "+'12345678901234567890' / ");
    expect_error(g, "+123456789012345678901\r\n", FC_RESP_LINE_TOO_LONG, 21);
    expect_error(g, "$101\r\n", FC_RESP_BLOB_TOO_LONG, 1);
    expect_error(g, "*7\r\n", FC_RESP_TOO_MANY, 1);
    expect_error(g, "%7\r\n", FC_RESP_TOO_MANY, 1);
    expect_error(g, "*18446744073709551615\r\n", FC_RESP_TOO_MANY, 1);
    expect_error(g, "*18446744073709551616\r\n", FC_RESP_BAD_LENGTH, 20);
    expect_valid(g, "*?\r\n_\r\n_\r\n_\r\n_\r\n_\r\n_\r\n.\r\n", "*?(_ _ _ _ _ _ ) / ");
    expect_error(g, "*?\r\n_\r\n_\r\n_\r\n_\r\n_\r\n_\r\n_\r\n", FC_RESP_TOO_MANY, 22);
    expect_valid(g, "%?\r\n_\r\n_\r\n_\r\n_\r\n_\r\n_\r\n_\r\n_\r\n_\r\n_\r\n_\r\n_\r\n.\r\n",
                 "%?(_ _ _ _ _ _ _ _ _ _ _ _ ) / ");
    expect_error(g, "$?\r\n;60\r\n123456789012345678901234567890123456789012345678901234567890\r\n;41\r\n",
                 FC_RESP_BLOB_TOO_LONG, 72);
    char deep[64] = "";
    for (int i = 0; i < 10; i++)
        strcat(deep, "*1\r\n");
    strcat(deep, "*0\r\n");
    static transcript s;
    parse_at_all_splits(g, deep, strlen(deep), &s);
    CHECK(s.status == FC_RESP_MORE && s.used == strlen(deep));
    memcpy(deep + 40, "*1\r\n", 4);
    expect_error(g, deep, FC_RESP_TOO_DEEP, 40);
}

/* Huge declared lengths must not cause allocations. */
static void test_nested_huge_arrays_fail_at_depth_limit(void)
{
    fc_resp_limits limits = FC_RESP_LIMITS;
    fc_resp_parser r;
    fc_resp_token tokens[4];
    size_t used, count;
    fc_resp_init(&r, &limits);
    for (uint32_t i = 0; i < limits.depth_max; i++)
        CHECK(fc_resp_read(&r, "*4294967295\r\n", 13, &used, tokens, 4, &count) == FC_RESP_MORE && used == 13);
    CHECK(r.depth == 1024 && fc_resp_in_progress(&r));
    CHECK(fc_resp_read(&r, "*1\r\n", 4, &used, tokens, 4, &count) == FC_RESP_FAILED && r.error == FC_RESP_TOO_DEEP);
    CHECK(r.error_at == 1024 * 13);
    fc_resp_free(&r);
    fc_resp_free(&r);
}

static void test_large_bulk_string_is_returned_in_parts_as_its_bytes_arrive(void)
{
    fc_resp_limits limits = FC_RESP_LIMITS;
    fc_resp_parser r;
    fc_resp_token tokens[4];
    size_t used, count;
    static char piece[20000];
    memset(piece, 'x', sizeof piece);
    fc_resp_init(&r, &limits);
    CHECK(fc_resp_read(&r, "$50000\r\nab", 10, &used, tokens, 4, &count) == FC_RESP_MORE);
    CHECK(used == 10 && count == 2 && tokens[0].streamed && tokens[0].count == 50000 && tokens[1].text.n == 2);
    CHECK(fc_resp_read(&r, piece, 20000, &used, tokens, 4, &count) == FC_RESP_MORE && count == 1 && used == 20000);
    CHECK(fc_resp_read(&r, piece, 20000, &used, tokens, 4, &count) == FC_RESP_MORE && count == 1 && used == 20000);
    memcpy(piece + 9998, "\r\n+a\r\n", 6);
    CHECK(fc_resp_read(&r, piece, 10004, &used, tokens, 4, &count) == FC_RESP_DONE && used == 10000 && count == 2);
    CHECK(tokens[0].text.n == 9998 && tokens[1].type == FC_RESP_PART && tokens[1].text.n == 0 &&
          !fc_resp_in_progress(&r));
    CHECK(fc_resp_read(&r, "$9\r\nab", 6, &used, tokens, 4, &count) == FC_RESP_MORE && used == 0 && r.need == 15);
    fc_resp_free(&r);
}

/* --- doubles ------------------------------------------------------------------------------------------------------ */

static double read_double(const char *text)
{
    char wire[512];
    fc_resp_limits limits = FC_RESP_LIMITS;
    fc_resp_parser r;
    fc_resp_token t = {.real = 0};
    size_t used, count;
    fc_resp_init(&r, &limits);
    int n = snprintf(wire, sizeof wire, ",%s\r\n", text);
    CHECK(fc_resp_read(&r, wire, (size_t)n, &used, &t, 1, &count) == FC_RESP_DONE);
    return t.real;
}

static void test_double_parsing_matches_strtod(void)
{
    static const char *const edges[] = {"0",
                                        "-0",
                                        "0.1",
                                        "9007199254740993",
                                        "9007199254740992.5",
                                        "9007199254740991.5",
                                        "1844674407370955161.5",
                                        "0.000000000000000000000000001",
                                        "18446744073709551615",
                                        "1.7976931348623157e308",
                                        "5e-324",
                                        "2.2250738585072014e-308",
                                        "123456789012345.67",
                                        "0.30000000000000004",
                                        "4503599627370496.5",
                                        "4503599627370497.5",
                                        "1.00000000000000011102"};
    for (size_t i = 0; i < FC_ARRAY_LEN(edges); i++) {
        double got = read_double(edges[i]), want = strtod(edges[i], NULL);
        CHECK(memcmp(&got, &want, sizeof got) == 0);
    }
    CHECK(isnan(read_double("nan")) && isnan(read_double("-nan")));
    uint64_t state = check_seed(88172645463325252ull);
    char text[64], again[FC_RESP_DOUBLE_MAX + 1];
    for (int i = 0; i < 200000; i++) {
        state ^= state << 13, state ^= state >> 7, state ^= state << 17;
        if (i % 2) { /* Vary the number of digits and decimal places. */
            snprintf(text, sizeof text, "%" PRIu64, state >> (state % 50));
            size_t n = strlen(text), point = n - (state >> 8) % n;
            if (point < n) {
                memmove(text + point + 1, text + point, n - point + 1);
                text[point] = '.';
            }
        } else {
            snprintf(text, sizeof text, "%.17g", (double)(int64_t)state / (double)(1 + (state >> 40)));
        }
        double got = read_double(text), want = strtod(text, NULL);
        if (memcmp(&got, &want, sizeof got) != 0)
            fprintf(stderr, "%s: %.17g, not %.17g\n", text, got, want);
        CHECK(memcmp(&got, &want, sizeof got) == 0);
        again[fc_resp_format_double(again, want)] = '\0';
        CHECK(strtod(again, NULL) == want);
    }
}

/* --- writing ------------------------------------------------------------------------------------------------------ */

static void write_everything(fc_resp_out *out)
{
    fc_resp_put_simple(out, "O\r\nK", 4);
    fc_resp_put_error(out, "ERR a\nb", 7);
    fc_resp_put_integer(out, INT64_MIN);
    fc_resp_put_blob(out, "a\r\nb", 4);
    fc_resp_put_blob(out, NULL, 0);
    fc_resp_put_null(out);
    fc_resp_put_null_array(out);
    fc_resp_put_double(out, 0.1);
    fc_resp_put_double(out, -INFINITY);
    fc_resp_put_boolean(out, true);
    fc_resp_put_big_number(out, "-12", 3);
    fc_resp_put_verbatim(out, "mkd", "x", 1);
    fc_resp_put_blob_error(out, "ERR\n", 4);
    fc_resp_put_aggregate(out, FC_RESP_MAP, 12);
    fc_resp_put_aggregate(out, FC_RESP_SET, 0);
    fc_resp_put_aggregate(out, FC_RESP_PUSH, 3);
}

static void test_writer_encodes_resp2_and_resp3(void)
{
    static const char two[] = "+O  K\r\n-ERR a b\r\n:-9223372036854775808\r\n$4\r\na\r\nb\r\n$0\r\n\r\n$-1\r\n"
                              "*-1\r\n$3\r\n0.1\r\n"
                              "$4\r\n-inf\r\n:1\r\n$3\r\n-12\r\n$1\r\nx\r\n-ERR \r\n*24\r\n*0\r\n*3\r\n";
    static const char three[] = "+O  K\r\n-ERR a b\r\n:-9223372036854775808\r\n$4\r\na\r\nb\r\n$0\r\n\r\n_\r\n"
                                "_\r\n,0.1\r\n"
                                ",-inf\r\n#t\r\n(-12\r\n=5\r\nmkd:x\r\n!4\r\nERR\n\r\n%12\r\n~0\r\n>3\r\n";
    fc_resp_out out = fc_resp_out_growing(1 << 20, 2);
    write_everything(&out);
    CHECK(!out.failed && out.n == sizeof two - 1 && memcmp(out.p, two, out.n) == 0);
    fc_resp_put_aggregate(&out, FC_RESP_ATTRIBUTE, 1);
    CHECK(out.failed && out.n == sizeof two - 1);
    fc_resp_out_free(&out);

    out = fc_resp_out_growing(1 << 20, 3);
    write_everything(&out);
    CHECK(!out.failed && out.n == sizeof three - 1 && memcmp(out.p, three, out.n) == 0);
    fc_resp_out_free(&out);
}

static void test_resp_writer_fails_instead_of_overflowing_a_full_buffer(const guard *g)
{
    char *end = g->base + g->capacity;
    for (size_t capacity = 0; capacity < 400; capacity++) { /* The guard page catches writes past the buffer. */
        fc_resp_out out = fc_resp_out_fixed(end - capacity, capacity, 3);
        write_everything(&out);
        CHECK(out.n <= capacity && (out.failed || capacity > 100));
    }
    fc_resp_out out = fc_resp_out_growing(1000, 2);
    static char big[2000];
    fc_resp_put_blob(&out, big, 900);
    CHECK(!out.failed && out.n == 908);
    fc_resp_put_blob(&out, big, 900);
    CHECK(out.failed && out.n == 908);
    fc_resp_put_integer(&out, 1);
    CHECK(out.failed && out.n == 908); /* Later writes are dropped, because they would corrupt the reply. */
    fc_resp_out_free(&out);
}

static void test_computed_command_size_equals_the_number_of_bytes_written(void)
{
    fc_resp_arg args[12] = {{.p = "SET", .n = 3}, {.p = "", .n = 0}};
    for (size_t i = 2; i < 12; i++)
        args[i] = (fc_resp_arg){.p = "0123456789", .n = 10};
    char out[256];
    CHECK(fc_resp_command_size(args, 2) == 19 && fc_resp_command_write(out, args, 2) == out + 19);
    CHECK(memcmp(out, "*2\r\n$3\r\nSET\r\n$0\r\n\r\n", 19) == 0);
    size_t size = fc_resp_command_size(args, 12);
    CHECK(fc_resp_command_write(out, args, 12) == out + size && memcmp(out, "*12\r\n", 5) == 0);
    CHECK(fc_resp_command_size(args, 0) == 4);
}

int main(void)
{
    guard g = guard_make(4096);
    test_all_reply_types_are_parsed(&g);
    test_resp3_attributes_do_not_count_as_elements_of_the_enclosing_aggregate(&g);
    test_streamed_values_are_parsed_and_validated(&g);
    test_malformed_reply_reports_error_offset(&g);
    test_reply_over_limits_is_rejected(&g);
    test_nested_huge_arrays_fail_at_depth_limit();
    test_large_bulk_string_is_returned_in_parts_as_its_bytes_arrive();
    test_double_parsing_matches_strtod();
    test_writer_encodes_resp2_and_resp3();
    test_resp_writer_fails_instead_of_overflowing_a_full_buffer(&g);
    test_computed_command_size_equals_the_number_of_bytes_written();
    guard_free(&g);
    return check_done("test_resp");
}

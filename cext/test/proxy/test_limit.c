/* Tests for rate limit keys and RateLimit response headers. */
#include "fc/proxy/limit.h"
#include "fc/proxy/query.h"

#include <string.h>

#include "test/support/check.h"

#define SLICE(literal) ((fc_slice){literal, sizeof(literal) - 1})

static const fc_hash_key key = {1, 2};

static fc_addr address(const char *text)
{
    fc_addr a;
    CHECK(fc_addr_parse(text, strlen(text), &a));
    return a;
}

static bool same(const fc_limit *limit, const char *one, const char *other)
{
    fc_addr a = address(one), b = address(other);
    fc_limit_mask(limit, &a);
    fc_limit_mask(limit, &b);
    return memcmp(a.ip, b.ip, sizeof a.ip) == 0;
}

static void test_addresses_in_same_prefix_share_limit_key(void)
{
    fc_limit limit = {.ipv4_bits = 32, .ipv6_bits = 64};
    CHECK(same(&limit, "2001:db8::1", "2001:db8::ffff:ffff:ffff:ffff"));
    CHECK(!same(&limit, "2001:db8::1", "2001:db8:0:1::1"));
    CHECK(!same(&limit, "192.0.2.1", "192.0.2.2") && same(&limit, "192.0.2.1", "192.0.2.1"));
    limit.ipv4_bits = 23;
    limit.ipv6_bits = 57;
    CHECK(same(&limit, "192.0.2.1", "192.0.3.255") && !same(&limit, "192.0.2.1", "192.0.4.1"));
    CHECK(same(&limit, "2001:db8::1", "2001:db8:0:7f::1") && !same(&limit, "2001:db8::1", "2001:db8:0:80::1"));
    limit.ipv4_bits = limit.ipv6_bits = 0;
    CHECK(same(&limit, "1.2.3.4", "200.1.1.1") && same(&limit, "::1", "ffff::1"));
    limit.ipv6_bits = 128;
    CHECK(!same(&limit, "2001:db8::1", "2001:db8::2"));
    fc_addr mapped = address("1.2.3.4"), zero = address("::");
    fc_limit_mask(&limit, &mapped);
    CHECK(memcmp(mapped.ip, zero.ip, sizeof zero.ip) != 0); /* IPv4 masked to /0 must differ from "::". */
}

static uint64_t fingerprint(uint64_t scope, uint32_t n, const char *a, const char *b)
{
    fc_limit limit = {.scope = scope, .key = &key, .parts_len = n};
    uint64_t hashes[2] = {fc_hash(&key, a, strlen(a)), fc_hash(&key, b, strlen(b))};
    return fc_limit_fingerprint(&limit, hashes);
}

static void test_rate_limit_key_hash_changes_with_the_scope_and_with_the_values_and_order_of_key_fields(void)
{
    CHECK(fingerprint(1, 2, "a", "b") == fingerprint(1, 2, "a", "b"));
    CHECK(fingerprint(1, 2, "a", "b") != fingerprint(1, 2, "b", "a"));
    CHECK(fingerprint(1, 2, "ab", "") != fingerprint(1, 2, "a", "b"));
    CHECK(fingerprint(1, 2, "", "ab") != fingerprint(1, 2, "ab", ""));
    CHECK(fingerprint(1, 1, "a", "x") == fingerprint(1, 1, "a", "y"));
    CHECK(fingerprint(1, 1, "a", "") != fingerprint(1, 2, "a", ""));
    CHECK(fingerprint(1, 0, "", "") != fingerprint(2, 0, "", ""));
}

static bool decodes(const char *from, const char *to)
{
    char out[16];
    size_t n = fc_query_decode((fc_slice){from, strlen(from)}, out, sizeof out);
    return n == strlen(to) && memcmp(out, to, n) == 0;
}

static void test_query_values_are_decoded_once_and_truncated_to_fit(void)
{
    CHECK(decodes("", "") && decodes("abc", "abc") && decodes("a+b%20c", "a b c") && decodes("%41%6a%6A", "Ajj"));
    CHECK(decodes("%", "%") && decodes("%4", "%4") && decodes("%zz", "%zz") && decodes("100%", "100%"));
    CHECK(decodes("%2541", "%41")); /* Decoded only once. */
    CHECK(decodes("0123456789abcdef", "0123456789abcdef") && decodes("0123456789abcdefg", "0123456789abcdef"));
    CHECK(decodes("%30%31%32%33%34%35%36%37%38%39abcdef", "0123456789abcdef"));
}

static fc_limiter table; /* Never accessed: a non-NULL table only marks a limit as a rate limit. */

static fc_limit_use use(const fc_limit *limit, bool allowed, uint64_t remaining, uint64_t retry_ns, uint64_t reset_ns)
{
    return (fc_limit_use){
        .limit = limit,
        .result = {.allowed = allowed, .remaining = remaining, .retry_ns = retry_ns, .reset_ns = reset_ns},
        .permit = -1};
}

static bool fields_are(const fc_limit_use *uses, uint32_t n, bool all, const char *expected)
{
    char text[2048];
    fc_text out = fc_text_at(text, sizeof text);
    fc_limit_put_headers(&out, uses, n, all);
    bool matches =
        !out.overflow && fc_text_len(&out) == strlen(expected) && memcmp(text, expected, strlen(expected)) == 0;
    if (!matches)
        fprintf(stderr, "got %.*s\n", (int)fc_text_len(&out), text);
    return matches;
}

static void test_ratelimit_headers_list_enforced_limits_and_omit_dry_runs(void)
{
    fc_limit reported = {
        .name = SLICE("per_ip"), .policy = SLICE("\"per_ip\";q=100;w=60"), .table = &table, .send_headers = true};
    fc_limit quiet = {.name = SLICE("b"), .policy = SLICE("\"b\";q=1;w=1"), .table = &table};
    fc_limit dry = {.name = SLICE("dry"),
                    .policy = SLICE("\"dry\";q=1;w=1"),
                    .table = &table,
                    .send_headers = true,
                    .dry_run = true};
    fc_limit concurrency = {
        .name = SLICE("c"), .policy = SLICE("\"c\";q=5;qu=\"concurrent-requests\""), .send_headers = true};
    fc_limit_use uses[] = {
        use(&reported, true, 7, 0, 1),
        use(&quiet, false, 0, 2000000001, 5000000000),
        use(&dry, false, 0, 99000000000, 0),
        use(&concurrency, true, 4, 0, 0),
    };
    CHECK(fields_are(uses, 0, true, ""));
    CHECK(fields_are(uses + 1, 2, false, ""));
    CHECK(fields_are(uses, 4, false,
                     "RateLimit-Policy: \"per_ip\";q=100;w=60, \"c\";q=5;qu=\"concurrent-requests\"\r\n"
                     "RateLimit: \"per_ip\";r=7;t=1, \"c\";r=4\r\n"));
    CHECK(fields_are(uses, 4, true,
                     "RateLimit-Policy: \"per_ip\";q=100;w=60, \"b\";q=1;w=1, \"c\";q=5;qu=\"concurrent-requests\"\r\n"
                     "RateLimit: \"per_ip\";r=7;t=1, \"b\";r=0;t=3, \"c\";r=4\r\n"));
    uses[0] = use(&reported, true, UINT64_MAX, 0, 0);
    CHECK(fields_are(uses, 1, true,
                     "RateLimit-Policy: \"per_ip\";q=100;w=60\r\n"
                     "RateLimit: \"per_ip\";r=999999999999999;t=0\r\n"));
    uses[0] = use(&reported, false, 3, FC_GCRA_NEVER, 0);
    CHECK(fields_are(uses, 1, true, "RateLimit-Policy: \"per_ip\";q=100;w=60\r\nRateLimit: \"per_ip\";r=3\r\n"));
}

static void test_retry_after_is_longest_wait_among_exceeded_limits(void)
{
    fc_limit limit = {.table = &table}, dry = {.table = &table, .dry_run = true};
    fc_limit_use uses[] = {use(&limit, false, 0, 1, 0), use(&limit, false, 0, 2000000001, 0),
                           use(&limit, true, 0, 9000000000, 0), use(&dry, false, 0, 9000000000, 0),
                           use(&limit, false, 0, FC_GCRA_NEVER, 0)};
    CHECK(fc_limit_retry_after(uses, 0) == 1 && fc_limit_retry_after(uses, 1) == 1);
    CHECK(fc_limit_retry_after(uses, 5) == 3);
}

int main(void)
{
    test_addresses_in_same_prefix_share_limit_key();
    test_rate_limit_key_hash_changes_with_the_scope_and_with_the_values_and_order_of_key_fields();
    test_query_values_are_decoded_once_and_truncated_to_fit();
    test_ratelimit_headers_list_enforced_limits_and_omit_dry_runs();
    test_retry_after_is_longest_wait_among_exceeded_limits();
    return check_done("limit");
}

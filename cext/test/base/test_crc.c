#include <stdlib.h>
#include <string.h>

#include "fc/base/crc16.h"
#include "fc/base/crc32c.h"
#include "test/support/check.h"
#include "test/support/guard_page.h"

static uint32_t reference_crc32c(const unsigned char *p, size_t n)
{
    uint32_t crc = ~0u;
    for (size_t i = 0; i < n; i++) {
        crc ^= p[i];
        for (int bit = 0; bit < 8; bit++)
            crc = crc >> 1 ^ (crc & 1 ? 0x82F63B78u : 0);
    }
    return ~crc;
}

/* The test vectors are from RFC 3720, appendix B.4. */
static void test_crc32c_matches_rfc3720_vectors(void)
{
    static const unsigned char read_pdu[48] = {0x01,        0xC0,        [16] = 0x14, [22] = 0x04,
                                               [27] = 0x14, [31] = 0x18, [32] = 0x28, [40] = 0x02};
    unsigned char zeros[32] = {0}, ones[32], up[32], down[32];
    memset(ones, 0xFF, sizeof ones);
    for (unsigned i = 0; i < 32; i++) {
        up[i] = (unsigned char)i;
        down[i] = (unsigned char)(31 - i);
    }
    const struct {
        const void *p;
        size_t n;
        uint32_t crc;
    } cases[] = {
        {zeros, 32, 0x8A9136AAu},    {ones, 32, 0x62A8AB43u},       {up, 32, 0x46DD794Eu}, {down, 32, 0x113FDB5Cu},
        {read_pdu, 48, 0xD9963A56u}, {"123456789", 9, 0xE3069283u}, {NULL, 0, 0},
    };
    for (size_t i = 0; i < FC_ARRAY_LEN(cases); i++) {
        CHECK(fc_crc32c(0, cases[i].p, cases[i].n) == cases[i].crc);
        CHECK(fc_crc32c_portable(0, cases[i].p, cases[i].n) == cases[i].crc);
    }
    uint32_t crc = fc_crc32c(0, "foo", 3);
    CHECK(fc_crc32c_mask(crc) != crc && fc_crc32c_mask(fc_crc32c_mask(crc)) != crc);
    CHECK(fc_crc32c_unmask(fc_crc32c_mask(crc)) == crc && fc_crc32c_mask(0) == 0xA282EAD8u);
}

/* Covers lengths around the parallel stream sizes, both whole and split in two. A guard page detects over-reads. */
static void test_hardware_and_portable_crc32c_match_reference(void)
{
    enum { MAX_LEN = 3 * 1024 + 3 * 128 * 8 + 64 };
    guard g = guard_make(MAX_LEN);
    static unsigned char bytes[MAX_LEN];
    for (size_t i = 0; i < MAX_LEN; i++)
        bytes[i] = (unsigned char)(i * i >> 3 ^ i * 31);
    for (size_t n = 0; n < MAX_LEN; n += n < 1200 ? 1 : 97) {
        const char *p = guard_put(&g, (const char *)bytes, n);
        uint32_t crc = reference_crc32c(bytes, n);
        CHECK(fc_crc32c(0, p, n) == crc);
        CHECK(fc_crc32c_portable(0, p, n) == crc);
        size_t split = n * 7 / 11;
        CHECK(fc_crc32c(fc_crc32c(0, p, split), p + split, n - split) == crc);
        CHECK(fc_crc32c_portable(fc_crc32c(0, p, split), p + split, n - split) == crc);
    }
    guard_free(&g);
}

static uint32_t slot(const char *key) { return fc_crc16_slot(key, strlen(key)); }

/* The check value and hash tag examples are from the Redis Cluster specification. */
static void test_key_slots_match_redis_cluster_spec(void)
{
    CHECK(fc_crc16(0, "123456789", 9) == 0x31C3);
    CHECK(fc_crc16(fc_crc16(0, "1234", 4), "56789", 5) == 0x31C3);
    CHECK(slot("") == 0 && slot("foo") == 12182 && slot("somekey") == 11058);
    CHECK(slot("{user1000}.following") == slot("{user1000}.followers") &&
          slot("{user1000}.following") == slot("user1000"));
    CHECK(slot("foo{}{bar}") == fc_crc16(0, "foo{}{bar}", 10) % FC_CRC16_SLOTS);
    CHECK(slot("foo{{bar}}zap") == slot("{bar"));
    CHECK(slot("foo{bar}{zap}") == slot("bar"));
    CHECK(slot("}foo{bar") == fc_crc16(0, "}foo{bar", 8) % FC_CRC16_SLOTS);
    CHECK(slot("foo{") == fc_crc16(0, "foo{", 4) % FC_CRC16_SLOTS);
    guard g = guard_make(16);
    CHECK(fc_crc16_slot(guard_put(&g, "a{b", 3), 3) == slot("a{b"));
    guard_free(&g);
}

int main(void)
{
    test_crc32c_matches_rfc3720_vectors();
    test_hardware_and_portable_crc32c_match_reference();
    test_key_slots_match_redis_cluster_spec();
    return check_done("test_crc");
}

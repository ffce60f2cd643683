#include "scan.h"

#include <string.h>

#if defined(__x86_64__)
#include <immintrin.h>
#define FC_SCAN_X86 1
#endif

/* The FC_BYTE_* flags of each byte. FC_BYTE_PATH is pchar and '/' (RFC 3986 3.3), and FC_BYTE_QUERY adds '?'. Both
 * include the bytes that browsers leave unescaped under the URL Standard: [ ] | in a path, and also \ ^ ` { } in a
 * query. Neither standard allows '#', '"', '<' or '>'. */
const uint8_t fc_byte_class[256] = {
    /* clang-format off */
    0x01, 0x01, 0x01, 0x01, 0x01, 0x01, 0x01, 0x01, 0x01, 0x00, 0x01, 0x01, 0x01, 0x01, 0x01, 0x01, /* 0x00 */
    0x01, 0x01, 0x01, 0x01, 0x01, 0x01, 0x01, 0x01, 0x01, 0x01, 0x01, 0x01, 0x01, 0x01, 0x01, 0x01, /* 0x10 */
    0x00, 0x3e, 0x20, 0x02, 0x3e, 0x2e, 0x3e, 0x3e, 0x3c, 0x3c, 0x3e, 0x3e, 0x3c, 0x3e, 0x3e, 0x2c, /* 0x20 */
    0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x2c, 0x3c, 0x20, 0x3c, 0x20, 0x08, /* 0x30 */
    0x2c, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, /* 0x40 */
    0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x2c, 0x28, 0x2c, 0x2a, 0x3e, /* 0x50 */
    0x2a, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, /* 0x60 */
    0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x3e, 0x28, 0x2e, 0x28, 0x3e, 0x01, /* 0x70 */
    [128 ... 255] = FC_BYTE_RAW,
    /* clang-format on */
};

fc_scan_level fc_scan_best(void)
{
#if FC_SCAN_X86
    /* VBMI2 is tested only to identify CPUs that do not downclock for AVX-512 (Ice Lake, Zen 4 and later). */
    if (__builtin_cpu_supports("avx512bw") && __builtin_cpu_supports("avx512vbmi2"))
        return FC_SCAN_AVX512;
    if (__builtin_cpu_supports("avx2"))
        return FC_SCAN_AVX2;
    if (__builtin_cpu_supports("sse4.2"))
        return FC_SCAN_SSE42;
#endif
    return FC_SCAN_PLAIN;
}

static void block_plain(const char *p, uint64_t *ctl, uint64_t *nontoken)
{
    uint64_t c = 0, t = 0;
    for (unsigned i = 0; i < 64; i++) {
        c |= (uint64_t)fc_byte_is(p[i], FC_BYTE_CTL) << i;
        t |= (uint64_t)!fc_byte_is(p[i], FC_BYTE_TOKEN) << i;
    }
    *ctl = c;
    *nontoken = t;
}

#if FC_SCAN_X86

/* Sets of ASCII characters, as lookup tables for the pshufb instruction (a technique by Mula and Lemire). Byte b is in
 * a set if bit (b >> 4) of table[b & 15] is 1. pshufb returns 0 for bytes above 0x7F, so they are in no set.
 * test_scan.c checks each set against fc_byte_class. */
static const uint8_t set_ctl[16] = {3, 3, 3, 3, 3, 3, 3, 3, 3, 2, 3, 3, 3, 3, 3, 0x83};
static const uint8_t set_token[16] = {0xe8, 0xfc, 0xf8, 0xfc, 0xfc, 0xfc, 0xfc, 0xfc,
                                      0xf8, 0xf8, 0xf4, 0x54, 0xd0, 0x54, 0xf4, 0x70};
static const uint8_t set_path[16] = {0xb8, 0xfc, 0xf8, 0xf8, 0xfc, 0xfc, 0xfc, 0xfc,
                                     0xfc, 0xfc, 0xfc, 0x7c, 0xd4, 0x7c, 0xd4, 0x74};
static const uint8_t set_query[16] = {0xf8, 0xfc, 0xf8, 0xf8, 0xfc, 0xfc, 0xfc, 0xfc,
                                      0xfc, 0xfc, 0xfc, 0xfc, 0xf4, 0xfc, 0xf4, 0x7c};
static const uint8_t set_high[16] = {1, 2, 4, 8, 16, 32, 64, 128, 0, 0, 0, 0, 0, 0, 0, 0};

#define FC_TARGET_SSE42 __attribute__((target("sse4.2")))
#define FC_TARGET_AVX2 __attribute__((target("avx2")))
#define FC_TARGET_AVX512 __attribute__((target("avx512f,avx512bw")))

FC_TARGET_SSE42 static inline __m128i load_set_sse(const uint8_t *set)
{
    return _mm_loadu_si128((const __m128i *)(const void *)set);
}

/* Maps each byte b of x to 1 << (b >> 4), or to 0 if b is not ASCII. */
FC_TARGET_SSE42 static inline __m128i high_sse(__m128i x)
{
    return _mm_shuffle_epi8(load_set_sse(set_high), _mm_and_si128(_mm_srli_epi16(x, 4), _mm_set1_epi8(15)));
}

FC_TARGET_SSE42 static inline uint64_t outside_sse(__m128i x, __m128i high, __m128i set)
{
    __m128i member = _mm_and_si128(_mm_shuffle_epi8(set, x), high);
    return (uint32_t)_mm_movemask_epi8(_mm_cmpeq_epi8(member, _mm_setzero_si128()));
}

FC_TARGET_SSE42 static void blocks_sse(const char *p, size_t blocks, uint64_t *ctl, uint64_t *nontoken)
{
    const __m128i control = load_set_sse(set_ctl), token = load_set_sse(set_token);
    for (size_t b = 0; b < blocks; b++) {
        uint64_t c = 0, t = 0;
        for (unsigned i = 0; i < 64; i += 16) {
            __m128i x = _mm_loadu_si128((const __m128i *)(const void *)(p + b * 64 + i));
            __m128i high = high_sse(x);
            c |= outside_sse(x, high, control) << i;
            t |= outside_sse(x, high, token) << i;
        }
        ctl[b] = ~c;
        nontoken[b] = t;
    }
}

FC_TARGET_SSE42 static size_t target_sse(const char *buf, size_t at, size_t len, const uint8_t *members)
{
    const __m128i set = load_set_sse(members);
    for (; len - at >= 16; at += 16) {
        __m128i x = _mm_loadu_si128((const __m128i *)(const void *)(buf + at));
        uint64_t out = outside_sse(x, high_sse(x), set);
        if (out)
            return at + (unsigned)__builtin_ctzll(out);
    }
    return at;
}

FC_TARGET_AVX2 static inline __m256i load_set_avx(const uint8_t *set)
{
    return _mm256_broadcastsi128_si256(_mm_loadu_si128((const __m128i *)(const void *)set));
}

FC_TARGET_AVX2 static inline __m256i high_avx(__m256i x)
{
    return _mm256_shuffle_epi8(load_set_avx(set_high), _mm256_and_si256(_mm256_srli_epi16(x, 4), _mm256_set1_epi8(15)));
}

FC_TARGET_AVX2 static inline uint64_t outside_avx(__m256i x, __m256i high, __m256i set)
{
    __m256i member = _mm256_and_si256(_mm256_shuffle_epi8(set, x), high);
    return (uint32_t)_mm256_movemask_epi8(_mm256_cmpeq_epi8(member, _mm256_setzero_si256()));
}

FC_TARGET_AVX2 static void blocks_avx(const char *p, size_t blocks, uint64_t *ctl, uint64_t *nontoken)
{
    const __m256i control = load_set_avx(set_ctl), token = load_set_avx(set_token);
    for (size_t b = 0; b < blocks; b++) {
        __m256i x = _mm256_loadu_si256((const __m256i *)(const void *)(p + b * 64));
        __m256i y = _mm256_loadu_si256((const __m256i *)(const void *)(p + b * 64 + 32));
        __m256i high_x = high_avx(x), high_y = high_avx(y);
        ctl[b] = ~(outside_avx(x, high_x, control) | outside_avx(y, high_y, control) << 32);
        nontoken[b] = outside_avx(x, high_x, token) | outside_avx(y, high_y, token) << 32;
    }
}

FC_TARGET_AVX2 static size_t target_avx(const char *buf, size_t at, size_t len, const uint8_t *members)
{
    const __m256i set = load_set_avx(members);
    for (; len - at >= 32; at += 32) {
        __m256i x = _mm256_loadu_si256((const __m256i *)(const void *)(buf + at));
        uint64_t out = outside_avx(x, high_avx(x), set);
        if (out)
            return at + (unsigned)__builtin_ctzll(out);
    }
    return at;
}

FC_TARGET_AVX512 static inline __m512i load_set_avx512(const uint8_t *set)
{
    return _mm512_broadcast_i32x4(_mm_loadu_si128((const __m128i *)(const void *)set));
}

FC_TARGET_AVX512 static void blocks_avx512(const char *p, size_t blocks, uint64_t *ctl, uint64_t *nontoken)
{
    const __m512i control = load_set_avx512(set_ctl), token = load_set_avx512(set_token);
    const __m512i bits = load_set_avx512(set_high);
    for (size_t b = 0; b < blocks; b++) {
        __m512i x = _mm512_loadu_si512(p + b * 64);
        __m512i high = _mm512_shuffle_epi8(bits, _mm512_and_si512(_mm512_srli_epi16(x, 4), _mm512_set1_epi8(15)));
        ctl[b] = _mm512_test_epi8_mask(_mm512_shuffle_epi8(control, x), high);
        nontoken[b] = _mm512_testn_epi8_mask(_mm512_shuffle_epi8(token, x), high);
    }
}

#endif

static void scan_blocks(const char *p, size_t blocks, uint64_t *ctl, uint64_t *nontoken, fc_scan_level level)
{
#if FC_SCAN_X86
    if (level == FC_SCAN_AVX512) {
        blocks_avx512(p, blocks, ctl, nontoken);
        return;
    }
    if (level == FC_SCAN_AVX2) {
        blocks_avx(p, blocks, ctl, nontoken);
        return;
    }
    if (level == FC_SCAN_SSE42) {
        blocks_sse(p, blocks, ctl, nontoken);
        return;
    }
#endif
    for (size_t b = 0; b < blocks; b++)
        block_plain(p + b * 64, ctl + b, nontoken + b);
}

void fc_scan_fill(fc_scan *scan, size_t at)
{
    const char *p = scan->buf + at;
    size_t left = scan->len - at;
    size_t whole = left / 64 < FC_SCAN_BLOCKS ? left / 64 : FC_SCAN_BLOCKS;
    scan->base = at;
    scan_blocks(p, whole, scan->ctl, scan->nontoken, scan->level);
    scan->span = whole * 64;
    if (whole < FC_SCAN_BLOCKS) {
        size_t rest = left - whole * 64;
        uint64_t *ctl = scan->ctl + whole, *nontoken = scan->nontoken + whole;
        /* Fewer than 64 bytes remain. Instead of copying them to a padded block, scan the buffer's last 64 bytes and
         * shift out the bits of the bytes that precede them. */
        if (scan->len >= 64) {
            scan_blocks(scan->buf + scan->len - 64, 1, ctl, nontoken, scan->level);
            *ctl = rest ? *ctl >> (64 - rest) : 0;
            *nontoken = rest ? *nontoken >> (64 - rest) : 0;
        } else {
            char last[64] = {0};
            size_t n = rest;
            /* Hide from gcc that n < 64. It would otherwise inline memcpy as `rep movs`, which is slower. */
            __asm__("" : "+r"(n));
            memcpy(last, p, n);
            scan_blocks(last, 1, ctl, nontoken, scan->level);
        }
        *ctl |= ~0ull << rest;
        *nontoken |= ~0ull << rest;
        scan->span += rest + 1;
    }
}

size_t fc_scan_target(const char *buf, size_t at, size_t len, uint8_t class, fc_scan_level level)
{
#if FC_SCAN_X86
    const uint8_t *members = class == FC_BYTE_PATH ? set_path : set_query;
    if (level >= FC_SCAN_AVX2)
        at = target_avx(buf, at, len, members);
    else if (level == FC_SCAN_SSE42)
        at = target_sse(buf, at, len, members);
#endif
    while (at < len && fc_byte_is(buf[at], class))
        at++;
    return at;
}

/* Tests gzip and br decoding with random buffer sizes, and with truncated and invalid input. */
#include <brotli/encode.h>
#include <errno.h>
#include <string.h>
#include <zlib.h>

#include "fc/proto/decoder.h"
#include "test/support/check.h"

#define SIZE 300000u

static char input[SIZE], coded[2 * SIZE], output[4 * SIZE];
static uint32_t rng = 1;

static uint32_t random_below(uint32_t n)
{
    rng = rng * 1664525u + 1013904223u;
    return (rng >> 8) % n;
}

static size_t encoded(fc_coding coding, const char *p, size_t n, char *to)
{
    size_t len = SIZE + SIZE / 2;
    if (coding == FC_CODING_BR) {
        CHECK(BrotliEncoderCompress(4, 18, BROTLI_MODE_GENERIC, n, (const uint8_t *)p, &len, (uint8_t *)to));
        return len;
    }
    z_stream z = {
        .next_in = (Bytef *)(uintptr_t)p, .avail_in = (uInt)n, .next_out = (Bytef *)to, .avail_out = (uInt)len};
    CHECK(deflateInit2(&z, 6, Z_DEFLATED, 15 + 16, 8, Z_DEFAULT_STRATEGY) == Z_OK);
    CHECK(deflate(&z, Z_FINISH) == Z_STREAM_END);
    deflateEnd(&z);
    return len - z.avail_out;
}

/* Returns the decoded length, or -EBADMSG. `small` selects input and output buffers of a few bytes. */
static long decode(fc_decoder *d, const char *p, size_t n, bool small)
{
    size_t at = 0;
    for (size_t done = 0, piece; done < n; done += piece) {
        piece = 1 + random_below(small ? 20 : 30000);
        piece = piece < n - done ? piece : n - done;
        const char *from = p + done;
        size_t left = piece;
        int rc;
        do {
            size_t capacity = 1 + random_below(small || !random_below(4) ? 20 : 20000), before = capacity;
            char *out = output + at;
            rc = fc_decoder_step(d, &from, &left, &out, &capacity);
            CHECK(capacity <= before && out == output + at + (before - capacity));
            at += before - capacity;
            CHECK(at + 20001 < sizeof output);
            if (rc < 0)
                return rc;
        } while (rc == 1);
        CHECK(left == 0);
    }
    return (long)at;
}

static void test_decoding_restores_input_with_any_buffer_size(fc_coding coding)
{
    for (unsigned round = 0; round < 60; round++) {
        size_t size = random_below(3) ? random_below(SIZE) : random_below(100);
        for (size_t i = 0; i < size; i++)
            input[i] = (char)(round % 3 == 0 ? random_below(256) : round % 3 == 1 ? 'a' + random_below(4) : 'a');
        size_t n = encoded(coding, input, size, coded);
        fc_decoder *d = fc_decoder_new(coding);
        CHECK(!fc_decoder_ended(d));
        size_t half = random_below((uint32_t)n);
        CHECK(decode(d, coded, half, round % 2) >= 0 && !fc_decoder_ended(d)); /* Truncated input. */
        fc_decoder_free(d);
        d = fc_decoder_new(coding);
        CHECK(decode(d, coded, n, round % 2) == (long)size && memcmp(output, input, size) == 0);
        CHECK(fc_decoder_ended(d));
        if (coding == FC_CODING_GZIP) { /* Further gzip members are accepted. */
            CHECK(decode(d, coded, n, false) == (long)size && memcmp(output, input, size) == 0);
            CHECK(decode(d, coded, n / 2, false) >= 0 && !fc_decoder_ended(d));
        }
        fc_decoder_free(d);
    }
}

static void test_consecutive_gzip_members_decode_to_their_concatenated_contents(void)
{
    size_t a = encoded(FC_CODING_GZIP, "hello ", 6, coded), b = encoded(FC_CODING_GZIP, "world", 5, coded + a);
    const char *p = coded;
    size_t n = a + b, capacity = sizeof output;
    char *out = output;
    fc_decoder *d = fc_decoder_new(FC_CODING_GZIP);
    CHECK(fc_decoder_step(d, &p, &n, &out, &capacity) == 0 && n == 0 && fc_decoder_ended(d));
    CHECK(out - output == 11 && memcmp(output, "hello world", 11) == 0);
    fc_decoder_free(d);
}

/* Highly compressed input must be decoded one output buffer at a time. */
static void test_highly_compressed_input_is_decoded_one_output_buffer_at_a_time(fc_coding coding)
{
    memset(input, 0, SIZE);
    size_t n = encoded(coding, input, SIZE, coded), total = 0;
    const char *p = coded;
    fc_decoder *d = fc_decoder_new(coding);
    int rc = 1;
    for (unsigned steps = 0; rc == 1; steps++) {
        char buffer[4096], *out = buffer;
        size_t capacity = sizeof buffer;
        rc = fc_decoder_step(d, &p, &n, &out, &capacity);
        total += (size_t)(out - buffer);
        CHECK(steps < 200);
    }
    CHECK(rc == 0 && total == SIZE && n == 0 && fc_decoder_ended(d));
    fc_decoder_free(d);
}

static void test_corrupt_or_trailing_data_is_rejected(fc_coding coding)
{
    size_t n = encoded(coding, "some words, and some words, and some words", 42, coded);
    fc_decoder *d = fc_decoder_new(coding);
    coded[n] = coded[n + 1] = 'x'; /* Trailing garbage. */
    CHECK(decode(d, coded, n + 2, false) == -EBADMSG);
    fc_decoder_free(d);
    d = fc_decoder_new(coding);
    CHECK(decode(d, coded, n, false) == 42);
    CHECK(decode(d, "xx", 2, false) == -EBADMSG);
    fc_decoder_free(d);
    d = fc_decoder_new(coding);
    CHECK(decode(d, "\xff\xff\xff\xff, neither of them, and long enough to tell", 46, true) == -EBADMSG);
    fc_decoder_free(d);
    if (coding == FC_CODING_GZIP) {
        coded[n - 6] ^= 1; /* Corrupt the CRC. */
        d = fc_decoder_new(coding);
        CHECK(decode(d, coded, n, true) == -EBADMSG && !fc_decoder_ended(d));
        fc_decoder_free(d);
    }
}

int main(void)
{
    for (fc_coding coding = FC_CODING_GZIP; coding < FC_CODING_COUNT; coding++) {
        test_decoding_restores_input_with_any_buffer_size(coding);
        test_highly_compressed_input_is_decoded_one_output_buffer_at_a_time(coding);
        test_corrupt_or_trailing_data_is_rejected(coding);
    }
    test_consecutive_gzip_members_decode_to_their_concatenated_contents();
    return check_done("decoder");
}

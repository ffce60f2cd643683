/* Tests the encoders against the zlib and Brotli decoders, and Accept-Encoding negotiation. */
#include <brotli/decode.h>
#include <stdlib.h>
#include <string.h>
#include <zlib.h>

#include "fc/proto/encoder.h"
#include "test/support/check.h"

#define SIZE 300000u

static char input[SIZE], coded[2 * SIZE], output[SIZE + 1];
static uint32_t rng;

static uint32_t random_below(uint32_t n)
{
    rng = rng * 1664525u + 1013904223u;
    return (rng >> 8) % n;
}

static size_t decoded(fc_coding coding, size_t n)
{
    if (coding == FC_CODING_BR) {
        size_t len = sizeof output;
        CHECK(BrotliDecoderDecompress(n, (uint8_t *)coded, &len, (uint8_t *)output) == BROTLI_DECODER_RESULT_SUCCESS);
        return len;
    }
    z_stream z = {
        .next_in = (Bytef *)coded, .avail_in = (uInt)n, .next_out = (Bytef *)output, .avail_out = sizeof output};
    CHECK(inflateInit2(&z, 15 + 16) == Z_OK);
    CHECK(inflate(&z, Z_FINISH) == Z_STREAM_END && z.avail_in == 0);
    inflateEnd(&z);
    return sizeof output - z.avail_out;
}

static size_t encode(fc_encoder *e, const char *p, size_t n, size_t at, fc_encode_op op)
{
    for (;;) {
        size_t capacity = 1 + random_below(random_below(4) ? 5000 : 20), before = capacity;
        char *out = coded + at;
        bool more = fc_encoder_step(e, &p, &n, &out, &capacity, op);
        at += before - capacity;
        CHECK(at + 6000 < sizeof coded);
        if (!more)
            break;
    }
    CHECK(n == 0);
    return at;
}

static void test_reference_decoders_restore_encoded_input(fc_coding coding, int level)
{
    for (unsigned round = 0; round < 30; round++) {
        size_t size = random_below(3) ? random_below(SIZE) : random_below(100), at = 0;
        for (size_t i = 0; i < size; i++)
            input[i] = (char)(round % 3 ? 'a' + random_below(4) : random_below(256));
        fc_encoder *e = fc_encoder_new(coding, level);
        for (size_t done = 0, n; done < size; done += n) {
            n = 1 + random_below(30000);
            n = n < size - done ? n : size - done;
            at = encode(e, input + done, n, at, random_below(3) ? FC_ENCODE_MORE : FC_ENCODE_FLUSH);
        }
        at = encode(e, NULL, 0, at, FC_ENCODE_END);
        fc_encoder_free(e);
        CHECK(decoded(coding, at) == size && memcmp(output, input, size) == 0);
    }
}

static void test_flushed_encoder_output_can_be_decoded_before_the_stream_is_finished(void)
{
    fc_encoder *e = fc_encoder_new(FC_CODING_GZIP, 6);
    size_t at = encode(e, "hello", 5, 0, FC_ENCODE_FLUSH);
    z_stream z = {
        .next_in = (Bytef *)coded, .avail_in = (uInt)at, .next_out = (Bytef *)output, .avail_out = sizeof output};
    CHECK(inflateInit2(&z, 15 + 16) == Z_OK);
    CHECK(inflate(&z, Z_SYNC_FLUSH) == Z_OK && z.total_out == 5 && memcmp(output, "hello", 5) == 0);
    inflateEnd(&z);
    fc_encoder_free(e);
    e = fc_encoder_new(FC_CODING_BR, 4);
    at = encode(e, "hello", 5, 0, FC_ENCODE_FLUSH);
    BrotliDecoderState *d = BrotliDecoderCreateInstance(NULL, NULL, NULL);
    size_t in = at, capacity = sizeof output;
    const uint8_t *from = (uint8_t *)coded;
    uint8_t *to = (uint8_t *)output;
    CHECK(BrotliDecoderDecompressStream(d, &in, &from, &capacity, &to, NULL) == BROTLI_DECODER_RESULT_NEEDS_MORE_INPUT);
    CHECK(sizeof output - capacity == 5 && memcmp(output, "hello", 5) == 0);
    BrotliDecoderDestroyInstance(d);
    fc_encoder_free(e);
}

static void test_accept_encoding_selects_preferred_coding(void)
{
    enum { BOTH = 1u << FC_CODING_GZIP | 1u << FC_CODING_BR, GZIP = 1u << FC_CODING_GZIP };
    static const struct {
        const char *value; /* NULL: no field */
        uint32_t allowed;
        fc_coding best;
    } cases[] = {
        {NULL, BOTH, FC_CODING_IDENTITY},
        {"", BOTH, FC_CODING_IDENTITY},
        {"gzip", BOTH, FC_CODING_GZIP},
        {"GZip", BOTH, FC_CODING_GZIP},
        {"x-gzip", BOTH, FC_CODING_GZIP},
        {"br", BOTH, FC_CODING_BR},
        {"br", GZIP, FC_CODING_IDENTITY},
        {"gzip, deflate, br", BOTH, FC_CODING_BR},
        {"br, gzip", GZIP, FC_CODING_GZIP},
        {"gzip;q=1.0, br;q=0.9", BOTH, FC_CODING_GZIP},
        {"gzip ; q=0.001 ,\tbr;q=0", BOTH, FC_CODING_GZIP},
        {"gzip;q=0", BOTH, FC_CODING_IDENTITY},
        {"*", BOTH, FC_CODING_BR},
        {"*;q=0", BOTH, FC_CODING_IDENTITY},
        {"br;q=0, *", BOTH, FC_CODING_GZIP},
        {"identity", BOTH, FC_CODING_IDENTITY},
        {"identity;q=0.5, gzip;q=0.4", BOTH, FC_CODING_IDENTITY},
        {"identity;q=0.5, gzip;q=0.6", BOTH, FC_CODING_GZIP},
        {"identity;q=0.5, gzip;q=0.5", BOTH, FC_CODING_IDENTITY},
        {"gzip;q=2, br;q=abc", BOTH, FC_CODING_IDENTITY},
        {"gzip;q=1.001", BOTH, FC_CODING_IDENTITY},
        {"gzip;x=1", BOTH, FC_CODING_IDENTITY},
        {"gzipped, brotli", BOTH, FC_CODING_IDENTITY},
        {",,gzip,,", BOTH, FC_CODING_GZIP},
    };
    for (size_t i = 0; i < FC_ARRAY_LEN(cases); i++) {
        fc_accept_coding a = {0};
        if (cases[i].value)
            fc_accept_coding_read(&a, (fc_slice){cases[i].value, strlen(cases[i].value)});
        fc_coding best = fc_accept_coding_best(&a, cases[i].allowed);
        CHECK(best == cases[i].best);
        if (best != cases[i].best)
            fprintf(stderr, "  %s\n", cases[i].value ? cases[i].value : "(none)");
    }
    fc_accept_coding a = {0};
    fc_accept_coding_read(&a, (fc_slice){"gzip;q=0.5", 10});
    fc_accept_coding_read(&a, (fc_slice){"br", 2});
    CHECK(fc_accept_coding_best(&a, BOTH) == FC_CODING_BR);
}

int main(void)
{
    rng = (uint32_t)check_seed(1);
    test_reference_decoders_restore_encoded_input(FC_CODING_GZIP, 1);
    test_reference_decoders_restore_encoded_input(FC_CODING_GZIP, 6);
    test_reference_decoders_restore_encoded_input(FC_CODING_BR, 0);
    test_reference_decoders_restore_encoded_input(FC_CODING_BR, 4);
    test_flushed_encoder_output_can_be_decoded_before_the_stream_is_finished();
    test_accept_encoding_selects_preferred_coding();
    return check_done("encoder");
}

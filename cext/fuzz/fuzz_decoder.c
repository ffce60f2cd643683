/* Checks that gzip and br output and success do not depend on buffer sizes. The kind of failure may differ, because
 * libbrotli can detect corruption early or wait for more input. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/proto/decoder.h"

#define OUTPUT_MAX (1u << 18)

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* Returns 0 if complete, 1 at the output limit, 2 if truncated, or -EBADMSG. Input pieces are copied so that ASan
 * detects out-of-bounds reads. */
static int run(fc_coding coding, const char *p, size_t n, size_t step, size_t output_step, char *output,
               size_t *output_len)
{
    fc_decoder *d = fc_decoder_new(coding);
    int rc = 0;
    *output_len = 0;
    for (size_t at = 0, piece; at < n && rc == 0; at += piece) {
        piece = n - at < step ? n - at : step;
        char *copy = malloc(piece);
        memcpy(copy, p + at, piece);
        const char *from = copy;
        size_t left = piece;
        do {
            size_t capacity = output_step < OUTPUT_MAX - *output_len ? output_step : OUTPUT_MAX - *output_len,
                   before = capacity;
            char *out = output + *output_len;
            if (!capacity)
                break;
            rc = fc_decoder_step(d, &from, &left, &out, &capacity);
            *output_len += before - capacity;
            if (rc == 1 && left == piece && before == capacity)
                abort(); /* No progress. */
        } while (rc == 1);
        if (rc == 0 && left)
            abort();
        free(copy);
    }
    if (rc == 0 && !fc_decoder_ended(d))
        rc = 2;
    fc_decoder_free(d);
    return rc;
}

/* Byte 0 selects the coding, byte 1 the input size and byte 2 the output size per step. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static char a[OUTPUT_MAX], b[OUTPUT_MAX];
    if (size < 4 || size > 8192)
        return 0;
    fc_coding coding = data[0] & 1 ? FC_CODING_BR : FC_CODING_GZIP;
    const char *p = (const char *)data + 3;
    size_t n = size - 3, a_len, b_len;
    int whole = run(coding, p, n, n, OUTPUT_MAX, a, &a_len);
    int pieces = run(coding, p, n, 1u + data[1], 1u + 16u * data[2], b, &b_len);
    if (whole != 1 && pieces != 1 && ((whole == 0) != (pieces == 0) || (whole == 0 && a_len != b_len)))
        abort();
    if (memcmp(a, b, a_len < b_len ? a_len : b_len) != 0)
        abort();
    return 0;
}

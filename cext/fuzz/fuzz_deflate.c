/* Checks that compression round-trips, and that inflating arbitrary input respects the output limit and does not depend
 * on how it is split. The latter needs the largest window; see invariant 2 in fc/proto/deflate.h. */
#include <stdlib.h>
#include <string.h>

#include "fc/proto/deflate.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void round_trip(const fc_deflate_options *options, const char *p, size_t n, size_t step)
{
    fc_deflater *d = fc_deflater_new(options);
    fc_inflater *z = fc_inflater_new(options->bits, options->takeover);
    fc_grow compressed, inflated;
    fc_grow_init(&compressed, 1 << 24);
    fc_grow_init(&inflated, 2 * n);
    for (int message = 0; message < 2; message++) { /* The second message may reference the first. */
        compressed.len = 0;
        for (size_t at = 0, piece; at < n; at += piece) {
            piece = n - at < step ? n - at : step;
            if (fc_deflater_run(d, p + at, piece, at + piece == n, &compressed) != FC_DEFLATE_OK)
                abort();
        }
        for (size_t at = 0, piece; at < compressed.len; at += piece) {
            piece = compressed.len - at < step ? compressed.len - at : step;
            if (fc_inflater_run(z, compressed.p + at, piece, at + piece == compressed.len, &inflated) != FC_DEFLATE_OK)
                abort();
        }
        if (inflated.len != n * (size_t)(message + 1) || memcmp(inflated.p + inflated.len - n, p, n) != 0)
            abort();
    }
    fc_grow_reset(&compressed, 0);
    fc_grow_reset(&inflated, 0);
    fc_deflater_free(d);
    fc_inflater_free(z);
}

static fc_deflate_result expand(const char *p, size_t n, size_t step, fc_grow *out)
{
    fc_inflater *z = fc_inflater_new(15, false);
    fc_deflate_result result = FC_DEFLATE_OK;
    for (size_t at = 0, piece; at < n && result == FC_DEFLATE_OK; at += piece) {
        piece = n - at < step ? n - at : step;
        char *copy = malloc(piece);
        memcpy(copy, p + at, piece);
        result = fc_inflater_run(z, copy, piece, at + piece == n, out);
        free(copy);
    }
    if (out->len > out->max || out->cap > out->max)
        abort();
    fc_inflater_free(z);
    return result;
}

/* Byte 0 selects window bits and takeover, byte 1 the piece size, and byte 2 the level and output limit. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size < 4 || size > 8192)
        return 0;
    const char *p = (const char *)data + 3;
    size_t n = size - 3, step = 1 + data[1];
    fc_deflate_options options = {.bits = (uint8_t)(8 + data[0] % 8),
                                  .takeover = data[0] >> 4 & 1,
                                  .keep_memory = data[0] >> 5 & 1,
                                  .mem_level = (uint8_t)(1 + data[2] % 9),
                                  .level = (int8_t)(data[2] / 9 % 10)};
    round_trip(&options, p, n, step);
    fc_grow whole, pieces;
    fc_grow_init(&whole, (size_t)data[2] << 6);
    fc_grow_init(&pieces, (size_t)data[2] << 6);
    if (expand(p, n, n, &whole) != expand(p, n, step, &pieces) || whole.len != pieces.len ||
        (whole.len && memcmp(whole.p, pieces.p, whole.len) != 0))
        abort();
    fc_grow_reset(&whole, 0);
    fc_grow_reset(&pieces, 0);
    return 0;
}

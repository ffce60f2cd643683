#include "fc/proto/encoder.h"

#include <brotli/encode.h>
#include <stdlib.h>
#include <string.h>
#include <zlib.h>

#include "fc/base/slice.h"

struct fc_encoder {
    fc_coding coding;
    z_stream gzip;
    BrotliEncoderState *br;
};

const char *fc_coding_name(fc_coding coding)
{
    static const char *names[FC_CODING_COUNT] = {"", "gzip", "br"};
    return names[coding];
}

fc_encoder *fc_encoder_new(fc_coding coding, int level)
{
    fc_encoder *e = calloc(1, sizeof *e);
    if (!e)
        return NULL;
    e->coding = coding;
    if (coding == FC_CODING_GZIP) {
        if (deflateInit2(&e->gzip, level, Z_DEFLATED, 15 + 16, 8, Z_DEFAULT_STRATEGY) == Z_OK)
            return e;
    } else if ((e->br = BrotliEncoderCreateInstance(NULL, NULL, NULL))) {
        BrotliEncoderSetParameter(e->br, BROTLI_PARAM_QUALITY, (uint32_t)level);
        /* Limit Brotli's window to 2**18 bytes (256 KB) to save memory. That is enough for a typical web page. */
        BrotliEncoderSetParameter(e->br, BROTLI_PARAM_LGWIN, 18);
        return e;
    }
    free(e);
    return NULL;
}

void fc_encoder_free(fc_encoder *e)
{
    if (!e)
        return;
    if (e->coding == FC_CODING_GZIP)
        deflateEnd(&e->gzip);
    else
        BrotliEncoderDestroyInstance(e->br);
    free(e);
}

static bool step_gzip(fc_encoder *e, const char **p, size_t *n, char **out, size_t *capacity, fc_encode_op op)
{
    static const int flush[] = {Z_NO_FLUSH, Z_SYNC_FLUSH, Z_FINISH};
    z_stream *z = &e->gzip;
    z->next_in = (Bytef *)(uintptr_t)*p;
    z->avail_in = (uInt)*n;
    z->next_out = (Bytef *)*out;
    z->avail_out = (uInt)*capacity;
    int rc = deflate(z, flush[op]);
    *p += *n - z->avail_in;
    *n = z->avail_in;
    *out += *capacity - z->avail_out;
    *capacity = z->avail_out;
    /* If the output buffer is full, zlib may have more output pending, so request another call. */
    return op == FC_ENCODE_END ? rc != Z_STREAM_END : *n > 0 || *capacity == 0;
}

static bool step_br(fc_encoder *e, const char **p, size_t *n, char **out, size_t *capacity, fc_encode_op op)
{
    static const BrotliEncoderOperation ops[] = {BROTLI_OPERATION_PROCESS, BROTLI_OPERATION_FLUSH,
                                                 BROTLI_OPERATION_FINISH};
    const uint8_t *in = (const uint8_t *)*p;
    uint8_t *to = (uint8_t *)*out;
    BrotliEncoderCompressStream(e->br, ops[op], n, &in, capacity, &to, NULL);
    *p = (const char *)in;
    *out = (char *)to;
    return *n > 0 || BrotliEncoderHasMoreOutput(e->br) || (op == FC_ENCODE_END && !BrotliEncoderIsFinished(e->br));
}

bool fc_encoder_step(fc_encoder *e, const char **p, size_t *n, char **out, size_t *capacity, fc_encode_op op)
{
    return e->coding == FC_CODING_GZIP ? step_gzip(e, p, n, out, capacity, op) : step_br(e, p, n, out, capacity, op);
}

/* --- Accept-Encoding ---------------------------------------------------------------------------------------------- */

static fc_slice trimmed(const char *p, const char *end) { return fc_slice_trim((fc_slice){p, (size_t)(end - p)}); }

/* Parses a weight such as "q=0.5" into thousandths (RFC 9110 12.4.2). Returns -1 if it is malformed. */
static int weight_of(fc_slice s)
{
    if (s.n < 3 || (s.p[0] | 0x20) != 'q' || s.p[1] != '=' || s.n > 7 || (s.p[2] != '0' && s.p[2] != '1') ||
        (s.n > 3 && s.p[3] != '.'))
        return -1;
    int q = (s.p[2] - '0') * 1000, scale = 100;
    for (size_t i = 4; i < s.n; i++, scale /= 10) {
        if (s.p[i] < '0' || s.p[i] > '9')
            return -1;
        q += (s.p[i] - '0') * scale;
    }
    return q <= 1000 ? q : -1;
}

/* Removes the first member from a nonempty list, and returns its name. *q receives its weight, or -1 if malformed. */
static fc_slice take_weighted(fc_slice *list, int *q)
{
    const char *p = list->p, *comma = memchr(p, ',', list->n), *end = comma ? comma : p + list->n;
    const char *semicolon = memchr(p, ';', (size_t)(end - p));
    size_t taken = (size_t)(end - p) + (comma != NULL);
    *list = (fc_slice){p + taken, list->n - taken};
    *q = semicolon ? weight_of(trimmed(semicolon + 1, end)) : 1000;
    return trimmed(p, semicolon ? semicolon : end);
}

static void read_member(fc_accept_coding *a, fc_slice *list)
{
    int q;
    fc_slice name = take_weighted(list, &q);
    if (!name.n || q < 0)
        return;
    if (fc_slice_is_nocase(name, "*")) {
        a->rest = (uint16_t)q;
        a->has_rest = true;
        return;
    }
    fc_coding coding = fc_slice_is_nocase(name, "gzip") || fc_slice_is_nocase(name, "x-gzip") ? FC_CODING_GZIP
                       : fc_slice_is_nocase(name, "br")                                       ? FC_CODING_BR
                       : fc_slice_is_nocase(name, "identity")                                 ? FC_CODING_IDENTITY
                                                                                              : FC_CODING_COUNT;
    if (coding == FC_CODING_COUNT)
        return;
    a->q[coding] = (uint16_t)q;
    a->listed[coding] = true;
}

void fc_accept_coding_read(fc_accept_coding *a, fc_slice value)
{
    a->any = true;
    while (value.n)
        read_member(a, &value);
}

void fc_accept_coding_find(fc_slice value, fc_slice name, int *weight)
{
    for (int q; value.n;)
        if (fc_slice_equal_nocase(take_weighted(&value, &q), name) && q >= 0)
            *weight = q;
}

fc_coding fc_accept_coding_best(const fc_accept_coding *a, uint32_t allowed)
{
    fc_coding best = FC_CODING_IDENTITY;
    /* Identity is the fallback. It competes with other codings only if the client lists it. */
    uint16_t best_q = a->listed[FC_CODING_IDENTITY] ? a->q[FC_CODING_IDENTITY] : 0;
    for (fc_coding coding = FC_CODING_GZIP; coding < FC_CODING_COUNT; coding++) {
        uint16_t q = a->listed[coding] ? a->q[coding] : a->has_rest ? a->rest : 0;
        if (a->any && (allowed & 1u << coding) && q && q >= best_q &&
            (best != FC_CODING_IDENTITY || q > best_q || !a->listed[0]))
            best = coding, best_q = q;
    }
    return best;
}

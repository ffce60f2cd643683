/* Optional LZ4 and Zstandard block compression.
 *
 * liblz4.so.1 and libzstd.so.1 are loaded with dlopen when a store is opened, so they are not build dependencies. If a
 * library is missing, writers store blocks uncompressed, and reading a block that needs it fails with
 * FC_CODEC_EMISSING.
 *
 * An open fc_codecs is immutable and thread-safe. */
#pragma once

#include "fc/base/base.h"

/* Compression type. These values are stored on disk. */
typedef enum fc_codec {
    FC_CODEC_NONE = 0,
    FC_CODEC_LZ4 = 1,
    FC_CODEC_ZSTD = 2,
} fc_codec;

enum {
    FC_CODEC_EMISSING = -10401, /* The compression library is not installed. */
    FC_CODEC_ECORRUPT = -10402, /* The input is corrupt or has the wrong uncompressed size. */
};

typedef struct fc_codecs {
    void *lz4, *zstd; /* dlopen handles of the libraries; NULL if a library is not installed. */
    int (*lz4_compress)(const char *src, char *dst, int n, int cap);
    int (*lz4_decompress)(const char *src, char *dst, int n, int cap);
    size_t (*zstd_compress)(void *dst, size_t cap, const void *src, size_t n, int level);
    size_t (*zstd_decompress)(void *dst, size_t cap, const void *src, size_t n);
    unsigned (*zstd_is_error)(size_t code);
} fc_codecs;

/* Load the compression libraries that are installed. Never fails. */
void fc_codecs_open(fc_codecs *c);
void fc_codecs_close(fc_codecs *c);
bool fc_codecs_have(const fc_codecs *c, fc_codec codec);

/* Compress `src` into `dst` and return the compressed size. Returns 0 if the codec is unavailable or the result would
 * not be smaller than `cap`. */
size_t fc_codec_compress(const fc_codecs *c, fc_codec codec, const char *src, size_t n, char *dst, size_t cap);
/* Decompress `src` into exactly `out_n` bytes at `dst`. Returns 0 or an FC_CODEC_E* error. Safe on untrusted input. */
int fc_codec_decompress(const fc_codecs *c, fc_codec codec, const char *src, size_t n, char *dst, size_t out_n);

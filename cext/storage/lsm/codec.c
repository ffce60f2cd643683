#include "fc/storage/codec.h"

#include <dlfcn.h>
#include <limits.h>
#include <string.h>

/* Zstandard level. Level 3 would double compaction CPU time and shrink tables by only a few percent. */
#define ZSTD_LEVEL 1

/* Look up `name` in the library and store it in the function pointer at `function`. memcpy is used because ISO C
 * forbids casting dlsym's result to a function pointer. */
static bool load_symbol(void *library, const char *name, void *function)
{
    void *p = library ? dlsym(library, name) : NULL;
    memcpy(function, &p, sizeof p);
    return p != NULL;
}

static void close_library(void **library)
{
    if (*library)
        dlclose(*library);
    *library = NULL;
}

void fc_codecs_open(fc_codecs *c)
{
    *c = (fc_codecs){.lz4 = dlopen("liblz4.so.1", RTLD_NOW | RTLD_LOCAL),
                     .zstd = dlopen("libzstd.so.1", RTLD_NOW | RTLD_LOCAL)};
    if (!load_symbol(c->lz4, "LZ4_compress_default", &c->lz4_compress) ||
        !load_symbol(c->lz4, "LZ4_decompress_safe", &c->lz4_decompress))
        close_library(&c->lz4);
    if (!load_symbol(c->zstd, "ZSTD_compress", &c->zstd_compress) ||
        !load_symbol(c->zstd, "ZSTD_decompress", &c->zstd_decompress) ||
        !load_symbol(c->zstd, "ZSTD_isError", &c->zstd_is_error))
        close_library(&c->zstd);
}

void fc_codecs_close(fc_codecs *c)
{
    close_library(&c->lz4);
    close_library(&c->zstd);
}

bool fc_codecs_have(const fc_codecs *c, fc_codec codec)
{
    return codec == FC_CODEC_NONE || (codec == FC_CODEC_LZ4 && c->lz4) || (codec == FC_CODEC_ZSTD && c->zstd);
}

size_t fc_codec_compress(const fc_codecs *c, fc_codec codec, const char *src, size_t n, char *dst, size_t cap)
{
    if (n > INT_MAX || cap == 0)
        return 0;
    cap--;
    if (codec == FC_CODEC_LZ4 && c->lz4) {
        int size = c->lz4_compress(src, dst, (int)n, (int)cap);
        return size > 0 ? (size_t)size : 0;
    }
    if (codec == FC_CODEC_ZSTD && c->zstd) {
        size_t size = c->zstd_compress(dst, cap, src, n, ZSTD_LEVEL);
        return c->zstd_is_error(size) ? 0 : size;
    }
    return 0;
}

int fc_codec_decompress(const fc_codecs *c, fc_codec codec, const char *src, size_t n, char *dst, size_t out_n)
{
    if (n > INT_MAX || out_n > INT_MAX)
        return FC_CODEC_ECORRUPT;
    if (!fc_codecs_have(c, codec))
        return codec == FC_CODEC_LZ4 || codec == FC_CODEC_ZSTD ? FC_CODEC_EMISSING : FC_CODEC_ECORRUPT;
    if (codec == FC_CODEC_NONE) {
        if (n != out_n)
            return FC_CODEC_ECORRUPT;
        memcpy(dst, src, n);
        return 0;
    }
    if (codec == FC_CODEC_LZ4)
        return c->lz4_decompress(src, dst, (int)n, (int)out_n) == (int)out_n ? 0 : FC_CODEC_ECORRUPT;
    size_t size = c->zstd_decompress(dst, out_n, src, n);
    return !c->zstd_is_error(size) && size == out_n ? 0 : FC_CODEC_ECORRUPT;
}

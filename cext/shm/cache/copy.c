/* Copies and compares bytes in block chains. Accesses use whole atomic words, so concurrent reads are never torn. */
#include "internal.h"

static uint32_t min_u32(uint32_t a, uint32_t b) { return a < b ? a : b; }

bool cache_copy_out(const fc_cache *c, const cache_shard *s, cache_cursor *from, void *out, uint32_t n)
{
    char *to = out;
    while (n > 0) {
        if (!cache_seek(c, s, from))
            return false;
        const cache_word *words = (const cache_word *)(void *)cache_block(c, s, from->block);
        uint32_t length = min_u32(n, c->options.block - from->at), at = from->at, end = at + length;
        if (at % 8 != 0) {
            uint64_t word = cache_word_get(&words[at / 8]);
            uint32_t part = min_u32(8 - at % 8, length);
            memcpy(to, (char *)&word + at % 8, part);
            to += part;
            at += part;
        }
        for (; at + 8 <= end; at += 8, to += 8) {
            uint64_t word = cache_word_get(&words[at / 8]);
            memcpy(to, &word, 8);
        }
        if (at < end) {
            uint64_t word = cache_word_get(&words[at / 8]);
            memcpy(to, &word, end - at);
            to += end - at;
        }
        from->at = end;
        n -= length;
    }
    return true;
}

/* Write part of a word. The read-modify-write is safe because the writer owns the block. */
static void put_part(cache_word *word, uint32_t at, const char *p, uint32_t n)
{
    uint64_t value = *word;
    memcpy((char *)&value + at, p, n);
    cache_word_put(word, value);
}

bool cache_copy_in(const fc_cache *c, cache_shard *s, cache_cursor *to, const void *bytes, uint32_t n)
{
    const char *p = bytes;
    while (n > 0) {
        if (!cache_seek(c, s, to))
            return false;
        cache_word *words = (cache_word *)(void *)cache_block(c, s, to->block);
        uint32_t length = min_u32(n, c->options.block - to->at), at = to->at, end = at + length;
        if (at % 8 != 0) {
            uint32_t part = min_u32(8 - at % 8, length);
            put_part(&words[at / 8], at % 8, p, part);
            p += part;
            at += part;
        }
        for (; at + 8 <= end; at += 8, p += 8) {
            uint64_t word;
            memcpy(&word, p, 8);
            cache_word_put(&words[at / 8], word);
        }
        if (at < end) {
            put_part(&words[at / 8], 0, p, end - at);
            p += end - at;
        }
        to->at = end;
        n -= length;
    }
    return true;
}

bool cache_equal(const fc_cache *c, const cache_shard *s, cache_cursor from, const char *p, uint32_t n)
{
    while (n > 0) {
        if (!cache_seek(c, s, &from))
            return false;
        const cache_word *words = (const cache_word *)(void *)cache_block(c, s, from.block) + from.at / 8;
        uint32_t length = min_u32(n, c->options.block - from.at);
        n -= length;
        from.at += length;
        for (; length >= 8; length -= 8, p += 8, words++) {
            uint64_t word;
            memcpy(&word, p, 8);
            if (word != cache_word_get(words))
                return false;
        }
        if (length > 0) {
            uint64_t word = cache_word_get(words);
            if (memcmp(&word, p, length) != 0)
                return false;
            p += length;
        }
    }
    return true;
}

bool cache_equal_chains(const fc_cache *c, const cache_shard *s, cache_cursor a, cache_cursor b, uint32_t n)
{
    char chunk[64];
    while (n > 0) {
        uint32_t length = min_u32(n, sizeof chunk);
        /* Keys are 8-byte aligned and the chunk size is a multiple of 8, so `b` stays aligned for cache_equal. */
        if (!cache_copy_out(c, s, &a, chunk, length) || !cache_seek(c, s, &b) || !cache_equal(c, s, b, chunk, length))
            return false;
        b.at += length;
        n -= length;
    }
    return true;
}

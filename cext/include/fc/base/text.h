/* String builder over a fixed-size buffer.
 *
 * An append that does not fit is skipped and sets `overflow`, so the caller needs to check only once at the end. */
#pragma once

#include <string.h>

#include "fc/base/base.h"

typedef struct fc_text {
    char *start, *p, *end;
    bool overflow;
} fc_text;

static inline fc_text fc_text_at(char *start, size_t capacity)
{
    return (fc_text){.start = start, .p = start, .end = start + capacity};
}

static inline size_t fc_text_len(const fc_text *t) { return (size_t)(t->p - t->start); }

static inline void fc_text_put(fc_text *t, const char *s, size_t n)
{
    if (FC_UNLIKELY((size_t)(t->end - t->p) < n)) {
        t->overflow = true;
        return;
    }
    if (n) /* Skip memcpy for an empty string, whose pointer may be NULL. */
        memcpy(t->p, s, n);
    t->p += n;
}

static inline void fc_text_slice(fc_text *t, fc_slice s) { fc_text_put(t, s.p, s.n); }

/* Append `s` with its ASCII letters in lower case. */
static inline void fc_text_lower(fc_text *t, fc_slice s)
{
    char *p = t->p;
    fc_text_slice(t, s);
    for (; p < t->p; p++)
        if (*p >= 'A' && *p <= 'Z')
            *p |= 0x20;
}

/* Append a string literal. */
#define FC_TEXT_LIT(t, literal) fc_text_put((t), (literal), sizeof(literal) - 1)

static inline void fc_text_u64(fc_text *t, uint64_t v)
{
    char digits[20];
    int i = 20;
    do {
        digits[--i] = (char)('0' + v % 10);
        v /= 10;
    } while (v);
    fc_text_put(t, digits + i, (size_t)(20 - i));
}

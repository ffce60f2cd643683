/* Comparison of byte strings, and conversion of ASCII characters. */
#pragma once

#include <string.h>

#include "fc/base/base.h"

/* Return the bytes that span `s` covers in the buffer `base`. */
static inline fc_slice fc_slice_at(const char *base, fc_span s) { return (fc_slice){base + s.off, s.len}; }

static inline bool fc_slice_equal(fc_slice a, fc_slice b) { return a.n == b.n && memcmp(a.p, b.p, a.n) == 0; }

/* Compare two slices lexicographically, with the same result convention as memcmp. */
static inline int fc_slice_compare(fc_slice a, fc_slice b)
{
    size_t n = a.n < b.n ? a.n : b.n;
    int order = n > 0 ? memcmp(a.p, b.p, n) : 0;
    return order != 0 ? order : (a.n > b.n) - (a.n < b.n);
}

/* Copy the bytes of `s` to `to`, and return a pointer past the last one. If `s` is empty, s.p may be NULL. */
static inline char *fc_slice_write(char *to, fc_slice s)
{
    if (s.n)
        memcpy(to, s.p, s.n);
    return to + s.n;
}

/* Return the length of the longest common prefix. */
static inline size_t fc_slice_common_prefix(fc_slice a, fc_slice b)
{
    size_t n = a.n < b.n ? a.n : b.n, i = 0;
    while (i < n && a.p[i] == b.p[i])
        i++;
    return i;
}

/* Return the value of a hexadecimal digit, or -1 for any other character. */
static inline int fc_hex_value(char c)
{
    if (c >= '0' && c <= '9')
        return c - '0';
    char lower = (char)(c | 0x20);
    return lower >= 'a' && lower <= 'f' ? lower - 'a' + 10 : -1;
}

static inline char fc_ascii_lower(char c) { return c >= 'A' && c <= 'Z' ? (char)(c | 0x20) : c; }
static inline bool fc_ascii_is_lower(char c) { return c >= 'a' && c <= 'z'; }
static inline char fc_ascii_upper(char c) { return fc_ascii_is_lower(c) ? (char)(c & ~0x20) : c; }
static inline bool fc_ascii_is_alnum(char c) { return fc_ascii_is_lower(fc_ascii_lower(c)) || (c >= '0' && c <= '9'); }

/* Return whether two slices are equal, ignoring ASCII case. Unlike strncasecmp, this does not depend on the locale. */
static inline bool fc_slice_equal_nocase(fc_slice a, fc_slice b)
{
    if (a.n != b.n)
        return false;
    for (size_t i = 0; i < a.n; i++)
        if (fc_ascii_lower(a.p[i]) != fc_ascii_lower(b.p[i]))
            return false;
    return true;
}

/* Return whether `s` equals the NUL-terminated `text`, ignoring ASCII case. */
static inline bool fc_slice_is_nocase(fc_slice s, const char *text)
{
    return fc_slice_equal_nocase(s, (fc_slice){text, strlen(text)});
}

/* Return whether `s` starts with the NUL-terminated `prefix`, ignoring ASCII case. */
static inline bool fc_slice_starts_with_nocase(fc_slice s, const char *prefix)
{
    size_t n = strlen(prefix);
    return s.n >= n && fc_slice_equal_nocase((fc_slice){s.p, n}, (fc_slice){prefix, n});
}

/* Return `s` without leading and trailing spaces and tabs. */
static inline fc_slice fc_slice_trim(fc_slice s)
{
    while (s.n && (*s.p == ' ' || *s.p == '\t'))
        s.p++, s.n--;
    while (s.n && (s.p[s.n - 1] == ' ' || s.p[s.n - 1] == '\t'))
        s.n--;
    return s;
}

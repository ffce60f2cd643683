/* Percent-encoding helpers (RFC 3986 2.1). Private to cext/proxy. */
#pragma once

#include "fc/base/slice.h"
#include "fc/base/text.h"

/* Return the byte that the escape at text.p[at] stands for, or -1 if no valid escape starts there. */
static inline int percent_escape_at(fc_slice text, size_t at)
{
    if (at + 2 >= text.n || text.p[at] != '%')
        return -1;
    int high = fc_hex_value(text.p[at + 1]), low = fc_hex_value(text.p[at + 2]);
    return high < 0 || low < 0 ? -1 : high << 4 | low;
}

/* Return the byte at text.p[*at], decoded if a valid escape starts there, and advance *at past it. */
static inline char percent_decode_next(fc_slice text, size_t *at)
{
    int escaped = percent_escape_at(text, *at);
    char c = escaped < 0 ? text.p[*at] : (char)escaped;
    *at += escaped < 0 ? 1 : 3;
    return c;
}

/* Return whether `c` never needs percent-encoding (RFC 3986 2.3). */
static inline bool percent_is_unreserved(unsigned char c)
{
    unsigned char lower = c | 0x20;
    return (lower >= 'a' && lower <= 'z') || (c >= '0' && c <= '9') || c == '-' || c == '.' || c == '_' || c == '~';
}

/* Write the byte `c` as an escape such as %2F. */
static inline void percent_put_escape(fc_text *out, unsigned char c)
{
    static const char hex[] = "0123456789ABCDEF";
    fc_text_put(out, (const char[]){'%', hex[c >> 4], hex[c & 15]}, 3);
}

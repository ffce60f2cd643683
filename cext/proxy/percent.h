/* Percent-decoding helpers (RFC 3986 2.1). Private to cext/proxy. */
#ifndef FC_PERCENT_H
#define FC_PERCENT_H

#include "fc/base/base.h"

static inline int percent_hex_digit(char c)
{
    if (c >= '0' && c <= '9')
        return c - '0';
    c |= 0x20;
    return c >= 'a' && c <= 'f' ? c - 'a' + 10 : -1;
}

/* Return the byte that the escape at text.p[at] stands for, or -1 if no valid escape starts there. */
static inline int percent_escape_at(fc_slice text, size_t at)
{
    if (at + 2 >= text.n || text.p[at] != '%')
        return -1;
    int high = percent_hex_digit(text.p[at + 1]), low = percent_hex_digit(text.p[at + 2]);
    return high < 0 || low < 0 ? -1 : high << 4 | low;
}

#endif

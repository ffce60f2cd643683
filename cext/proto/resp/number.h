/* Parsing of RESP numbers. Private to cext/proto. */
#pragma once

#include <string.h>

#include "fc/proto/resp.h"

typedef enum fc_resp_step { FC_STEP_ERROR = -1, FC_STEP_MORE = 0, FC_STEP_OK = 1 } fc_resp_step;

/* Consumes CRLF at p[*at]. On error, *at is the offset of the invalid byte. */
static inline fc_resp_step fc_resp_crlf(const char *p, size_t n, size_t *at)
{
    if (FC_LIKELY(n - *at >= 2 && fc_resp_is_crlf(p + *at))) {
        *at += 2;
        return FC_STEP_OK;
    }
    if (*at == n)
        return FC_STEP_MORE;
    if (p[*at] != '\r')
        return FC_STEP_ERROR;
    if (*at + 1 == n)
        return FC_STEP_MORE;
    ++*at;
    return FC_STEP_ERROR;
}

/* Parses a uint64_t without leading zeros at p[*at], followed by CRLF. *at moves past the CRLF on success, or to the
 * invalid byte on error. It is unchanged if more input is needed. */
static inline fc_resp_step fc_resp_digits(const char *p, size_t n, size_t *at, uint64_t *out)
{
    uint32_t small;
    size_t i = *at, used = n - i >= 4 ? fc_resp_short_number(p + i, &small) : 0;
    if (FC_LIKELY(used > 0)) {
        *at += used;
        *out = small;
        return FC_STEP_OK;
    }
    uint64_t v = 0;
    for (; i < n; i++) {
        unsigned digit = (unsigned)(uint8_t)p[i] - '0';
        if (digit > 9)
            break;
        bool leading_zero = v == 0 && i > *at;
        if (FC_UNLIKELY(leading_zero || __builtin_mul_overflow(v, 10u, &v) || __builtin_add_overflow(v, digit, &v))) {
            *at = i;
            return FC_STEP_ERROR;
        }
    }
    if (i < n && i == *at)
        return FC_STEP_ERROR;
    fc_resp_step step = fc_resp_crlf(p, n, &i);
    if (step != FC_STEP_MORE)
        *at = i;
    *out = v;
    return step;
}

/* Parses a signed 64-bit integer at p[*at], followed by CRLF, and advances *at past it. Rejects leading zeros and
 * "-0". */
static inline fc_resp_step fc_resp_integer(const char *p, size_t n, size_t *at, int64_t *out)
{
    size_t i = *at;
    bool negative = i < n && p[i] == '-';
    uint64_t v = 0;
    i += negative;
    size_t begin = i;
    if (negative && i < n && p[i] == '0') {
        *at = i;
        return FC_STEP_ERROR;
    }
    fc_resp_step step = fc_resp_digits(p, n, &i, &v);
    if (step == FC_STEP_MORE)
        return step;
    *at = i;
    if (step == FC_STEP_OK && v > (uint64_t)INT64_MAX + negative) {
        *at = begin;
        return FC_STEP_ERROR;
    }
    *out = negative ? (int64_t)(0 - v) : (int64_t)v;
    return step;
}

/* Parses a double, which must be followed by CR. Returns false if it is malformed or overflows. */
bool fc_resp_double(const char *p, size_t n, double *out);
bool fc_resp_big_number(const char *p, size_t n);

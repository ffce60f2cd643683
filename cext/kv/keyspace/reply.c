/* Number parsing and common replies. Error texts must match Redis exactly, because clients compare them. */
#include <errno.h>
#include <langinfo.h>
#include <locale.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "internal.h"

bool ks_read_integer(fc_slice text, int64_t *v)
{
    bool negative = text.n > 0 && text.p[0] == '-';
    size_t at = negative ? 1 : 0;
    size_t digits = text.n - at;
    if (digits == 0 || digits > 19)
        return false;
    if (text.p[at] == '0' && text.n > 1) /* A leading zero, or "-0". */
        return false;
    uint64_t magnitude = 0;
    for (; at < text.n; at++) {
        unsigned digit = (unsigned)(uint8_t)text.p[at] - '0';
        if (digit > 9)
            return false;
        magnitude = magnitude * 10 + digit; /* 19 digits cannot overflow. */
    }
    uint64_t max = negative ? (uint64_t)INT64_MAX + 1 : (uint64_t)INT64_MAX;
    if (magnitude > max)
        return false;
    *v = negative ? (int64_t)(0 - magnitude) : (int64_t)magnitude;
    return true;
}

/* Copies a number into a NUL-terminated buffer. Rejects empty input, leading whitespace and input beyond Redis' length
 * limit. */
static bool copy_terminated(fc_slice text, char out[LONG_DOUBLE_MAX])
{
    if (text.n == 0 || text.n >= LONG_DOUBLE_MAX || strchr(" \t\n\v\f\r", text.p[0]))
        return false;
    memcpy(out, text.p, text.n);
    out[text.n] = '\0';
    return true;
}

/* Returns the "C" locale, or NULL if the current locale already uses '.' as its decimal point. */
static locale_t c_locale_if_needed(void)
{
    const char *point = nl_langinfo(RADIXCHAR);
    return point[0] == '.' && point[1] == '\0' ? NULL : newlocale(LC_ALL_MASK, "C", NULL);
}

bool ks_read_double(fc_slice text, double *v)
{
    int64_t whole;
    char copy[LONG_DOUBLE_MAX];
    char *end;
    /* A double represents every integer of up to 15 digits exactly, so these need no strtod. */
    if (text.n <= 15 && ks_read_integer(text, &whole)) {
        *v = (double)whole;
        return true;
    }
    if (!copy_terminated(text, copy))
        return false;
    locale_t c_locale = c_locale_if_needed();
    errno = 0;
    *v = c_locale != NULL ? strtod_l(copy, &end, c_locale) : strtod(copy, &end);
    /* As in Redis, overflow and underflow to 0 are errors, while a subnormal result is not. */
    bool out_of_range = errno == ERANGE && (isinf(*v) || *v == 0);
    return end == copy + text.n && !isnan(*v) && !out_of_range;
}

bool ks_read_lenient_double(fc_slice text, double *v)
{
    char copy[LONG_DOUBLE_MAX];
    char *end;
    if (ks_read_double(text, v))
        return true;
    if (text.n >= sizeof copy)
        return false;
    memcpy(copy, text.p, text.n);
    copy[text.n] = '\0';
    locale_t c_locale = c_locale_if_needed();
    *v = c_locale != NULL ? strtod_l(copy, &end, c_locale) : strtod(copy, &end);
    return end == copy + text.n && !isnan(*v);
}

bool ks_read_long_double(fc_slice text, long double *v)
{
    char copy[LONG_DOUBLE_MAX];
    char *end;
    if (!copy_terminated(text, copy))
        return false;
    locale_t c_locale = c_locale_if_needed();
    errno = 0;
    *v = c_locale != NULL ? strtold_l(copy, &end, c_locale) : strtold(copy, &end);
    /* As in Redis, overflow and underflow to 0 are errors, while a subnormal result is not. */
    bool out_of_range = errno == ERANGE && (isinf(*v) || *v == 0);
    return end == copy + text.n && !isnan(*v) && !out_of_range;
}

/* Writes `v` to `out` with 17 decimal places, strips trailing zeros, and returns the length. */
size_t ks_write_long_double(char out[LONG_DOUBLE_MAX], long double v)
{
    locale_t c_locale = c_locale_if_needed();
    locale_t previous_locale = c_locale != NULL ? uselocale(c_locale) : NULL;
    size_t n = (size_t)snprintf(out, LONG_DOUBLE_MAX, "%.17Lf", v);
    if (previous_locale != NULL)
        uselocale(previous_locale);
    while (out[n - 1] == '0')
        n--;
    if (out[n - 1] == '.')
        n--;
    if (n == 2 && memcmp(out, "-0", 2) == 0) {
        out[0] = '0';
        n = 1;
    }
    return n;
}

/* Writes an error reply. As in Redis, trailing newlines, which can come from a client's argument, are stripped, and
 * other newlines become spaces. */
bool ks_reply_error(fc_resp_out *out, const char *text)
{
    size_t n = strlen(text);
    while (n > 0 && (text[n - 1] == '\r' || text[n - 1] == '\n'))
        n--;
    fc_resp_put_error(out, text, n);
    return false;
}

int ks_reply_ok(fc_resp_out *out)
{
    fc_resp_put_raw(out, "+OK\r\n", 5);
    return 0;
}
bool ks_reply_wrong_type(fc_resp_out *out)
{
    return ks_reply_error(out, "WRONGTYPE Operation against a key holding the wrong kind of value");
}
bool ks_reply_not_integer(fc_resp_out *out)
{
    return ks_reply_error(out, "ERR value is not an integer or out of range");
}
bool ks_reply_not_float(fc_resp_out *out) { return ks_reply_error(out, "ERR value is not a valid float"); }
bool ks_reply_syntax(fc_resp_out *out) { return ks_reply_error(out, "ERR syntax error"); }
void ks_reply_zero(fc_resp_out *out) { fc_resp_put_raw(out, ":0\r\n", 4); }
void ks_reply_empty_array(fc_resp_out *out) { fc_resp_put_raw(out, "*0\r\n", 4); }

void ks_reply_buffered(fc_resp_out *out, fc_resp_out *buffer)
{
    fc_resp_put_raw(out, buffer->p, buffer->n);
    out->failed |= buffer->failed;
    fc_resp_out_free(buffer);
}

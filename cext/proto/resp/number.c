#include "number.h"

#include <langinfo.h>
#include <locale.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Maximum accepted length of a double. It fits printf("%f", -DBL_MAX), which has 317 characters. */
#define DOUBLE_TEXT_MAX 320u

static inline bool is_digit(char c) { return c >= '0' && c <= '9'; }

static size_t skip_digits(const char *p, size_t n, size_t at)
{
    while (at < n && is_digit(p[at]))
        at++;
    return at;
}

/* Matches [-]digits[.digits][(e|E)[+|-]digits]. strtod also accepts whitespace, hex and "infinity", which RESP does
 * not. */
static bool is_decimal(const char *p, size_t n)
{
    size_t at = n > 0 && p[0] == '-', begin = at;
    at = skip_digits(p, n, at);
    if (at == begin)
        return false;
    if (at < n && p[at] == '.') {
        begin = ++at;
        at = skip_digits(p, n, at);
        if (at == begin)
            return false;
    }
    if (at < n && (p[at] == 'e' || p[at] == 'E')) {
        at++;
        at += at < n && (p[at] == '+' || p[at] == '-');
        begin = at;
        at = skip_digits(p, n, at);
        if (at == begin)
            return false;
    }
    return at == n;
}

/* FIVES[i] is 5 to the power i. scale_decimal uses it to convert numbers with up to 18 decimal places. */
static const uint64_t FIVES[] = {
    1ull,          5ull,           25ull,           125ull,          625ull,           3125ull,      15625ull,
    78125ull,      390625ull,      1953125ull,      9765625ull,      48828125ull,      244140625ull, 1220703125ull,
    6103515625ull, 30517578125ull, 152587890625ull, 762939453125ull, 3814697265625ull,
};

/* Returns the double nearest to w / 10**decimals, for decimals <= 18, three times faster than strtod. It divides by
 * 5**decimals in 128 bits, rounds by the remainder, and moves the powers of two into the exponent. No result is
 * subnormal. */
static double scale_decimal(uint64_t w, unsigned decimals)
{
    if (w == 0)
        return 0.0;
    uint64_t five = FIVES[decimals];
    /* Scale the numerator so that the quotient has 63 or 64 significant bits. */
    int shift = 63 - __builtin_clzll(five) + __builtin_clzll(w);
    unsigned __int128 numerator = (unsigned __int128)w << shift;
    uint64_t quotient = (uint64_t)(numerator / five);
    bool inexact = (unsigned __int128)quotient * five != numerator;
    int extra = (quotient >> 63 ? 64 : 63) - 53;
    uint64_t mantissa = quotient >> extra, rest = quotient & ((UINT64_C(1) << extra) - 1);
    uint64_t half = UINT64_C(1) << (extra - 1);
    mantissa += rest > half || (rest == half && (inexact || (mantissa & 1)));
    uint64_t power = (uint64_t)(1023 + extra - shift - (int)decimals) << 52;
    double scale;
    memcpy(&scale, &power, sizeof scale);
    return (double)mantissa * scale;
}

/* Parses a short number of the form [-]digits[.digits] into *out, faster than strtod. Returns false if the number is
 * too long or has another form. */
static bool short_decimal(const char *p, size_t n, double *out)
{
    size_t begin = p[0] == '-', at = begin, point = n;
    uint64_t digits = 0;
    if (n - at > 20) /* Give up on text longer than 19 digits plus a decimal point, because `digits` could overflow. */
        return false;
    for (; at < n; at++) {
        if (is_digit(p[at])) {
            if (digits > (UINT64_MAX - 9) / 10)
                return false;
            digits = digits * 10 + (uint64_t)(p[at] - '0');
        } else if (p[at] == '.' && point == n && at > begin && at + 1 < n) {
            point = at;
        } else {
            return false;
        }
    }
    double v = scale_decimal(digits, point < n ? (unsigned)(n - point - 1) : 0);
    *out = begin ? -v : v;
    return n > begin;
}

/* Returns whether the current locale's decimal point is '.'. If so, callers can use strtod and printf directly, which
 * saves 150 ns. Otherwise they need the "C" locale from newlocale, which is a static object and need not be freed. */
static bool point_is_dot(void)
{
    const char *point = nl_langinfo(RADIXCHAR);
    return point[0] == '.' && point[1] == '\0';
}

static locale_t c_locale(void) { return newlocale(LC_ALL_MASK, "C", (locale_t)0); }

bool fc_resp_double(const char *p, size_t n, double *out)
{
    if (n == 0)
        return false;
    if (n >= 3 && memcmp(p + n - 3, "inf", 3) == 0 && (n == 3 || (n == 4 && p[0] == '-'))) {
        *out = n == 4 ? -INFINITY : INFINITY;
        return true;
    }
    if (n >= 3 && memcmp(p + n - 3, "nan", 3) == 0 && (n == 3 || (n == 4 && p[0] == '-'))) {
        *out = NAN;
        return true;
    }
    if (short_decimal(p, n, out))
        return true;
    if (n > DOUBLE_TEXT_MAX || !is_decimal(p, n))
        return false;
    *out = point_is_dot() ? strtod(p, NULL) : strtod_l(p, NULL, c_locale());
    return isfinite(*out);
}

bool fc_resp_big_number(const char *p, size_t n)
{
    size_t at = n > 0 && p[0] == '-', digits = n - at;
    if (digits == 0 || (p[at] == '0' && n > 1))
        return false;
    return skip_digits(p, n, at) == n;
}

size_t fc_resp_format_integer(char *out, int64_t v)
{
    uint64_t rest = v < 0 ? 0 - (uint64_t)v : (uint64_t)v;
    size_t n = 1 + (v < 0);
    for (uint64_t limit = 10; rest >= limit; limit *= 10) /* `rest` is below 10^19, so `limit` cannot overflow. */
        n++;
    char *p = out + n;
    *out = '-';
    for (; rest >= 100; rest /= 100) {
        uint32_t pair = (uint32_t)(rest % 100);
        *--p = (char)('0' + pair % 10);
        *--p = (char)('0' + pair / 10);
    }
    *--p = (char)('0' + rest % 10);
    if (rest >= 10)
        *--p = (char)('0' + rest / 10);
    return n;
}

/* Writes the shortest decimal that identifies `v`, which is not an integer and at least 2^-7. It generates digits until
 * the rest is within half the distance to the next double (Steele and White 1990). In this range, that needs only 64
 * bits, and the powers of two, whose lower neighbors are closer, end exactly. */
static size_t format_fraction(char *out, double v)
{
    uint64_t bits;
    memcpy(&bits, &v, sizeof bits);
    unsigned shift = 1076 - (unsigned)(bits >> 52);
    uint64_t one = UINT64_C(1) << shift, rest = (bits << 12 >> 12 | UINT64_C(1) << 52) << 1, margin = 1;
    size_t whole = fc_resp_format_integer(out, (int64_t)(rest >> shift));
    char *p = out + whole;
    *p++ = '.';
    rest &= one - 1;
    do {
        rest *= 10;
        margin *= 10;
        *p++ = (char)('0' + (rest >> shift));
        rest &= one - 1;
    } while (rest >= margin && rest + margin <= one);
    if (2 * rest > one || (2 * rest == one && p[-1] % 2))
        p[-1]++;
    if (whole > 4 && p - (out + whole) > 7) { /* Redis gives such a number an exponent. */
        memmove(out + 2, out + 1, whole - 1);
        out[1] = '.';
        memcpy(p, "e+", 2);
        p += 2 + fc_resp_format_integer(p + 2, (int64_t)whole - 1);
    }
    return (size_t)(p - out);
}

/* Writes any other positive number. The choice of an exponent is that of Redis. */
static size_t format_any(char *out, double v)
{
    char text[FC_RESP_DOUBLE_MAX], digits[FC_RESP_DOUBLE_MAX], *p = text;
    for (int precision = isnormal(v) ? 14 : 0; precision <= 16; precision++) {
        snprintf(text, sizeof text, "%.*e", precision, v);
        if (strtod(text, NULL) == v)
            break;
    }
    int n = 0, length;
    for (; *p != 'e'; p++)
        if (is_digit(*p))
            digits[n++] = *p;
    while (n > 1 && digits[n - 1] == '0')
        n--;
    int exponent = atoi(p + 1), zeros = exponent + 1 - n;
    if (zeros >= 0 && zeros < 8)
        length = sprintf(out, "%.*s%.*s", n, digits, zeros, "0000000");
    else if (exponent < 0 && (zeros > -7 || exponent > -4))
        length = sprintf(out, "0.%.*s%.*s", -exponent - 1, "00000", n, digits);
    else
        length = sprintf(out, "%c%s%.*se%+d", digits[0], n > 1 ? "." : "", n - 1, digits + 1, exponent);
    return (size_t)length;
}

size_t fc_resp_format_double(char *out, double v)
{
    if (isnan(v))
        return memcpy(out, "nan", 3), 3u;
    size_t sign = signbit(v) != 0;
    *out = '-';
    out += sign;
    v = fabs(v);
    if (v <= 0x1p62 && v == (double)(int64_t)v)
        return sign + fc_resp_format_integer(out, (int64_t)v);
    if (isinf(v))
        return memcpy(out, "inf", 3), sign + 3;
    return sign + (v >= 0x1p-7 && v < 0x1p52 ? format_fraction(out, v) : format_any(out, v));
}

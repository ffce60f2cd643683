#include "fc/proxy/path_variant.h"

#include <string.h>

#include "proxy/percent.h"

/* --- decoding ----------------------------------------------------------------------------------------------------- */

/* Decode a double-encoded escape such as %252F, whose "%25" has just been read: consume two hex digits and return their
 * byte, or -1 if there are none. */
static int decode_again(fc_slice path, size_t *at)
{
    size_t next = *at;
    int high = next < path.n ? fc_hex_value(percent_decode_next(path, &next)) : -1;
    int low = next < path.n ? fc_hex_value(percent_decode_next(path, &next)) : -1;
    if (high < 0 || low < 0)
        return -1;
    *at = next;
    return high << 4 | low;
}

/* Return whether a segment may contain the byte without escaping it (pchar of RFC 3986 3.3). */
static bool is_pchar(char c)
{
    return (uint8_t)((c | 0x20) - 'a') < 26 || (uint8_t)(c - '0') < 10 || (c && strchr("-._~!$&'()*+,;=:@", c));
}

/* Return the path's character at *at, percent-decoded according to the FC_VARIANT_* options in `variant`, and advance
 * *at. Also records in *flags which options matter for this character, such as FC_VARIANT_KEEP_SLASH for %2F. */
static inline char decode(fc_slice path, size_t *at, uint32_t variant, uint32_t *flags)
{
    size_t start = *at;
    char c = percent_decode_next(path, at);
    if (*at - start == 1)
        return c;
    uint32_t flag = c == '/' ? FC_VARIANT_KEEP_SLASH : is_pchar(c) ? FC_VARIANT_KEEP_ESCAPES : 0;
    flag |= c == ';' ? FC_VARIANT_KEEP_SEMICOLON : 0;
    *flags |= flag;
    if (variant & flag)
        return c == '/' ? 0 : '%';
    int again = c == '%' && (variant & FC_VARIANT_DECODE_TWICE) ? decode_again(path, at) : -1;
    if (again < 0)
        return c;
    bool escaped_digits = *at - start > 5; /* The hex digits are themselves escaped, as in %25%32F. */
    *flags |= FC_VARIANT_DECODE_TWICE | (escaped_digits ? FC_VARIANT_KEEP_ESCAPES : 0);
    flag = again == ';' ? FC_VARIANT_KEEP_SEMICOLON_TWICE : 0;
    *flags |= flag;
    return variant & flag ? '%' : (char)again;
}

/* Decode the next byte. A run of slashes counts as one. */
static char decode_merged(fc_slice path, size_t *at, uint32_t variant)
{
    uint32_t unused = 0;
    char c = decode(path, at, variant, &unused);
    for (size_t next = *at; c == '/' && next < path.n && decode(path, &next, variant, &unused) == '/';)
        *at = next;
    return c;
}

/* --- variants ----------------------------------------------------------------------------------------------------- */

/* Return whether `c` is a space or a control character. NUL is excluded, because decode() uses it to represent a %2F
 * that must not act as a slash. */
static bool is_space(char c) { return c != 0 && (uint8_t)c <= ' '; }

/* Return whether the undecoded byte `raw` belongs to ";parameters", given whether the preceding byte does. */
static bool is_raw_parameter(char raw, bool preceding) { return raw == ';' || (preceding && raw != '/'); }

uint32_t fc_path_variant_flags(fc_slice path)
{
    uint32_t flags = 0;
    size_t dots = 0;
    bool first = true, has_name = false, in_parameters = false, in_raw_parameters = false;
    char c = '/';
    for (size_t at = 1; at < path.n;) {
        in_raw_parameters = is_raw_parameter(path.p[at], in_raw_parameters);
        c = decode(path, &at, FC_VARIANT_DECODE_TWICE, &flags);
        if (c == '/' || c == '\\') {
            flags |= c == '\\' ? FC_VARIANT_BACKSLASH : 0;
            flags |= in_raw_parameters ? FC_VARIANT_RAW_PARAMETERS : 0;
            if (!has_name && dots == 0)
                flags |= first ? FC_VARIANT_KEEP_LEADING | FC_VARIANT_AUTHORITY : FC_VARIANT_KEEP_INNER;
            else if (!has_name && dots <= 2)
                flags |= FC_VARIANT_RESOLVE_DOTS;
            first = has_name = in_parameters = false;
            dots = 0;
        } else if (c == ';') {
            flags |= FC_VARIANT_PARAMETERS;
            in_parameters = true;
        } else if (!in_parameters) {
            dots += c == '.';
            has_name |= c != '.' && !is_space(c);
        }
    }
    if (!has_name && (dots == 1 || dots == 2))
        flags |= FC_VARIANT_RESOLVE_DOTS;
    return flags | (is_space(c) ? FC_VARIANT_TRIM : 0);
}

/* Remove ";parameters", dot segments and empty segments from the decoded path p[0..n), as the FC_VARIANT_* flags in
 * `variant` specify. Works in place and returns the new length. */
static size_t rewrite_segments(char *p, size_t n, uint32_t variant)
{
    size_t len = 0;
    bool leading = true; /* all segments so far were empty */
    for (size_t start = 1, end; start <= n; start = end + 1) {
        for (end = start; end < n && p[end] != '/';)
            end++;
        const char *semicolon = variant & FC_VARIANT_PARAMETERS ? memchr(p + start, ';', end - start) : NULL;
        size_t size = (semicolon ? (size_t)(semicolon - p) : end) - start;
        bool dots =
            (variant & FC_VARIANT_RESOLVE_DOTS) && (size == 1 || size == 2) && memcmp(p + start, "..", size) == 0;
        bool keep = size > 0 ? !dots : variant & (leading ? FC_VARIANT_KEEP_LEADING : FC_VARIANT_KEEP_INNER);
        if (leading && size > 0 && start > 1 && (variant & FC_VARIANT_AUTHORITY))
            keep = false;
        leading &= size == 0;
        while (dots && size == 2 && len > 0 && p[--len] != '/')
            continue;
        if (keep || end == n)
            p[len++] = '/';
        if (keep) {
            memmove(p + len, p + start, size);
            len += size;
        }
    }
    return len;
}

size_t fc_path_variant(fc_slice path, uint32_t variant, char *out)
{
    uint32_t unused = 0;
    size_t n = 0;
    bool in_raw_parameters = false;
    for (size_t at = 0; at < path.n;) {
        in_raw_parameters = is_raw_parameter(path.p[at], in_raw_parameters);
        char c = decode(path, &at, variant, &unused);
        if (in_raw_parameters && (variant & FC_VARIANT_RAW_PARAMETERS) && (c == '/' || c == '\\'))
            c = 0;
        out[n++] = c == '\\' && (variant & FC_VARIANT_BACKSLASH) ? '/' : c;
    }
    /* Trim trailing white space. The path starts with '/', so n cannot reach 0. */
    while ((variant & FC_VARIANT_TRIM) && is_space(out[n - 1]))
        n--;
    return rewrite_segments(out, n, variant);
}

/* --- back to the client's spelling -------------------------------------------------------------------------------- */

fc_span fc_path_variant_source(fc_slice path, uint32_t variant, fc_span span)
{
    size_t at = 0;
    for (uint32_t i = 0; i < span.off; i++)
        decode_merged(path, &at, variant);
    size_t start = at;
    for (uint32_t i = 0; i < span.len; i++)
        decode_merged(path, &at, variant);
    return (fc_span){(uint32_t)start, (uint32_t)(at - start)};
}

fc_slice fc_path_after_prefix(fc_slice path, fc_slice prefix)
{
    const fc_slice everything = {path.p + 1, path.n - 1};
    size_t at = 0;
    for (size_t in_prefix = 0; in_prefix < prefix.n;) {
        char c = decode_merged(prefix, &in_prefix, 0);
        if (c == '/' && in_prefix == prefix.n)
            break;
        if (at == path.n || decode_merged(path, &at, 0) != c)
            return everything;
    }
    if (at == path.n)
        return (fc_slice){NULL, 0};
    return percent_decode_next(path, &at) == '/' ? (fc_slice){path.p + at, path.n - at} : everything;
}

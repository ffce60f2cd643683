#include "fc/proxy/header_name.h"

#include <string.h>

#include "fc/base/slice.h"

/* Return the next byte of the normalized name, or 0 at its end. Letters become lower case, and an inner run of
 * punctuation becomes one '-'. Setting bit 0x20 does not change a digit. */
static inline char next_folded(fc_slice name, size_t *at)
{
    size_t start = *at;
    while (*at < name.n && !fc_ascii_is_alnum(name.p[*at]))
        ++*at;
    if (*at == name.n)
        return 0;
    return *at > start && start > 0 ? '-' : (char)(name.p[(*at)++] | 0x20);
}

bool fc_header_name_same(fc_slice a, fc_slice b)
{
    for (size_t in_a = 0, in_b = 0;;) {
        char c = next_folded(a, &in_a);
        if (c != next_folded(b, &in_b))
            return false;
        if (!c)
            return true;
    }
}

size_t fc_header_name_fold(fc_slice name, char *out, size_t cap)
{
    size_t n = 0, at = 0;
    while (n < cap && (out[n] = next_folded(name, &at)))
        n++;
    return n;
}

uint64_t fc_header_name_hash(fc_slice name)
{
    uint64_t hash = 0xcbf29ce484222325ull; /* FNV-1a. */
    size_t at = 0;
    for (char c; (c = next_folded(name, &at));)
        hash = (hash ^ (uint8_t)c) * 0x100000001b3ull;
    return hash;
}

bool fc_header_name_is_plain(fc_slice name)
{
    for (size_t i = 0; i < name.n; i++)
        if (!fc_ascii_is_alnum(name.p[i]) && name.p[i] != '-')
            return false;
    return true;
}

bool fc_header_name_overrides_method(fc_slice name)
{
    static const fc_slice names[] = {{"x-http-method-override", 22}, {"x-http-method", 13}, {"x-method-override", 17}};
    for (size_t i = 0; name.n >= 13 && (name.p[0] | 0x20) == 'x' && i < FC_ARRAY_LEN(names); i++)
        if (fc_header_name_same(name, names[i]))
            return true;
    return false;
}

bool fc_header_name_suggests_credential(fc_slice name)
{
    static const char *const words[] = {"auth", "credential", "jwt", "key", "password", "secret", "session", "token"};
    for (size_t at = 0; at < name.n; at++)
        for (size_t i = 0; i < FC_ARRAY_LEN(words); i++)
            if ((name.p[at] | 0x20) == words[i][0] && strlen(words[i]) <= name.n - at &&
                fc_slice_is_nocase((fc_slice){name.p + at, strlen(words[i])}, words[i]))
                return true;
    return false;
}

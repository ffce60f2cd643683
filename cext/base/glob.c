#include "fc/base/glob.h"

static uint8_t folded(char c, bool any_case) { return (uint8_t)(any_case && c >= 'A' && c <= 'Z' ? c + 32 : c); }

/* Is c in the class that begins behind '['? *p goes behind its ']'. */
static bool in_class(const char **p, const char *end, uint8_t c, bool any_case)
{
    const char *at = *p;
    bool inverted = at < end && *at == '^', found = false;
    at += inverted;
    for (; at < end && *at != ']'; at++) {
        if (*at == '\\' && end - at >= 2) {
            found |= folded(*++at, any_case) == c;
        } else if (end - at >= 3 && at[1] == '-') {
            uint8_t low = folded(at[0], any_case), high = folded(at[2], any_case);
            found |= low <= high ? low <= c && c <= high : high <= c && c <= low;
            at += 2;
        } else {
            found |= folded(*at, any_case) == c;
        }
    }
    *p = at < end ? at + 1 : end;
    return found != inverted;
}

/* One element of the pattern against one byte. *p goes behind the element. */
static bool one(const char **p, const char *end, uint8_t c, bool any_case)
{
    const char *at = *p;
    if (*at == '[') {
        *p = at + 1;
        return in_class(p, end, c, any_case);
    }
    bool escaped = *at == '\\' && end - at >= 2;
    at += escaped;
    *p = at + 1;
    return (*at == '?' && !escaped) || folded(*at, any_case) == c;
}

bool fc_glob(fc_slice pattern, fc_slice text, bool any_case)
{
    const char *p = pattern.p, *end = p + pattern.n, *t = text.p, *stop = t + text.n;
    const char *star = NULL, *from = NULL; /* behind the last '*', and where the text goes on after what it took */
    while (t < stop) {
        if (p < end && *p == '*') {
            star = ++p;
            from = t;
        } else if (p < end && one(&p, end, folded(*t, any_case), any_case)) {
            t++;
        } else if (star) {
            p = star;
            t = ++from;
        } else {
            return false;
        }
    }
    while (p < end && *p == '*')
        p++;
    return p == end;
}

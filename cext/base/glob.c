#include "fc/base/glob.h"

static uint8_t fold_case(char c, bool ignore_case)
{
    return (uint8_t)(ignore_case && c >= 'A' && c <= 'Z' ? c + 32 : c);
}

/* Match `c` against a character class. *p points after the '[' and is advanced past the ']'. */
static bool in_class(const char **p, const char *end, uint8_t c, bool ignore_case)
{
    const char *at = *p;
    bool inverted = at < end && *at == '^', found = false;
    at += inverted;
    for (; at < end && *at != ']'; at++) {
        if (*at == '\\' && end - at >= 2) {
            found |= fold_case(*++at, ignore_case) == c;
        } else if (end - at >= 3 && at[1] == '-') {
            uint8_t low = fold_case(at[0], ignore_case), high = fold_case(at[2], ignore_case);
            found |= low <= high ? low <= c && c <= high : high <= c && c <= low;
            at += 2;
        } else {
            found |= fold_case(*at, ignore_case) == c;
        }
    }
    *p = at < end ? at + 1 : end;
    return found != inverted;
}

/* Match `c` against one pattern element, and advance *p past that element. */
static bool match_element(const char **p, const char *end, uint8_t c, bool ignore_case)
{
    const char *at = *p;
    if (*at == '[') {
        *p = at + 1;
        return in_class(p, end, c, ignore_case);
    }
    bool escaped = *at == '\\' && end - at >= 2;
    at += escaped;
    *p = at + 1;
    return (*at == '?' && !escaped) || fold_case(*at, ignore_case) == c;
}

bool fc_glob(fc_slice pattern, fc_slice text, bool ignore_case)
{
    const char *p = pattern.p, *end = p + pattern.n, *t = text.p, *stop = t + text.n;
    const char *star = NULL, *from = NULL; /* Backtracking positions in the pattern and text for the last '*'. */
    while (t < stop) {
        if (p < end && *p == '*') {
            star = ++p;
            from = t;
        } else if (p < end && match_element(&p, end, fold_case(*t, ignore_case), ignore_case)) {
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

/* Parsing of Redis command arguments. All functions are thread-safe. */
#pragma once

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/slice.h"

/* Returns whether `text` equals `word`, ignoring case. */
static inline bool fc_arg_is(fc_slice text, const char *word) { return fc_slice_is_nocase(text, word); }

/* Returns whether `text` starts with `prefix`. The comparison is case-sensitive. */
static inline bool fc_arg_starts_with(fc_slice text, const char *prefix)
{
    size_t n = strlen(prefix);
    return text.n >= n && memcmp(text.p, prefix, n) == 0;
}

/* Parses all of `text` as a signed 64-bit integer. Returns false on failure, including a leading space or plus sign. */
static inline bool fc_arg_number(fc_slice text, int64_t *v)
{
    char digits[24], *end;
    if (!text.n || text.n >= sizeof digits || text.p[0] == ' ' || text.p[0] == '+')
        return false;
    memcpy(digits, text.p, text.n);
    digits[text.n] = 0;
    errno = 0;
    *v = strtoll(digits, &end, 10);
    return !errno && end == digits + text.n;
}

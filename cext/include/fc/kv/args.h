/* fc/kv/args.h - arguments of commands as Redis reads them.
 *
 * Thread and process safety: pure functions.
 */
#ifndef FC_KV_ARGS_H
#define FC_KV_ARGS_H

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "fc/base/base.h"

/* In any case. */
static inline bool fc_arg_is(fc_slice text, const char *word)
{
    return strlen(word) == text.n && !strncasecmp(text.p, word, text.n);
}

/* All of it a number of 64 bits, without blanks or a plus. */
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

#endif

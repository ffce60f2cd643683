/* Regular expressions over bytes, with capture groups. This is a C interface to RE2, whose syntax they have.
 *
 * RE2 matches in linear time, so a configured pattern cannot let one request stall a worker. It builds a DFA while it
 * matches, within FC_REGEX_MEMORY_MAX bytes per pattern, and uses a slower NFA if that is not enough. The process
 * aborts if RE2 cannot allocate memory.
 *
 * Thread safety: a compiled pattern may be shared. */
#pragma once

#include <stdbool.h>

#include "fc/base/base.h"

#define FC_REGEX_MEMORY_MAX (256 << 10)
#define FC_REGEX_ERROR_MAX 160
#define FC_REGEX_GROUPS_MAX 16u /* Maximum capture groups, not counting the whole match. */

typedef struct fc_regex {
    fc_slice pattern;
    fc_slice literal; /* The bytes with which every match starts. May be empty. */
    uint32_t groups;
    fc_slice names[FC_REGEX_GROUPS_MAX]; /* The name of each group, which may be empty. */
    /* Set only by fc_regex_ignoring_literal_case: whether the original pattern has a literal upper-case letter, and
     * whether the last of its literals and character classes is a slash. */
    bool has_upper_case, ends_with_slash;
} fc_regex;

/* Compile a pattern of ASCII characters, in which other bytes are written as \xNN. With `dot_all`, "." also matches a
 * newline. Returns NULL and writes the reason to `error` if the pattern is invalid or too large. */
fc_regex *fc_regex_new(fc_slice pattern, bool dot_all, char error[FC_REGEX_ERROR_MAX]);
/* Compile a twin of `re` whose literal ASCII letters match in either case, and whose `literal` is in lower case.
 * Character classes are not affected. Fails like fc_regex_new. */
fc_regex *fc_regex_ignoring_literal_case(const fc_regex *re, char error[FC_REGEX_ERROR_MAX]);
void fc_regex_free(fc_regex *re);

/* Return whether `re` matches the whole text. If so, `captures` receives the text of each of re->groups groups, with a
 * NULL pointer for one that did not participate. Pass NULL to skip captures, which is faster. */
bool fc_regex_matches(const fc_regex *re, fc_slice text, fc_slice *captures);

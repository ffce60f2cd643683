/* Redis-style glob matching (KEYS, SCAN MATCH, PSUBSCRIBE, CONFIG GET).
 *
 * '*' matches any bytes, '?' one byte, "[a-c]" a byte in the class and "[^a-c]" a byte outside it. '\' escapes the next
 * byte. An unclosed class extends to the end of the pattern.
 *
 * Matching takes O(pattern length * text length), because it backtracks only to the last '*'. */
#pragma once

#include "fc/base/base.h"

/* Return whether all of `text` matches `pattern`. Case folding applies only to ASCII. */
bool fc_glob(fc_slice pattern, fc_slice text, bool ignore_case);

/* Incremental UTF-8 validation (RFC 3629) that reports the first invalid byte.
 *
 * ASCII is skipped 64 bytes at a time. Other bytes go through a nine-state shift-based DFA (Per Vognsen's technique),
 * at one or two cycles per byte. Overlong forms, surrogates and code points above U+10FFFF are rejected by their second
 * byte.
 *
 * The result does not depend on how the input is split. After an error, reset the state to 0. The caller owns all
 * state, so the functions are thread-safe. */
#pragma once

#include "fc/base/base.h"

/* Validator state; 0 at the start and at each character boundary. */
typedef uint8_t fc_utf8;

static inline bool fc_utf8_complete(fc_utf8 state) { return state == 0; }

/* Validates the next n bytes. Returns the offset of the first invalid byte, or n. */
size_t fc_utf8_check(fc_utf8 *state, const char *p, size_t n);

/* Returns the length of the ASCII prefix of p[0..n). */
size_t fc_utf8_ascii(const char *p, size_t n);

/* Returns the length (0 to 3) of an incomplete character at the end of otherwise valid UTF-8. */
size_t fc_utf8_incomplete_tail(const char *p, size_t n);

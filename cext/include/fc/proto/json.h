/* A validating, zero-copy JSON scanner (RFC 8259) for callers that forward most of a document unchanged.
 *
 * It rejects trailing commas, leading zeros, control characters in strings and unpaired surrogates. It also rejects
 * numbers that might overflow a double, because parsers disagree about them. The caller must validate UTF-8
 * (fc/proto/utf8.h).
 *
 * Each function skips leading whitespace and returns the end of the text that it consumed. It returns NULL if the input
 * is malformed, truncated or nested deeper than FC_JSON_DEPTH_MAX. All functions are thread-safe. */
#pragma once

#include "fc/base/base.h"

#define FC_JSON_DEPTH_MAX 512u
#define FC_JSON_JAVASCRIPT_DEPTH_MAX 1000u

/* Skips whitespace. Never returns NULL. */
static inline const char *fc_json_skip_space(const char *p, const char *end)
{
    while (p < end && (*p == ' ' || *p == '\n' || *p == '\r' || *p == '\t'))
        p++;
    return p;
}

/* Scans one JSON value and stores its raw text in *value. Returns a pointer past the value, or NULL if it is
 * invalid. */
const char *fc_json_value(const char *p, const char *end, fc_slice *value);

/* Returns whether `JSON.parse` accepts `text`, and it is nested at most FC_JSON_JAVASCRIPT_DEPTH_MAX levels deep.
 * Unlike the other functions, this accepts lone surrogates and all numbers. */
bool fc_json_parses_in_javascript(fc_slice text);

/* Scans the next object member. Start after the opening brace with `first` set, then continue from each returned
 * pointer. value->p is NULL once the closing brace has been consumed. *name excludes the quotes and is not unescaped.
 */
const char *fc_json_member(const char *p, const char *end, bool first, fc_slice *name, fc_slice *value);

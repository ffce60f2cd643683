/* fc/proto/json.h - JSON as it stands in a text: where values begin and end, by RFC 8259. Nothing is copied or
 * converted.
 *
 * For who hands a text on and reads little of it. Everything that is passed over has been checked, so what was taken as
 * a value here is one for every other parser: no trailing commas, no leading zeros, no control characters in strings,
 * no half of a surrogate pair. But that the text is UTF-8 is the caller's to know (fc/proto/utf8.h).
 *
 * Every function takes where it is to start and where the text ends, and returns behind what it read, or NULL:
 * malformed, cut short, or nested deeper than FC_JSON_DEPTH_MAX. Blanks before a value are passed over, those behind it
 * are not. Numbers that a double may not hold (1e999, or a thousand digits) are refused as well: no parser agrees with
 * the next about them.
 *
 * Thread safety: pure functions.
 */
#ifndef FC_PROTO_JSON_H
#define FC_PROTO_JSON_H

#include "fc/base/base.h"

#define FC_JSON_DEPTH_MAX 512u

/* Behind blanks; never NULL. */
static inline const char *fc_json_blanks(const char *p, const char *end)
{
    while (p < end && (*p == ' ' || *p == '\n' || *p == '\r' || *p == '\t'))
        p++;
    return p;
}

/* Any value; its text, from its first byte to its last, becomes *value. */
const char *fc_json_value(const char *p, const char *end, fc_slice *value);

/* Whoever walks an array or an object: begins behind its opening bracket, with first = true. Each call gives one
 * element, or member, and is called again with what it returned. *value.p is NULL when the closing bracket was passed.
 */
const char *fc_json_element(const char *p, const char *end, bool first, fc_slice *value);
/* *name is the text between the quotes, escapes as they stand. */
const char *fc_json_member(const char *p, const char *end, bool first, fc_slice *name, fc_slice *value);

#endif

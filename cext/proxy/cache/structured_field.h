/* Parsing of dictionaries in Structured Field Values (RFC 9651). */
#pragma once

#include <stdbool.h>

#include "fc/base/base.h"

typedef enum sf_type { SF_INTEGER, SF_BOOLEAN, SF_OTHER } sf_type;

typedef struct sf_member {
    fc_slice key;
    sf_type type;
    int64_t number; /* The value of an integer; 0 or 1 for a boolean. */
} sf_member;

/* Parse the next dictionary member into `member`, and advance `text` past it and its comma. Only integer and boolean
 * values are returned; other values and all parameters are validated and skipped. Returns false if `text` is empty or
 * malformed, in which case the whole header is invalid. */
bool proxy_sf_dictionary_next(fc_slice *text, sf_member *member);

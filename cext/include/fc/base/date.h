/* Cached value of the HTTP Date header (IMF-fixdate, RFC 9110 section 5.6.7), formatted once per second.
 *
 * Zero-initialize an fc_date before use. Not thread-safe. */
#pragma once

#include "fc/base/base.h"

#define FC_DATE_LEN 29

typedef struct fc_date {
    uint64_t second;
    char text[FC_DATE_LEN];
} fc_date;

/* Format a Unix time, clamped to the years 1970 to 9999, without a NUL terminator. */
void fc_date_format(int64_t second, char out[FC_DATE_LEN]);
/* Return the current date as FC_DATE_LEN bytes without a NUL terminator, valid until the next call. */
const char *fc_date_now(fc_date *cache);

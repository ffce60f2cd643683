/* Request path normalization, which prevents alternative spellings from bypassing a route.
 *
 * A rule for "/admin" must also cover "/a/../admin", "/%61dmin", "//admin" and "/./admin". Normalization follows RFC
 * 3986 6.2.2, in one pass:
 *   - Escaped unreserved characters are decoded once ("%252e" is unchanged). Other escapes are upper-cased.
 *   - Dot segments are then removed (5.2.4). ".." at the root is ignored.
 *   - FC_PATH_MERGE_SLASHES removes empty segments, but keeps a trailing slash.
 * "%2F" is never a separator: it is kept or rejected, depending on the flags. With FC_PATH_KEEP_ESCAPES, the remaining
 * segments keep their spelling. The gateway forwards that form, and routes on the forms in fc/proxy/path_variant.h.
 *
 * Invariants
 *   1. The result is never longer than the input, so cap == n is always enough.
 *   2. Normalization is idempotent.
 *   3. The result begins with '/' and has no dot segment, NUL or invalid escape. Without FC_PATH_KEEP_ESCAPES, it has
 *      no escaped unreserved character.
 *
 * Thread and process safety: pure functions. */
#pragma once

#include <stdbool.h>

#include "fc/base/base.h"

#define FC_PATH_MERGE_SLASHES 0x01u
#define FC_PATH_REFUSE_ENCODED_SLASH 0x02u /* Reject %2F, and %5C, which some servers treat as a slash. */
#define FC_PATH_KEEP_ESCAPES 0x04u

typedef enum fc_path_result {
    FC_PATH_SAME = 0,           /* The input is already normalized; ignore `out`. */
    FC_PATH_CHANGED = 1,        /* The path was changed, and `out` holds the normalized form. */
    FC_PATH_BAD_ESCAPE = -1,    /* '%' without two hex digits */
    FC_PATH_NUL = -2,           /* a NUL byte or %00 */
    FC_PATH_ENCODED_SLASH = -3, /* The path contains %2F, and FC_PATH_REFUSE_ENCODED_SLASH is set. */
    FC_PATH_NOT_ABSOLUTE = -4,  /* The path does not begin with '/'. */
    FC_PATH_TOO_LONG = -5,      /* The path may need normalizing, but is longer than the output buffer. */
} fc_path_result;

/* Normalize the path in[0..n) into `out`, which must not overlap it. Sets *at to the length of the result, or on error
 * to the offset of the offending input byte. If the result is FC_PATH_SAME, use the input, because `out` may not have
 * been written. */
fc_path_result fc_path_normalise(const char *in, size_t n, uint32_t flags, char *out, size_t cap, size_t *at);

/* Return whether the path is absolute and needs no normalization: it has no '%', ';', backslash, NUL, "//" or "/.". The
 * test is conservative, so it also returns false for "/.well-known". */
bool fc_path_is_plain(const char *in, size_t n);

/* Return a static message for a result code. Never returns NULL. */
const char *fc_path_error_text(fc_path_result result);

/* Splits the value of a Cookie header (RFC 6265 4.2) as leniently as upstreams do. */
#pragma once

#include "fc/base/slice.h"

typedef struct fc_cookie {
    fc_slice pair;  /* All text between two semicolons. */
    fc_slice name;  /* The trimmed name, which is empty if the pair has no '='. */
    fc_slice value; /* The text after '=', unchanged. */
} fc_cookie;

/* Move the first cookie of `header` to *cookie. Returns false if none is left. */
bool fc_cookie_next(fc_slice *header, fc_cookie *cookie);
/* Trim and unquote a cookie's value. Returns a NULL slice if upstreams would disagree about the result. */
fc_slice fc_cookie_unquote(fc_slice value);

/* Return whether `name` is `pattern`, or starts like a `pattern` that ends with '*'. */
bool fc_cookie_name_matches(fc_slice name, fc_slice pattern);
/* Return whether an upstream could find a name that matches `pattern` in the pair. Some decode names, ignore their
 * case, or also split at whitespace or commas. */
bool fc_cookie_may_be(const fc_cookie *cookie, fc_slice pattern);

/* Request header names as upstreams read them.
 *
 * CGI and WSGI servers turn a name into a variable (RFC 3875 4.1.18): X-User and X_User, and with PHP or lighttpd also
 * X.User, all become HTTP_X_USER. A rule that sets or removes a request header must therefore apply to all of these
 * spellings. When comparing names, these functions ignore letter case and punctuation at either end, and treat any
 * other run of punctuation as one '-'.
 *
 * Thread and process safety: pure functions.
 */
#pragma once

#include <stdbool.h>

#include "fc/base/base.h"

/* Return whether two header names are equal apart from case and the kind of punctuation, as X-User and x_user are. */
bool fc_header_name_same(fc_slice a, fc_slice b);
/* Write the normalized header name ("X_User" becomes "x-user") to `out`, truncated to `cap` bytes, and return its
 * length. */
size_t fc_header_name_fold(fc_slice name, char *out, size_t cap);
/* Return a hash that is equal for all spellings of a name. It is not keyed, so a client can cause collisions. */
uint64_t fc_header_name_hash(fc_slice name);
/* Return whether the name consists of letters, digits and '-' only, as the usual spelling of a header does. */
bool fc_header_name_is_plain(fc_slice name);
/* Return whether frameworks may take the request's method from this header, as from X-HTTP-Method-Override. */
bool fc_header_name_overrides_method(fc_slice name);
/* Return whether the name suggests a credential, as X-API-Key and Private-Token do. */
bool fc_header_name_suggests_credential(fc_slice name);

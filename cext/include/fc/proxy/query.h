/* Query strings as upstreams read them: application/x-www-form-urlencoded (WHATWG URL, section 5.1).
 *
 * Route conditions, transforms, credentials and rate-limit keys all split and compare parameters with these functions,
 * so "%6b" is the name "k" for each of them. '+' is a space, and a '%' without two hex digits stands for itself.
 *
 * Thread and process safety: pure functions.
 */
#pragma once

#include <stdbool.h>

#include "fc/base/base.h"

/* Split the first parameter of `query` into its name and value, both still encoded. Returns its length without the '&'.
 */
size_t fc_query_parameter(fc_slice query, fc_slice *name, fc_slice *value);
/* Consume the first parameter of *query, and set *name and *value, both still encoded. Returns false if *query is
 * empty. */
bool fc_query_next(fc_slice *query, fc_slice *name, fc_slice *value);
/* Return whether the name or value `encoded` decodes to `plain`. */
bool fc_query_equals(fc_slice encoded, fc_slice plain);
/* Decode a name or value into `out` and return the length. The result is truncated to `cap` bytes. */
size_t fc_query_decode(fc_slice encoded, char *out, size_t cap);
/* Return whether an upstream could read the text at offset `at` as an assignment to `name`. PHP ends a name at a NUL
 * byte, and many parsers read "name[]" as `name`. In a query, Express also reads "[name]x" as `name`. A final '*' in
 * `name` matches any text. */
bool fc_query_may_assign(fc_slice text, size_t at, fc_slice name, bool in_query);

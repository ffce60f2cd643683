/* The methods and paths as which an upstream could read one request.
 *
 * The router compares such variants with its routes (fc/proxy/path_variant.h). The rules of a forward auth service are
 * unknown, so the service itself must check each variant. */
#pragma once

#include "proxy/exchange/exchange.h"

#define VARIANTS_MAX 8

/* Write a line "METHOD: PATH\r\n" for each possible method and normalized path, starting with those in the request
 * line. Returns false if a method override is invalid, or if the variants are too many or too long. */
bool auth_put_variants(fc_text *out, const fc_exchange *ex);

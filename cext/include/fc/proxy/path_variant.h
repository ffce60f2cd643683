/* The different ways in which upstreams read one request path.
 *
 * The canonical form is nginx's: every escape decoded once, then repeated slashes merged. A variant is a set of the
 * flags below, each of which is one way to deviate from it; variant 0 is the canonical form. The router compares the
 * routes that the variants of a path select (fc/proxy/router.h).
 *
 * Every function requires a path that starts with '/'. Thread and process safety: pure functions.
 */
#pragma once

#include <stdbool.h>

#include "fc/base/base.h"
#include "fc/proto/http1.h"

enum {
    /* The upstream does not treat %2F as a segment separator (Express, Rails, Spring). The output has a NUL byte in its
     * place. */
    FC_VARIANT_KEEP_SLASH = 0x001,
    /* The upstream routes without decoding percent-escapes, so %61 does not match 'a' (Express). To reproduce that
     * mismatch, fc_path_variant writes a single '%' for a character that was escaped unnecessarily. */
    FC_VARIANT_KEEP_ESCAPES = 0x002,
    /* The upstream does not merge repeated slashes at the start of the path (Django). */
    FC_VARIANT_KEEP_LEADING = 0x004,
    /* The upstream does not merge repeated slashes after the start of the path (Django, Falcon, Starlette). */
    FC_VARIANT_KEEP_INNER = 0x008,
    /* The upstream parses the path as a URL, so it reads "//a/b" as the path "/b" on the host "a". */
    FC_VARIANT_AUTHORITY = 0x010,
    /* The upstream resolves "." and ".." segments after percent-decoding (nginx, file servers). */
    FC_VARIANT_RESOLVE_DOTS = 0x020,
    FC_VARIANT_BACKSLASH = 0x040,  /* The upstream treats a backslash as a slash (IIS). */
    FC_VARIANT_PARAMETERS = 0x080, /* The upstream ignores ';' and the rest of that path segment (Tomcat). */
    /* The upstream ignores trailing white space, as Starlette does with a final newline. */
    FC_VARIANT_TRIM = 0x100,
    /* The path is decoded twice, as by a proxy and then an application, so %252F becomes a slash. */
    FC_VARIANT_DECODE_TWICE = 0x200,
    /* The upstream finds ";parameters" before decoding, so only a literal slash ends them (Tomcat). */
    FC_VARIANT_RAW_PARAMETERS = 0x400,
    /* %3B does not start ";parameters", although other escapes are decoded (Tomcat). */
    FC_VARIANT_KEEP_SEMICOLON = 0x800,
    /* Likewise for %253B in a path that is decoded twice. */
    FC_VARIANT_KEEP_SEMICOLON_TWICE = 0x1000,
};

/* Return the upstream behaviors (FC_VARIANT_* flags) that would change how `path` is decoded. FC_VARIANT_RESOLVE_DOTS
 * is included if any way of decoding it yields a "." or ".." segment. */
uint32_t fc_path_variant_flags(fc_slice path);

/* Decode `path` into `out` as an upstream with the FC_VARIANT_* behaviors in `variant` would, and return the length.
 * `out` must hold path.n bytes, and may be path.p. */
size_t fc_path_variant(fc_slice path, uint32_t variant, char *out);

/* Map a byte range in the output of fc_path_variant back to the corresponding range of the original `path`. `variant`
 * must be 0 or FC_VARIANT_KEEP_SLASH. */
fc_span fc_path_variant_source(fc_slice path, uint32_t variant, fc_span span);

/* Strip `prefix` and the slash after it from `path`, comparing whole decoded segments. The result keeps its original
 * encoding, and its pointer is NULL if the path equals the prefix. If the prefix does not match, only the leading slash
 * is stripped. */
fc_slice fc_path_after_prefix(fc_slice path, fc_slice prefix);

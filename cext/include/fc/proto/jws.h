/* JSON Web Signatures in compact form (RFC 7515): their encoding, and their verification on OpenSSL.
 *
 * A key is bound to one algorithm, and holds prepared OpenSSL contexts, so that a verification fetches no algorithm. A
 * key must therefore be used by one thread at a time. The other functions are thread-safe. */
#pragma once

#include "fc/base/base.h"

/* Split `header.payload.signature` into its encoded parts. Returns false unless there are exactly three. */
bool fc_jws_split(fc_slice token, fc_slice parts[3]);

/* Return the decoded size of `n` characters of base64url. */
static inline size_t fc_base64url_size(size_t n) { return n * 3 / 4; }

/* Decode `text` into the fc_base64url_size(text.n) bytes at `out`. Returns false if it has padding, other foreign
 * characters or non-zero trailing bits, so that no token has a second encoding (RFC 4648, section 3.5). */
bool fc_base64url_decode(fc_slice text, char *out);

typedef struct fc_jws_key fc_jws_key;

/* Prepare a key for `alg`, a name from RFC 7518, section 3.1, or "EdDSA". `material` is the secret of an HS algorithm,
 * and otherwise a SubjectPublicKeyInfo in DER. The caller checks the key's size and curve. Returns NULL on failure. */
fc_jws_key *fc_jws_key_new(const char *alg, fc_slice material);
void fc_jws_key_free(fc_jws_key *key);

/* Return whether the decoded `signature` is valid for `input`. Leaves the thread's OpenSSL error queue empty. */
bool fc_jws_verify(fc_jws_key *key, fc_slice input, fc_slice signature);

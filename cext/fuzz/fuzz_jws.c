/* The input is a compact JWS. Its parts must encode back to the same text, and no key may accept it unless the
 * signature is the HMAC that OpenSSL's one-shot function computes. */
#include <openssl/err.h>
#include <openssl/evp.h>
#include <openssl/hmac.h>
#include <openssl/x509.h>
#include <stdlib.h>
#include <string.h>

#include "fc/proto/jws.h"

#define SECRET "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"
#define PUBLIC_KEYS 6

static fc_jws_key *hmac_key, *public_keys[PUBLIC_KEYS];

static void must(bool condition)
{
    if (!condition)
        abort();
}

static fc_jws_key *prepare(const char *alg, EVP_PKEY *pair)
{
    uint8_t *der = NULL;
    int n = i2d_PUBKEY(pair, &der);
    fc_jws_key *key = fc_jws_key_new(alg, (fc_slice){(const char *)der, (size_t)n});
    must(key);
    OPENSSL_free(der);
    EVP_PKEY_free(pair);
    return key;
}

static void create_keys(void)
{
    hmac_key = fc_jws_key_new("HS256", (fc_slice){SECRET, sizeof SECRET - 1});
    public_keys[0] = prepare("RS256", EVP_PKEY_Q_keygen(NULL, NULL, "RSA", (size_t)2048));
    public_keys[1] = prepare("PS512", EVP_PKEY_Q_keygen(NULL, NULL, "RSA", (size_t)2048));
    public_keys[2] = prepare("ES256", EVP_PKEY_Q_keygen(NULL, NULL, "EC", "P-256"));
    public_keys[3] = prepare("ES512", EVP_PKEY_Q_keygen(NULL, NULL, "EC", "P-521"));
    public_keys[4] = prepare("EdDSA", EVP_PKEY_Q_keygen(NULL, NULL, "ED25519"));
    public_keys[5] = prepare("EdDSA", EVP_PKEY_Q_keygen(NULL, NULL, "ED448"));
}

static bool is_encoding_of(fc_slice text, const char *data, size_t n)
{
    char *encoded = malloc(n / 3 * 4 + 5);
    size_t length = (size_t)EVP_EncodeBlock((uint8_t *)encoded, (const uint8_t *)data, (int)n);
    while (length && encoded[length - 1] == '=')
        length--;
    for (size_t i = 0; i < length; i++)
        encoded[i] = encoded[i] == '+' ? '-' : encoded[i] == '/' ? '_' : encoded[i];
    bool is_equal = length == text.n && memcmp(encoded, text.p, length) == 0;
    free(encoded);
    return is_equal;
}

static void check_signature(fc_slice input, fc_slice signature)
{
    char mac[32];
    HMAC(EVP_sha256(), SECRET, sizeof SECRET - 1, (const uint8_t *)input.p, input.n, (uint8_t *)mac, NULL);
    bool is_valid = signature.n == sizeof mac && memcmp(signature.p, mac, sizeof mac) == 0;
    must(fc_jws_verify(hmac_key, input, signature) == is_valid);
    must(fc_jws_verify(hmac_key, input, (fc_slice){mac, sizeof mac})); /* A failure must not damage the context. */
    must(!fc_jws_verify(public_keys[input.n % PUBLIC_KEYS], input, signature));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    fc_slice token = {(const char *)data, size}, parts[3];
    if (!hmac_key)
        create_keys();
    if (!size || !fc_jws_split(token, parts))
        return 0;
    must(parts[0].n + parts[1].n + parts[2].n + 2 == size);
    for (int i = 0; i < 3; i++) {
        size_t n = fc_base64url_size(parts[i].n);
        char *decoded = calloc(n ? n : 1, 1); /* An exact size lets ASan detect overruns. */
        bool is_canonical = fc_base64url_decode(parts[i], decoded);
        must(is_canonical == is_encoding_of(parts[i], decoded, n));
        if (i == 2)
            check_signature((fc_slice){token.p, parts[0].n + 1 + parts[1].n}, (fc_slice){decoded, n});
        free(decoded);
    }
    must(ERR_peek_error() == 0);
    return 0;
}

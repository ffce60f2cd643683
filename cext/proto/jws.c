#include "fc/proto/jws.h"

#include <openssl/ec.h>
#include <openssl/err.h>
#include <openssl/evp.h>
#include <openssl/rsa.h>
#include <openssl/x509.h>
#include <stdlib.h>
#include <string.h>

bool fc_jws_split(fc_slice token, fc_slice parts[3])
{
    for (int i = 0; i < 2; i++) {
        const char *dot = memchr(token.p, '.', token.n);
        if (!dot)
            return false;
        parts[i] = (fc_slice){token.p, (size_t)(dot - token.p)};
        token = (fc_slice){dot + 1, token.n - parts[i].n - 1};
    }
    parts[2] = token;
    return !memchr(token.p, '.', token.n);
}

/* Each character's value plus one, or 0 if it is not in the alphabet. */
#define RUN2(c, value) [c] = (value), [(c) + 1] = (value) + 1
#define RUN8(c, v) RUN2(c, v), RUN2((c) + 2, (v) + 2), RUN2((c) + 4, (v) + 4), RUN2((c) + 6, (v) + 6)
#define RUN26(c, v) RUN8(c, v), RUN8((c) + 8, (v) + 8), RUN8((c) + 16, (v) + 16), RUN2((c) + 24, (v) + 24)
static const uint8_t sextets[256] = {RUN26('A', 1), RUN26('a', 27), RUN8('0', 53),
                                     RUN2('8', 61), ['-'] = 63,     ['_'] = 64};

/* Return all ones for a foreign character, which sets the high bit of any group that includes it. */
static inline uint32_t sextet(char c) { return sextets[(uint8_t)c] - 1u; }

bool fc_base64url_decode(fc_slice text, char *out)
{
    uint32_t all = 0, bits;
    for (; text.n >= 4; text.p += 4, text.n -= 4, out += 3) {
        all |= bits = sextet(text.p[0]) << 18 | sextet(text.p[1]) << 12 | sextet(text.p[2]) << 6 | sextet(text.p[3]);
        out[0] = (char)(bits >> 16), out[1] = (char)(bits >> 8), out[2] = (char)bits;
    }
    bits = 0;
    for (size_t i = 0; i < text.n; i++) {
        all |= bits |= sextet(text.p[i]) << (18 - 6 * i);
        if (i)
            out[i - 1] = (char)(bits >> (24 - 8 * i));
    }
    return all >> 31 == 0 && text.n != 1 && !(bits & (text.n == 2 ? 0xffffu : 0xffu));
}

struct fc_jws_key {
    EVP_MAC_CTX *mac;       /* Set only for HMAC. */
    EVP_MD_CTX *digest;     /* Hashes the input. For EdDSA, it also verifies the signature. */
    EVP_PKEY_CTX *verifier; /* Set only for RSA and ECDSA. */
    size_t ecdsa_bytes;     /* The size of each of the numbers R and S, or 0 for other algorithms. */
};

static bool prepare_hmac(fc_jws_key *key, const EVP_MD *md, fc_slice secret)
{
    OSSL_PARAM params[] = {OSSL_PARAM_construct_utf8_string("digest", (char *)EVP_MD_get0_name(md), 0), OSSL_PARAM_END};
    EVP_MAC *hmac = EVP_MAC_fetch(NULL, "HMAC", NULL);
    key->mac = hmac ? EVP_MAC_CTX_new(hmac) : NULL;
    EVP_MAC_free(hmac);
    return key->mac && EVP_MAC_init(key->mac, (const uint8_t *)secret.p, secret.n, params) == 1;
}

/* `family` is the first letter of an RS, PS or ES algorithm. */
static bool prepare_verifier(fc_jws_key *key, char family, const EVP_MD *md, EVP_PKEY *public)
{
    EVP_PKEY_CTX *v = key->verifier = EVP_PKEY_CTX_new_from_pkey(NULL, public, NULL);
    if (!v || !EVP_PKEY_is_a(public, family == 'E' ? "EC" : "RSA") || EVP_PKEY_verify_init(v) != 1 ||
        EVP_PKEY_CTX_set_signature_md(v, md) != 1 || EVP_DigestInit_ex2(key->digest, md, NULL) != 1)
        return false;
    if (family == 'E')
        key->ecdsa_bytes = ((size_t)EVP_PKEY_get_bits(public) + 7) / 8;
    return family != 'P' || (EVP_PKEY_CTX_set_rsa_padding(v, RSA_PKCS1_PSS_PADDING) == 1 &&
                             EVP_PKEY_CTX_set_rsa_pss_saltlen(v, RSA_PSS_SALTLEN_DIGEST) == 1);
}

static bool prepare(fc_jws_key *key, const char *alg, fc_slice material)
{
    bool is_eddsa = strcmp(alg, "EdDSA") == 0;
    if (strlen(alg) != 5 || (!is_eddsa && (!strchr("HRPE", alg[0]) || alg[1] != 'S')))
        return false;
    const EVP_MD *md = EVP_get_digestbyname((char[]){'S', 'H', 'A', alg[2], alg[3], alg[4], 0});
    if (alg[0] == 'H')
        return md && prepare_hmac(key, md, material);
    EVP_PKEY *public = d2i_PUBKEY(NULL, &(const uint8_t *){(const uint8_t *)material.p}, (long)material.n);
    bool ok = public && (key->digest = EVP_MD_CTX_new());
    if (is_eddsa)
        ok = ok && (EVP_PKEY_is_a(public, "ED25519") || EVP_PKEY_is_a(public, "ED448")) &&
             EVP_DigestVerifyInit(key->digest, NULL, NULL, NULL, public) == 1;
    else
        ok = ok && md && prepare_verifier(key, alg[0], md, public);
    EVP_PKEY_free(public);
    return ok;
}

fc_jws_key *fc_jws_key_new(const char *alg, fc_slice material)
{
    fc_jws_key *key = calloc(1, sizeof *key);
    if (key && prepare(key, alg, material))
        return key;
    fc_jws_key_free(key);
    ERR_clear_error();
    return NULL;
}

void fc_jws_key_free(fc_jws_key *key)
{
    if (!key)
        return;
    EVP_MAC_CTX_free(key->mac);
    EVP_MD_CTX_free(key->digest);
    EVP_PKEY_CTX_free(key->verifier);
    free(key);
}

static bool verify_hmac(fc_jws_key *key, fc_slice input, const uint8_t *signature, size_t n)
{
    uint8_t mac[EVP_MAX_MD_SIZE];
    size_t mac_len;
    return EVP_MAC_init(key->mac, NULL, 0, NULL) == 1 &&
           EVP_MAC_update(key->mac, (const uint8_t *)input.p, input.n) == 1 &&
           EVP_MAC_final(key->mac, mac, &mac_len, sizeof mac) == 1 && n == mac_len &&
           CRYPTO_memcmp(mac, signature, n) == 0;
}

static bool verify_digest(fc_jws_key *key, fc_slice input, const uint8_t *signature, size_t n)
{
    uint8_t hash[EVP_MAX_MD_SIZE];
    unsigned hash_len;
    return EVP_DigestInit_ex2(key->digest, NULL, NULL) == 1 && EVP_DigestUpdate(key->digest, input.p, input.n) == 1 &&
           EVP_DigestFinal_ex(key->digest, hash, &hash_len) == 1 &&
           EVP_PKEY_verify(key->verifier, signature, n, hash, hash_len) == 1;
}

/* A token has R and S with a fixed size (RFC 7518, section 3.4), but OpenSSL requires DER. */
static bool verify_ecdsa(fc_jws_key *key, fc_slice input, const uint8_t *signature, size_t n)
{
    if (n != 2 * key->ecdsa_bytes)
        return false;
    ECDSA_SIG *pair = ECDSA_SIG_new();
    BIGNUM *r = BN_bin2bn(signature, (int)n / 2, NULL), *s = BN_bin2bn(signature + n / 2, (int)n / 2, NULL);
    uint8_t *der = NULL;
    int der_len = 0;
    if (pair && ECDSA_SIG_set0(pair, r, s) == 1) {
        der_len = i2d_ECDSA_SIG(pair, &der);
    } else {
        BN_free(r);
        BN_free(s);
    }
    bool valid = der_len > 0 && verify_digest(key, input, der, (size_t)der_len);
    OPENSSL_free(der);
    ECDSA_SIG_free(pair);
    return valid;
}

/* A context can verify only one EdDSA signature, so each verification uses a copy. */
static bool verify_eddsa(fc_jws_key *key, fc_slice input, const uint8_t *signature, size_t n)
{
    EVP_MD_CTX *copy = EVP_MD_CTX_new();
    bool valid = copy && EVP_MD_CTX_copy_ex(copy, key->digest) == 1 &&
                 EVP_DigestVerify(copy, signature, n, (const uint8_t *)input.p, input.n) == 1;
    EVP_MD_CTX_free(copy);
    return valid;
}

bool fc_jws_verify(fc_jws_key *key, fc_slice input, fc_slice signature)
{
    const uint8_t *p = (const uint8_t *)signature.p;
    bool valid = key->mac           ? verify_hmac(key, input, p, signature.n)
                 : key->ecdsa_bytes ? verify_ecdsa(key, input, p, signature.n)
                 : key->verifier    ? verify_digest(key, input, p, signature.n)
                                    : verify_eddsa(key, input, p, signature.n);
    if (!valid)
        ERR_clear_error(); /* TLS connections would take a remaining error for their own. */
    return valid;
}

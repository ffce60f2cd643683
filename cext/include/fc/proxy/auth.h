/* Authentication: credential extraction, a result cache shared by all workers, and a queue of pending verifications.
 *
 * Each credential (a token, API key or password) is verified once, outside this module. Either the provider's `verify`
 * returns the result at once, or the verifier calls fc_auth_dequeue and later fc_auth_complete. Results are cached in
 * two shared-memory tables (fc/shm/cache.h), `verified` and `refused`. They are separate so that an attacker who sends
 * invalid credentials cannot evict valid ones.
 *
 *     key    16 bytes of fc_hash128(credential), then the provider's 16-byte fingerprint XOR its key_set
 *     value  fc_auth_result, then the subject, the grants, the claims, and header lines for the upstream
 *
 * Comparing hashes is safe because fc_hash128 is a keyed pseudo-random function (SipHash-2-4 with 128-bit output). Its
 * random key is created with the shared region, and neither the key nor the hashes are ever exposed. A forged token
 * matches one of N cached entries with probability N / 2^128, about 2^-108 for a million tokens. SHA-256 would need no
 * secret, but costs ten times as much for a 1 KB token without hardware support. The fingerprint covers all settings
 * that affect the result, so a reload that changes a key, an audience or the routes' rules does not reuse old
 * results. Likewise, a worker finds only the results of the JWK Set that it has now.
 *
 * Invariants
 *  1. A cache hit costs two hashes, one lock-free read and one buffer. It does not enter the Python interpreter.
 *  2. At most `pending_max` distinct credentials are pending. A provider gets a share of them (fc/base/budget.h), and a
 *     client address gets a share of what is open to its provider. Identical credentials share one verification.
 *  3. Every waiter receives exactly one result, unless it cancels with fc_auth_cancel.
 *  4. Expiry is also checked against the wall clock, because the tables' CLOCK_MONOTONIC stops during suspend.
 *
 * Thread safety: apart from the shared tables, an fc_auth must be used only from its event loop. */
#pragma once

#include <stdbool.h>

#include "fc/base/budget.h"
#include "fc/net/loop.h"
#include "fc/proto/http1.h"
#include "fc/shm/cache.h"

#define FC_AUTH_KEY_BYTES 32
/* Maximum credential size in bytes. */
#define FC_AUTH_CREDENTIAL_MAX 16384u
/* Maximum size in bytes of a verification result, including its subject and headers. It fits in FC_BUF_LARGE. */
#define FC_AUTH_RESULT_MAX (60u * 1024u)

/* --- credential extraction ---------------------------------------------------------------------------------------- */

typedef enum fc_auth_source {
    FC_AUTH_BEARER,      /* Authorization: Bearer, RFC 6750 2.1 */
    FC_AUTH_BEARER_KEY,  /* Authorization: Bearer, if it holds an API key. It may be another provider's token. */
    FC_AUTH_HEADER,      /* The credential is the value of a configured header, such as X-API-Key. */
    FC_AUTH_QUERY,       /* A query parameter. Its value must not be percent-encoded. */
    FC_AUTH_CERTIFICATE, /* The client certificate that was verified in the TLS handshake. */
    FC_AUTH_BASIC,       /* Authorization: Basic, RFC 7617 */
    /* Every request has a credential: the headers that the provider's `service` returns, or else an empty one. */
    FC_AUTH_REQUEST,
} fc_auth_source;

typedef enum fc_auth_found {
    FC_AUTH_ABSENT,
    FC_AUTH_FOUND,
    FC_AUTH_AMBIGUOUS, /* The credential is repeated, empty or malformed (invalid_request in RFC 6750 3.1). */
} fc_auth_found;

/* A forward auth service. */
typedef struct fc_forward_auth {
    const void *route; /* The fc_route with its upstream and timeouts. */
    fc_slice target, host;
    const fc_slice *headers; /* The response headers that form the credential. */
    uint32_t headers_len;
    fc_slice login_url; /* Ends with the name of the return address parameter and '='. May be empty. */
} fc_forward_auth;

/* An authentication provider: where its credential is found, and which verifier checks it. */
typedef struct fc_auth_provider {
    uint32_t id;        /* Identifies the provider to the verifier. */
    fc_slice authority; /* The provider's name, within which its subjects and claims are unique. */
    unsigned char fingerprint[16];
    /* Optional: 16 bytes that identify the provider's current signing keys. Their owner changes them with the keys. */
    const unsigned char *key_set;
    fc_auth_source source;
    fc_slice name;          /* Header or query parameter name, or the realm for FC_AUTH_BASIC. */
    fc_slice cookie, query; /* Optional further sources of an FC_AUTH_BEARER token. */
    bool forward;           /* Whether to forward the credential to the upstream. */
    const fc_forward_auth *service;
    /* Optional: verify a credential without waiting, and cache the result under `key`. Returns a new buffer with the
     * fc_auth_result, or NULL if the credential must be queued. */
    fc_buf *(*verify)(void *verifier, fc_bufpool *pool, const unsigned char *key, fc_slice credential);
    void *verifier;
    bool is_costly; /* `verify` may check a public-key signature, which takes longer than a whole request. */
} fc_auth_provider;

/* Extract the provider's credential from a request head. On FC_AUTH_FOUND, *credential points into `base`. The body and
 * trailers are not searched. */
fc_auth_found fc_auth_find(const fc_auth_provider *provider, const fc_http1_head *head, const char *base,
                           fc_slice *credential);
/* Return whether an Authorization header may hold a token. Basic credentials, which browsers send unprompted, do not
 * count unless they contain a dot, as a JWT does. */
bool fc_auth_may_hold_token(const fc_http1_head *head, const char *base);
/* Like fc_auth_find, but also search provider->query and provider->cookie. A token from these is percent-decoded into
 * `buffer`. The cookie is a fallback, and otherwise all tokens in the request must be equal. */
fc_auth_found fc_auth_find_token(const fc_auth_provider *provider, const fc_http1_head *head, const char *base,
                                 char buffer[2 * FC_AUTH_CREDENTIAL_MAX], fc_slice *token);

/* --- verification results ----------------------------------------------------------------------------------------- */

typedef enum fc_auth_reason {
    FC_AUTH_OK = 0,
    FC_AUTH_MISSING,   /* no credential at all */
    FC_AUTH_MALFORMED, /* Not a valid JWS (RFC 7515). */
    FC_AUTH_ALGORITHM, /* The token's algorithm does not match its key. */
    FC_AUTH_UNKNOWN_KEY,
    FC_AUTH_SIGNATURE,
    FC_AUTH_CRITICAL, /* The token has an unsupported `crit` extension. */
    FC_AUTH_ISSUER,
    FC_AUTH_AUDIENCE,
    FC_AUTH_EXPIRED,
    FC_AUTH_EARLY,    /* The `nbf` or `iat` claim is in the future. */
    FC_AUTH_CLAIM,    /* A required token claim is missing or does not have the configured value. */
    FC_AUTH_KIND,     /* The issuer marks the token as an ID, refresh or other token that does not grant access. */
    FC_AUTH_UNKNOWN,  /* no such API key */
    FC_AUTH_INACTIVE, /* Token introspection (RFC 7662) reported the token as inactive. */
    FC_AUTH_REVOKED,
    FC_AUTH_SCOPE,       /* The credential is valid but lacks a required scope or claim. */
    FC_AUTH_PLAN,        /* The plan that the credential names is not configured. */
    FC_AUTH_SUSPENDED,   /* The consumer is suspended. */
    FC_AUTH_UNAVAILABLE, /* The provider's keys could not be fetched. */
    FC_AUTH_BUSY,        /* The verification queue is full. */
    FC_AUTH_TOO_LARGE,   /* The subject or the identity headers exceed their size limit. */
    FC_AUTH_PASSWORD,    /* The user name or the password is wrong. */
    FC_AUTH_LOGIN,       /* The forward auth service responded with 401 or a redirect. */
    FC_AUTH_FORBIDDEN,   /* The forward auth service responded with another 4xx status. */
    FC_AUTH_REASON_COUNT
} fc_auth_reason;

typedef struct fc_auth_result {
    uint64_t expires_s; /* Unix time in seconds at which this verification result expires. */
    /* Digest of the identity for per-user cache keys, the same on every node. All zeros if the user is unknown. */
    uint64_t user_id[2];
    /* The grants are a bit mask of the scopes and claim rules that the credential meets, among those that some route
     * requires. The claims are "PATH\tVALUE\n" for each one that a template or a rate limit names. */
    uint16_t subject_len, grants_len, claims_len, fields_len;
    uint16_t plan;    /* The number of the identity's plan, from 1, or 0 if it has none. */
    bool is_consumer; /* The subject is the name of a consumer. */
    uint8_t key_slot; /* The bit of a consumer's API key in the meter's masks, from 1, or 0 for other credentials. */
    uint8_t reason;   /* An fc_auth_reason. Only FC_AUTH_OK results have a subject and headers. */
} fc_auth_result;

/* Return the size of a result together with the text that follows it. */
static inline size_t fc_auth_result_size(const fc_auth_result *v)
{
    return sizeof *v + v->subject_len + v->grants_len + v->claims_len + v->fields_len;
}

/* --- pending verifications ---------------------------------------------------------------------------------------- */

typedef struct fc_auth fc_auth;
typedef struct fc_auth_pending fc_auth_pending;
typedef struct fc_auth_wait fc_auth_wait;

/* A waiter for a verification result. Embed it in the waiting object. */
struct fc_auth_wait {
    fc_auth_pending *pending; /* NULL while not waiting. */
    fc_auth_wait *next, **link;
    /* Called when the credential has been verified. In memory, *result is followed by the authenticated user's ID (the
     * subject) and the header lines for the upstream. They are valid only during the call. */
    void (*on_complete)(fc_auth_wait *wait, const fc_auth_result *result);
};

typedef struct fc_auth_turn fc_auth_turn;

/* The time that an address has made the worker spend on forged tokens; see cext/proxy/auth/throttle.h. */
typedef struct fc_auth_debt {
    uint64_t paid_ns;    /* When the address is out of debt, on the loop's clock. */
    fc_auth_turn *first; /* The request that has waited longest, or NULL. */
} fc_auth_debt;

typedef enum fc_auth_cell {
    FC_AUTH_CELL_CACHE_HITS, /* Requests authenticated from the cache. */
    FC_AUTH_CELL_QUEUED,     /* Requests that waited for verification. */
    FC_AUTH_CELL_ANONYMOUS,  /* requests without a credential where none is required */
    FC_AUTH_CELL_DELAYED,    /* Requests that waited because their address had sent many forged tokens. */
    FC_AUTH_CELL_REFUSED,    /* First of the rejection counters, one per fc_auth_reason. */
    FC_AUTH_CELL_COUNT = FC_AUTH_CELL_REFUSED + FC_AUTH_REASON_COUNT
} fc_auth_cell;

struct fc_auth {
    fc_loop *loop;
    const fc_cache *verified, *refused;
    fc_hash_key key;
    uint32_t mask;
    fc_budget providers, clients; /* Both count the pending credentials. */
    fc_auth_pending **buckets;
    fc_auth_pending *queue, **queue_end;         /* Credentials that the verifier has not dequeued yet. */
    fc_auth_pending *completed, **completed_end; /* Results to deliver in the next loop iteration. */
    bool posted;
    fc_job job;
    /* Called to wake the verifier when the queue of unverified credentials becomes non-empty. */
    void (*wake)(fc_auth *auth);
    /* Indexes of the authentication counters in the worker's array of metric values. */
    uint32_t cell[FC_AUTH_CELL_COUNT];
    uint64_t admitted_ns; /* When a request last passed authentication or needed none, on the loop's clock. */
    fc_auth_debt debts[FC_BUDGET_ACCOUNTS];
};

/* Initialize `auth` with the shared caches for accepted and rejected credentials. At most `pending_max` credentials may
 * await verification. The hash key `secret` must be the same in all workers and must not be exposed. Returns 0 or
 * -ENOMEM. */
int fc_auth_init(fc_auth *auth, fc_loop *loop, const fc_cache *verified, const fc_cache *refused,
                 const fc_hash_key *secret, uint32_t pending_max);
/* Free the pending credentials. REQUIRES: there are no waiters, and the loop has run since the last fc_auth_complete.
 */
void fc_auth_close(fc_auth *auth);

/* Compute the cache key for a provider's credential. */
void fc_auth_key(const fc_auth *auth, const fc_auth_provider *provider, fc_slice credential,
                 unsigned char key[FC_AUTH_KEY_BYTES]);
/* Turn the cache key of a credential into that of the same credential for `provider`. */
void fc_auth_rekey(const fc_auth_provider *provider, unsigned char key[FC_AUTH_KEY_BYTES]);
/* Return a new buffer with the cached result for `key`, or NULL if it is missing or expired, or if allocation fails. */
fc_buf *fc_auth_lookup(const fc_auth *auth, const unsigned char key[FC_AUTH_KEY_BYTES]);
/* Queue a credential for verification and register `wait` for the result. Returns 0, -ENOMEM, or -EBUSY if the client
 * or the provider has used its share. */
int fc_auth_enqueue(fc_auth *auth, fc_auth_wait *wait, const fc_auth_provider *provider,
                    const unsigned char key[FC_AUTH_KEY_BYTES], fc_slice credential, fc_addr client);
/* Unregister a waiter. Does nothing if it is not waiting. */
void fc_auth_cancel(fc_auth_wait *wait);

/* Dequeue the next credential that still has a waiter. Returns false if there is none. *key stays valid
 * until fc_auth_complete. */
bool fc_auth_dequeue(fc_auth *auth, uint32_t *provider, const unsigned char **key, fc_account *client);
/* Return the pending credential with this key, or a NULL slice if no request waits for it any more. */
fc_slice fc_auth_credential(const fc_auth *auth, const unsigned char key[FC_AUTH_KEY_BYTES]);
/* Submit the `n`-byte verification result for the credential that fc_auth_dequeue returned with `key`. Waiting requests
 * are notified in the next loop iteration. Returns false if no such credential was dequeued or the result is
 * malformed. */
bool fc_auth_complete(fc_auth *auth, const unsigned char key[FC_AUTH_KEY_BYTES], const void *result, size_t n);

/* Cache of authentication results, and the queue of credentials that await verification. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/clock.h"
#include "fc/ds/list.h"
#include "fc/proxy/auth.h"

struct fc_auth_pending {
    unsigned char key[FC_AUTH_KEY_BYTES];
    fc_auth_pending *bucket_next; /* Next entry in the hash bucket. */
    fc_auth_pending *queue_next;  /* Next entry in the pending or completed queue. */
    fc_auth_wait *waiters;
    uint32_t provider, credential_len;
    bool taken;
    fc_account client;
    fc_auth_result *result; /* NULL before completion, and if the result could not be allocated. */
    char credential[];
};

static void notify_waiters(fc_loop *loop, fc_job *job);

int fc_auth_init(fc_auth *auth, fc_loop *loop, const fc_cache *verified, const fc_cache *refused,
                 const fc_hash_key *secret, uint32_t pending_max)
{
    memset(auth, 0, sizeof *auth);
    uint32_t buckets = 16;
    while (buckets < pending_max && buckets < 1u << 20)
        buckets *= 2;
    auth->buckets = calloc(buckets, sizeof *auth->buckets);
    if (!auth->buckets)
        return -ENOMEM;
    auth->mask = buckets - 1;
    auth->loop = loop;
    auth->verified = verified;
    auth->refused = refused;
    auth->providers.total = pending_max;
    auth->queue_end = &auth->queue;
    auth->completed_end = &auth->completed;
    auth->job.done = notify_waiters;
    /* Derive a separate key for hashing credentials, because the tables use `secret` for their own hashing. */
    auth->key.k0 = fc_hash(secret, "fc_auth key, first half", 23);
    auth->key.k1 = fc_hash(secret, "fc_auth key, second half", 24);
    return 0;
}

static fc_auth_pending **bucket(const fc_auth *auth, const unsigned char *key)
{
    uint32_t hash;
    memcpy(&hash, key, sizeof hash);
    return &auth->buckets[hash & auth->mask];
}

static fc_auth_pending *find(const fc_auth *auth, const unsigned char *key)
{
    fc_auth_pending *p = *bucket(auth, key);
    while (p && memcmp(p->key, key, FC_AUTH_KEY_BYTES) != 0)
        p = p->bucket_next;
    return p;
}

/* Remove an entry from the pending table, so that the same credential starts a new verification. */
static void remove_pending(fc_auth *auth, fc_auth_pending *pending)
{
    fc_auth_pending **at = bucket(auth, pending->key);
    while (*at != pending)
        at = &(*at)->bucket_next;
    *at = pending->bucket_next;
    fc_budget_release(&auth->providers, pending->provider % FC_BUDGET_ACCOUNTS, 1);
    fc_budget_release(&auth->clients, pending->client, 1);
}

void fc_auth_close(fc_auth *auth)
{
    for (uint32_t i = 0; auth->buckets && i <= auth->mask; i++)
        while (auth->buckets[i]) {
            fc_auth_pending *pending = auth->buckets[i];
            auth->buckets[i] = pending->bucket_next;
            free(pending);
        }
    free(auth->buckets);
    memset(auth, 0, sizeof *auth);
}

void fc_auth_key(const fc_auth *auth, const fc_auth_provider *provider, fc_slice credential,
                 unsigned char key[FC_AUTH_KEY_BYTES])
{
    uint64_t hash[2];
    fc_hash128(&auth->key, credential.p, credential.n, hash);
    memcpy(key, hash, sizeof hash);
    fc_auth_rekey(provider, key);
}

void fc_auth_rekey(const fc_auth_provider *provider, unsigned char key[FC_AUTH_KEY_BYTES])
{
    unsigned char *version = key + FC_AUTH_KEY_BYTES - sizeof provider->fingerprint;
    memcpy(version, provider->fingerprint, sizeof provider->fingerprint);
    for (size_t i = 0; provider->key_set && i < sizeof provider->fingerprint; i++)
        version[i] ^= provider->key_set[i];
}

/* Return whether p[0..n) is a result with a valid reason and consistent lengths. */
static bool is_valid_result(const void *p, size_t n)
{
    fc_auth_result v;
    if (n < sizeof v || n > FC_AUTH_RESULT_MAX)
        return false;
    memcpy(&v, p, sizeof v);
    return v.reason < FC_AUTH_REASON_COUNT && n == fc_auth_result_size(&v);
}

static fc_buf *read_from(const fc_cache *table, fc_slice key, fc_loop *loop)
{
    fc_cache_item item;
    if (fc_cache_find(table, key, loop->now_ns, &item) != FC_CACHE_FRESH || item.value_len > FC_AUTH_RESULT_MAX)
        return NULL;
    fc_buf *buf = fc_buf_get(loop->bufs, item.value_len);
    if (buf &&
        !(fc_cache_read(table, &item, 0, buf->data, item.value_len) && is_valid_result(buf->data, item.value_len) &&
          ((const fc_auth_result *)(const void *)buf->data)->expires_s > fc_wall_ns() / FC_NS_PER_S))
        fc_buf_clear(&buf);
    return buf;
}

fc_buf *fc_auth_lookup(const fc_auth *auth, const unsigned char key[FC_AUTH_KEY_BYTES])
{
    fc_slice k = {(const char *)key, FC_AUTH_KEY_BYTES};
    fc_buf *buf = read_from(auth->verified, k, auth->loop);
    return buf ? buf : read_from(auth->refused, k, auth->loop);
}

int fc_auth_enqueue(fc_auth *auth, fc_auth_wait *wait, const fc_auth_provider *provider,
                    const unsigned char key[FC_AUTH_KEY_BYTES], fc_slice credential, fc_addr client)
{
    fc_auth_pending *pending = find(auth, key);
    if (!pending) {
        /* The shares are nested, so that a stalled provider with many clients leaves room for the other providers. */
        fc_account account = fc_account_of(&auth->key, client), provider_account = provider->id % FC_BUDGET_ACCOUNTS;
        auth->clients.total = auth->clients.used + fc_budget_available(&auth->providers, provider_account);
        if (!fc_budget_available(&auth->clients, account))
            return -EBUSY;
        pending = malloc(sizeof *pending + credential.n);
        if (!pending)
            return -ENOMEM;
        memset(pending, 0, sizeof *pending);
        memcpy(pending->key, key, FC_AUTH_KEY_BYTES);
        memcpy(pending->credential, credential.p, credential.n);
        pending->credential_len = (uint32_t)credential.n;
        pending->provider = provider->id;
        pending->bucket_next = *bucket(auth, key);
        *bucket(auth, key) = pending;
        pending->client = account;
        fc_budget_charge(&auth->providers, provider_account, 1);
        fc_budget_charge(&auth->clients, account, 1);
        bool was_empty = !auth->queue;
        *auth->queue_end = pending;
        auth->queue_end = &pending->queue_next;
        if (was_empty)
            auth->wake(auth);
    }
    wait->pending = pending;
    FC_LIST_PUSH(&pending->waiters, wait);
    return 0;
}

void fc_auth_cancel(fc_auth_wait *wait)
{
    if (!wait->pending)
        return;
    FC_LIST_REMOVE(wait);
    wait->pending = NULL;
}

bool fc_auth_dequeue(fc_auth *auth, uint32_t *provider, const unsigned char **key, fc_account *client)
{
    fc_auth_pending *pending;
    while ((pending = auth->queue)) {
        auth->queue = pending->queue_next;
        if (!auth->queue)
            auth->queue_end = &auth->queue;
        pending->queue_next = NULL;
        if (!pending->waiters) { /* Skip the verification, because all waiters have cancelled. */
            remove_pending(auth, pending);
            free(pending);
            continue;
        }
        pending->taken = true;
        *provider = pending->provider;
        *key = pending->key;
        *client = pending->client;
        return true;
    }
    return false;
}

fc_slice fc_auth_credential(const fc_auth *auth, const unsigned char key[FC_AUTH_KEY_BYTES])
{
    const fc_auth_pending *pending = find(auth, key);
    return pending && pending->waiters ? (fc_slice){pending->credential, pending->credential_len} : (fc_slice){NULL, 0};
}

bool fc_auth_complete(fc_auth *auth, const unsigned char key[FC_AUTH_KEY_BYTES], const void *result, size_t n)
{
    fc_auth_pending *pending = find(auth, key);
    if (!pending || !pending->taken || !is_valid_result(result, n))
        return false;
    if ((pending->result = malloc(n)))
        memcpy(pending->result, result, n);
    remove_pending(auth, pending);
    *auth->completed_end = pending;
    auth->completed_end = &pending->queue_next;
    if (!auth->posted) {
        auth->posted = true;
        fc_loop_post(auth->loop, &auth->job);
    }
    return true;
}

static void notify_waiters(fc_loop *loop, fc_job *job)
{
    static const fc_auth_result no_memory = {.reason = FC_AUTH_UNAVAILABLE};
    fc_auth *auth = FC_CONTAINER_OF(job, fc_auth, job);
    auth->posted = false;
    fc_auth_pending *pending = auth->completed;
    auth->completed = NULL;
    auth->completed_end = &auth->completed;
    while (pending) {
        fc_auth_pending *next = pending->queue_next;
        fc_auth_wait *wait;
        while ((wait = pending->waiters)) {
            fc_auth_cancel(wait);
            wait->on_complete(wait, pending->result ? pending->result : &no_memory);
        }
        free(pending->result);
        free(pending);
        pending = next;
    }
}

/* Tests for the authentication result cache and the verification queue. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/clock.h"
#include "fc/proxy/auth.h"
#include "test/support/check.h"

#define PENDING_MAX 4

typedef struct client {
    fc_auth_wait wait;
    unsigned notified;
    fc_auth_result result;
    struct client *cancels; /* A client to cancel from this client's callback. */
} client;

static fc_loop *loop;
static fc_cache verified, refused;
static fc_auth auth;
static unsigned wakes;
static const fc_hash_key secret = {1, 2};
static const fc_auth_provider one = {.id = 1, .fingerprint = "one"}, two = {.id = 2, .fingerprint = "two"};

static void on_wake(fc_auth *a) { wakes += a == &auth; }

static void on_complete(fc_auth_wait *wait, const fc_auth_result *result)
{
    client *c = FC_CONTAINER_OF(wait, client, wait);
    c->notified++;
    c->result = *result;
    if (c->cancels)
        fc_auth_cancel(&c->cancels->wait);
}

static void make_table(fc_cache *table)
{
    fc_cache_options o = {
        .capacity = 1 << 16, .item_max = 4096, .shards = 1, .block = 256, .tag_slots = 16, .key = secret};
    void *memory =
        aligned_alloc(FC_CACHE_ALIGN, (fc_cache_size(&o) + FC_CACHE_ALIGN - 1) & ~(uint64_t)(FC_CACHE_ALIGN - 1));
    memset(memory, 0, fc_cache_size(&o));
    CHECK(fc_cache_open(table, memory, fc_cache_size(&o), &o) == 0);
}

static int enqueue(client *c, const fc_auth_provider *provider, const char *credential)
{
    unsigned char key[FC_AUTH_KEY_BYTES];
    fc_slice s = {credential, strlen(credential)};
    memset(c, 0, sizeof *c);
    c->wait.on_complete = on_complete;
    fc_auth_key(&auth, provider, s, key);
    return fc_auth_enqueue(&auth, &c->wait, provider, key, s, (fc_addr){.ip = {(uint8_t)credential[0]}});
}

/* Dequeue a credential, copy its key to `key`, and return whether it is the expected one. */
static bool dequeues(const char *credential, uint32_t id, unsigned char *key)
{
    uint32_t provider;
    const unsigned char *at;
    fc_account account;
    if (!fc_auth_dequeue(&auth, &provider, &at, &account))
        return false;
    memcpy(key, at, FC_AUTH_KEY_BYTES);
    fc_slice c = fc_auth_credential(&auth, key);
    return provider == id && c.n == strlen(credential) && memcmp(c.p, credential, c.n) == 0;
}

static void test_identical_credentials_share_one_verification_and_cancelled_waiters_are_skipped(void)
{
    client a, b, c, d, e, f;
    unsigned char key[FC_AUTH_KEY_BYTES], other[FC_AUTH_KEY_BYTES];
    uint32_t provider;
    const unsigned char *at;
    fc_account account;
    fc_auth_result accepted = {.expires_s = 1, .reason = FC_AUTH_OK, .plan = 5},
                   rejected = {.reason = FC_AUTH_SIGNATURE};
    CHECK(enqueue(&a, &one, "x") == 0 && enqueue(&b, &one, "x") == 0 && enqueue(&c, &two, "x") == 0 &&
          enqueue(&d, &one, "y") == 0);
    CHECK(wakes == 1 && auth.clients.used == 3); /* Each provider verifies "x" separately. */
    CHECK(dequeues("x", 1, key));
    CHECK(enqueue(&e, &one, "x") == 0); /* Joins the verification in progress. */
    CHECK(enqueue(&f, &one, "z") == 0 && auth.clients.used == PENDING_MAX);
    client over;
    CHECK(enqueue(&over, &one, "w") == -EBUSY && !over.wait.pending);
    fc_auth_cancel(&over.wait);
    a.cancels = &b; /* `a` and `b` cancel each other, so exactly one of them is notified. */
    b.cancels = &a;
    CHECK(fc_auth_complete(&auth, key, &accepted, sizeof accepted));
    CHECK(!fc_auth_complete(&auth, key, &accepted, sizeof accepted));
    CHECK(a.notified + b.notified == 0);
    fc_loop_run(loop, 1000, FC_NS_PER_S);
    CHECK(a.notified + b.notified == 1 && e.notified == 1 && c.notified == 0);
    CHECK(e.result.plan == 5 && !e.wait.pending);
    fc_auth_cancel(&d.wait); /* Cancel "y" before it is dequeued. */
    CHECK(dequeues("x", 2, other));
    CHECK(dequeues("z", 1, key));
    CHECK(!fc_auth_dequeue(&auth, &provider, &at, &account));
    fc_auth_cancel(&f.wait); /* Cancel "z" during its verification. */
    CHECK(fc_auth_complete(&auth, key, &rejected, sizeof rejected));
    CHECK(!fc_auth_complete(&auth, other, &rejected, sizeof rejected - 1)); /* Truncated result. */
    rejected.subject_len = 1;
    CHECK(!fc_auth_complete(&auth, other, &rejected, sizeof rejected));
    rejected.subject_len = 0;
    CHECK(fc_auth_complete(&auth, other, &rejected, sizeof rejected));
    fc_loop_run(loop, 1000, FC_NS_PER_S);
    CHECK(c.notified == 1 && c.result.reason == FC_AUTH_SIGNATURE && f.notified == 0 && d.notified == 0 &&
          auth.clients.used == 0);
    CHECK(enqueue(&a, &one, "x") == 0 && wakes == 2); /* A completed credential is queued again as new. */
    fc_auth_cancel(&a.wait);
    CHECK(!fc_auth_dequeue(&auth, &provider, &at, &account) && auth.clients.used == 0);
}

static void cache_result(fc_cache *table, const unsigned char *key, const void *value, size_t n, uint64_t ns)
{
    fc_cache_new entry = {.key = {(const char *)key, FC_AUTH_KEY_BYTES},
                          .value = {value, n},
                          .fresh_until = loop->now_ns + ns,
                          .keep_until = loop->now_ns + ns};
    CHECK(fc_cache_set(table, &entry, false, loop->now_ns) == 1);
}

static bool look_up(const unsigned char *key, void *out)
{
    fc_buf *buf = fc_auth_lookup(&auth, key);
    if (!buf)
        return false;
    memcpy(out, buf->data, fc_auth_result_size((const void *)buf->data));
    fc_buf_unref(buf);
    return true;
}

static void test_cache_returns_only_complete_unexpired_results_of_same_provider(void)
{
    unsigned char key[FC_AUTH_KEY_BYTES], other[FC_AUTH_KEY_BYTES];
    struct {
        fc_auth_result v;
        [[gnu::nonstring]] char text[5];
    } value = {.v = {.subject_len = 2, .fields_len = 3}, .text = "me:::"};
    uint64_t buffer[FC_AUTH_RESULT_MAX / 8], wall = fc_wall_ns() / FC_NS_PER_S;
    size_t n = sizeof value.v + 5;
    fc_loop_touch(loop);
    fc_auth_key(&auth, &one, (fc_slice){"token", 5}, key);
    fc_auth_key(&auth, &two, (fc_slice){"token", 5}, other);
    CHECK(!look_up(key, buffer));
    value.v.expires_s = wall + 100;
    cache_result(&verified, key, &value, n, FC_NS_PER_S);
    CHECK(look_up(key, buffer) && memcmp(buffer, &value, n) == 0);
    CHECK(!look_up(other, buffer)); /* Providers do not share results. */
    value.v.expires_s = wall;       /* Expired by the wall clock, but not in the table. */
    cache_result(&verified, key, &value, n, FC_NS_PER_S);
    CHECK(!look_up(key, buffer));
    value.v.expires_s = wall + 100;
    cache_result(&verified, key, &value, n - 1, FC_NS_PER_S); /* Truncated result. */
    CHECK(!look_up(key, buffer));
    cache_result(&verified, key, &value, n, 1);
    loop->now_ns += 2; /* Expired by the table's clock. */
    CHECK(!look_up(key, buffer));
    fc_auth_result rejected = {.reason = FC_AUTH_SIGNATURE, .expires_s = wall + 100};
    cache_result(&refused, key, &rejected, sizeof rejected, FC_NS_PER_S);
    CHECK(look_up(key, buffer) && ((fc_auth_result *)(void *)buffer)->reason == FC_AUTH_SIGNATURE);
}

int main(void)
{
    loop = fc_loop_new(1 << 20);
    make_table(&verified);
    make_table(&refused);
    CHECK(fc_auth_init(&auth, loop, &verified, &refused, &secret, PENDING_MAX) == 0);
    auth.wake = on_wake;
    test_identical_credentials_share_one_verification_and_cancelled_waiters_are_skipped();
    test_cache_returns_only_complete_unexpired_results_of_same_provider();
    fc_auth_close(&auth);
    fc_loop_free(loop);
    free(verified.base);
    free(refused.base);
    return check_done("test_auth_result_cache");
}

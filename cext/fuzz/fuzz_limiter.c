/* Fuzzes the limiter table against an array of GCRA states. Results must match for any keys and clock changes, unless
 * the table reports that it is full. A full table must preserve its existing entries. */
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "fc/shm/limiter.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { KEYS = 48, TABLE = 8 }; /* 48 keys compete for 16 entries. */

static void require(bool condition)
{
    if (!condition)
        abort();
}

static bool results_equal(const fc_gcra_result *a, const fc_gcra_result *b)
{
    return a->allowed == b->allowed && a->limit == b->limit && a->remaining == b->remaining &&
           a->retry_ns == b->retry_ns && a->reset_ns == b->reset_ns && a->stepped == b->stepped;
}

/* Bytes 0..3 select the quota and the full-table policy. Each operation is then four bytes: opcode, key, cost and time
 * step. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static _Alignas(64) char memory[128 + 16 * 16];
    static uint64_t states[KEYS];
    const fc_hash_key key = {1, 2};
    fc_limiter l;
    fc_gcra q;
    fc_gcra_result a, expected;
    uint64_t now = 1ull << 40, now_max = FC_GCRA_TIME_MAX - 1;
    if (size < 8 || size > 1024)
        return 0;
    if (!fc_gcra_init(&q, 1 + data[0], 1ull << data[1] % 62, 1 + (uint64_t)data[2] * data[2] * data[2]))
        return 0;
    memset(memory, 0, sizeof memory);
    memset(states, 0, sizeof states);
    require(fc_limiter_size(TABLE) == sizeof memory);
    require(fc_limiter_open(&l, memory, sizeof memory, TABLE, &key, data[3] & 1) == 0);
    for (size_t i = 4; i + 4 <= size; i += 4) {
        uint32_t k = data[i + 1] % KEYS;
        uint64_t fingerprint = fc_hash_mix(k + 1),
                 cost = data[i + 2] < 200 ? data[i + 2] : UINT64_MAX >> data[i + 2] % 64;
        uint64_t step = 1ull << data[i + 3] % 64;
        if (data[i + 3] & 64)
            now = step < now ? now - step : 0;
        else if (!(data[i + 3] & 128))
            now = step < now_max - now ? now + step : now_max;
        switch (data[i] % 8) {
        case 0:
            require(fc_limiter_reset(&l, fingerprint, now) == (states[k] > now));
            states[k] = 0;
            break;
        case 1:
            fc_gcra_peek(&q, states[k], now, cost, &expected);
            fc_limiter_peek(&l, &q, fingerprint, now, cost, &a);
            require(results_equal(&a, &expected));
            break;
        default: {
            uint64_t after = fc_gcra_decide(&q, states[k], now, cost, &expected);
            if (fc_limiter_hit(&l, &q, fingerprint, now, cost, &a)) {
                require(results_equal(&a, &expected));
                require(a.remaining <= a.limit && (a.allowed || a.stepped || after == states[k]));
                states[k] = after;
            } else {
                require(a.allowed == (l.on_table_full == FC_LIMITER_FULL_OPEN) && (a.allowed || a.retry_ns > 0));
            }
        }
        }
        /* The table may reuse expired entries. Remove them from both sides, so that the results still match after the
         * clock steps back. */
        for (uint32_t n = 0; n < KEYS; n++)
            if (states[n] < now)
                fc_limiter_reset(&l, fc_hash_mix(n + 1), now), states[n] = 0;
    }
    return 0;
}

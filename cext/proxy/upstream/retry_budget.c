#include "fc/proxy/retry_budget.h"

#define RETRY_COST 1000u /* Tokens are stored in thousandths of a retry. */
#define TOKENS_MASK ((1ull << 22) - 1)
#define REFILL_MAX_MS 4000000u /* Long enough to refill any bucket. */

static uint64_t refill(const fc_retry_budget *b, uint64_t word, uint64_t now, uint64_t credit)
{
    uint64_t tokens = word & TOKENS_MASK, at = word >> 22, capacity = (uint64_t)b->burst * RETRY_COST;
    if (at == 0) {
        tokens = (uint64_t)b->per_second * RETRY_COST;
        at = now;
    }
    if (now < at) /* This process's cached clock may lag behind another's. */
        now = at;
    uint64_t elapsed = now - at < REFILL_MAX_MS ? now - at : REFILL_MAX_MS;
    /* Tokens are thousandths of a retry, so a rate in retries per second equals tokens per millisecond. */
    tokens += elapsed * b->per_second + credit;
    return (tokens < capacity ? tokens : capacity) | now << 22;
}

uint64_t fc_retry_earn(const fc_retry_budget *b, uint64_t word, uint64_t now)
{
    return refill(b, word, now, (uint64_t)b->percent * RETRY_COST / 100);
}

bool fc_retry_spend(const fc_retry_budget *b, uint64_t *word, uint64_t now)
{
    *word = refill(b, *word, now, 0);
    if ((*word & TOKENS_MASK) < RETRY_COST)
        return false;
    *word -= RETRY_COST;
    return true;
}

/* Retry budget: limits retries to a fraction of requests, to prevent retry storms.
 *
 * The budget is a token bucket. Each request adds `percent` / 100 tokens, each second adds `per_second`, and a retry
 * costs one. All workers share the bucket, so over any period: retries <= burst + percent / 100 * requests + per_second
 * * seconds. A new bucket starts with `per_second` tokens.
 *
 * The state is one word, updated by compare-and-swap:
 *   bits  0..21  tokens, in thousandths
 *        22..63  time of the last refill in ms; 0 if never used */
#ifndef FC_PROXY_RETRY_BUDGET_H
#define FC_PROXY_RETRY_BUDGET_H

#include "fc/base/base.h"

typedef struct fc_retry_budget {
    uint32_t percent;
    uint32_t per_second;
    uint32_t burst; /* Bucket capacity, at most 4,000 retries; 0 means that retries are unlimited. */
} fc_retry_budget;

/* Add the tokens that one request earns to the retry token bucket encoded in `word`, and return the updated bucket. */
uint64_t fc_retry_earn(const fc_retry_budget *b, uint64_t word, uint64_t now_ms);
/* Take one token for a retry from the token bucket encoded in *word, after refilling the bucket for the elapsed time.
 * Returns false if no token is left. */
bool fc_retry_spend(const fc_retry_budget *b, uint64_t *word, uint64_t now_ms);

#endif

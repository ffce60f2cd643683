/* Pure functions that compute rate limit keys and format RateLimit headers. */
#include "fc/base/clock.h"
#include "fc/proxy/limit.h"

/* --- keys --------------------------------------------------------------------------------------------------------- */

void fc_limit_mask(const fc_limit *limit, fc_addr *client)
{
    unsigned bits = client->is_v4 ? 96u + limit->ipv4_bits : limit->ipv6_bits;
    for (unsigned i = 0; i < sizeof client->ip; i++) {
        unsigned kept = bits > 8 * i ? bits - 8 * i : 0;
        if (kept < 8)
            client->ip[i] &= (uint8_t)(0xFF00u >> kept);
    }
}

uint64_t fc_limit_fingerprint(const fc_limit *limit, const uint64_t *hashes)
{
    uint64_t words[1 + FC_LIMIT_PARTS_MAX] = {limit->scope};
    memcpy(words + 1, hashes, sizeof *words * limit->parts_len);
    uint64_t fingerprint = fc_hash(limit->key, words, sizeof *words * (1 + limit->parts_len));
    return fingerprint ? fingerprint : 1; /* 0 is reserved for empty table entries. */
}

/* --- response headers --------------------------------------------------------------------------------------------- */

static bool is_reported(const fc_limit_use *use, bool all)
{
    return !use->limit->dry_run && (all || use->limit->send_headers);
}

static uint64_t ceil_seconds(uint64_t ns) { return ns / FC_NS_PER_S + (ns % FC_NS_PER_S != 0); }

/* Return a rejected request's wait in seconds. A sliding window's wait ends one nanosecond after an entry expires. That
 * nanosecond passes before the response arrives, and rounding it up would report a wait longer than the period. */
static uint64_t retry_seconds(const fc_limit_use *use)
{
    uint64_t ns = use->result.retry_ns;
    return ceil_seconds(use->limit->windows && ns > 1 ? ns - 1 : ns);
}

static uint64_t clamp_integer(uint64_t v) { return v < FC_LIMIT_INT_MAX ? v : FC_LIMIT_INT_MAX; }

static void put_state(fc_text *out, const fc_limit_use *use)
{
    const fc_gcra_result *a = &use->result;
    uint64_t until = a->allowed ? a->reset_ns : a->retry_ns;
    FC_TEXT_LIT(out, "\"");
    fc_text_slice(out, use->limit->name);
    FC_TEXT_LIT(out, "\";r=");
    fc_text_u64(out, clamp_integer(a->remaining));
    if (use->limit->table && until != FC_GCRA_NEVER) { /* Concurrency limits have no reset time. */
        FC_TEXT_LIT(out, ";t=");
        fc_text_u64(out, clamp_integer(a->allowed ? ceil_seconds(until) : retry_seconds(use)));
    }
}

void fc_limit_put_headers(fc_text *out, const fc_limit_use *uses, uint32_t n, bool all)
{
    bool any = false;
    for (uint32_t i = 0; i < n; i++)
        if (is_reported(&uses[i], all)) {
            if (any)
                FC_TEXT_LIT(out, ", ");
            else
                FC_TEXT_LIT(out, "RateLimit-Policy: ");
            fc_text_slice(out, uses[i].limit->policy);
            any = true;
        }
    if (!any)
        return;
    FC_TEXT_LIT(out, "\r\nRateLimit: ");
    any = false;
    for (uint32_t i = 0; i < n; i++)
        if (is_reported(&uses[i], all)) {
            if (any)
                FC_TEXT_LIT(out, ", ");
            put_state(out, &uses[i]);
            any = true;
        }
    FC_TEXT_LIT(out, "\r\n");
}

uint64_t fc_limit_retry_after(const fc_limit_use *uses, uint32_t n)
{
    uint64_t wait = 1;
    for (uint32_t i = 0; i < n; i++) {
        const fc_limit_use *use = &uses[i];
        if (use->limit->dry_run || use->result.allowed || use->result.retry_ns == FC_GCRA_NEVER)
            continue;
        uint64_t seconds = retry_seconds(use);
        wait = seconds > wait ? seconds : wait;
    }
    return wait;
}

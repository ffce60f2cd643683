#include "fc/shm/allowance.h"

#define LOW ((1ull << FC_ALLOWANCE_BITS) - 1)
#define REFUSED (1ull << (FC_ALLOWANCE_BITS - 1))
#define UNITS (REFUSED - 1)

struct change {
    uint64_t now_ns, units, until_ns;
    fc_allowance_result result;
    uint64_t left;
};

static uint64_t expiry_of(uint64_t word) { return word & ~LOW; }
static bool is_live(uint64_t word, uint64_t now_ns) { return expiry_of(word) > now_ns; }

static uint64_t take(uint64_t word, void *ctx)
{
    struct change *c = ctx;
    c->result = FC_ALLOWANCE_NONE;
    c->left = 0;
    if (!is_live(word, c->now_ns))
        return word;
    c->until_ns = expiry_of(word);
    if (word & REFUSED)
        c->result = FC_ALLOWANCE_REFUSED;
    if (word & REFUSED || (word & UNITS) < c->units)
        return word;
    c->result = FC_ALLOWANCE_TAKEN;
    c->left = (word & UNITS) - c->units;
    return word - c->units;
}

fc_allowance_result fc_allowance_take(fc_limiter *l, uint64_t fingerprint, uint64_t now_ns, uint64_t cost,
                                      uint64_t *left, uint64_t *until_ns)
{
    struct change c = {.now_ns = now_ns, .units = cost};
    fc_limiter_update(l, fingerprint, now_ns, take, &c);
    *left = c.left;
    *until_ns = c.until_ns;
    return c.result;
}

static uint64_t refund(uint64_t word, void *ctx)
{
    const struct change *c = ctx;
    return is_live(word, c->now_ns) && !(word & REFUSED) && (word & UNITS) + c->units <= UNITS ? word + c->units : word;
}

void fc_allowance_refund(fc_limiter *l, uint64_t fingerprint, uint64_t now_ns, uint64_t cost)
{
    struct change c = {.now_ns = now_ns, .units = cost};
    fc_limiter_update(l, fingerprint, now_ns, refund, &c);
}

static uint64_t grant(uint64_t word, void *ctx)
{
    const struct change *c = ctx;
    uint64_t end = c->until_ns & ~LOW, units = c->units;
    if (is_live(word, c->now_ns) && !(word & REFUSED) && word & UNITS) {
        end = expiry_of(word) < end ? expiry_of(word) : end;
        units += word & UNITS;
    }
    return end | (units < UNITS ? units : UNITS);
}

bool fc_allowance_grant(fc_limiter *l, uint64_t fingerprint, uint64_t now_ns, uint64_t units, uint64_t until_ns)
{
    struct change c = {.now_ns = now_ns, .units = units, .until_ns = until_ns};
    return fc_limiter_update(l, fingerprint, now_ns, grant, &c);
}

static uint64_t refuse(uint64_t word, void *ctx)
{
    const struct change *c = ctx;
    return is_live(word, c->now_ns) && word & UNITS ? word : (c->until_ns & ~LOW) | REFUSED;
}

void fc_allowance_refuse(fc_limiter *l, uint64_t fingerprint, uint64_t now_ns, uint64_t until_ns)
{
    struct change c = {.now_ns = now_ns, .until_ns = until_ns};
    fc_limiter_update(l, fingerprint, now_ns, refuse, &c);
}

#include "fc/proxy/outlier.h"

#define REFUSED_MS 1000u
#define FAILURES_MAX 1000u

static uint64_t make(fc_backoff backoff, uint32_t failures, uint64_t ms)
{
    return (uint64_t)backoff | (uint64_t)failures << 3 | ms << 22;
}

static uint64_t make_ejected(const fc_outlier_settings *s, fc_backoff backoff, uint64_t now)
{
    if (backoff == FC_BACKOFF_REFUSED)
        return make(backoff, 0, now + (s->eject_ms < REFUSED_MS ? s->eject_ms : REFUSED_MS));
    return make(backoff, 0, now + ((uint64_t)s->eject_ms << (backoff - FC_BACKOFF_FIRST)));
}

uint64_t fc_outlier_record(uint64_t word, bool failed)
{
    uint32_t failures = failed ? fc_outlier_failures(word) + 1 : 0;
    if (fc_outlier_backoff(word) || failures > FAILURES_MAX)
        return word;
    return make(FC_BACKOFF_NONE, failures, fc_outlier_time_ms(word));
}

uint64_t fc_outlier_eject(const fc_outlier_settings *s, uint64_t word, uint64_t now, fc_backoff backoff)
{
    bool running = backoff == FC_BACKOFF_FIRST && fc_outlier_backoff(word) >= FC_BACKOFF_FIRST;
    return running ? word : make_ejected(s, backoff, now);
}

uint64_t fc_outlier_begin_trial(const fc_outlier_settings *s, uint64_t word, uint64_t now)
{
    fc_backoff backoff = fc_outlier_backoff(word);
    if (!backoff || fc_outlier_wait_ms(word, now))
        return word;
    return make_ejected(s, (fc_backoff)(backoff + (backoff >= FC_BACKOFF_FIRST && backoff < FC_BACKOFF_LAST)), now);
}

uint64_t fc_outlier_expedite(uint64_t word, uint64_t now)
{
    return fc_outlier_backoff(word) == FC_BACKOFF_FIRST ? make(FC_BACKOFF_FIRST, 0, now) : word;
}

uint64_t fc_outlier_restore(uint64_t word, uint64_t now)
{
    return fc_outlier_backoff(word) ? make(FC_BACKOFF_NONE, 0, now) : word;
}

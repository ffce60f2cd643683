#include "fc/proxy/outlier.h"

#define EJECTIONS_MAX 255u

static uint32_t ejections_of(uint64_t word) { return (uint32_t)word & EJECTIONS_MAX; }
static uint32_t streak_of(uint64_t word) { return (uint32_t)(word >> 8) & FC_OUTLIER_FAILURES_MAX; }

static uint64_t make(uint32_t ejections, uint32_t streak, uint64_t until)
{
    return (uint64_t)ejections | (uint64_t)streak << 8 | until << 22;
}

uint64_t fc_outlier_record(uint64_t word, uint64_t now, bool failed)
{
    if (fc_outlier_ejected(word, now))
        return word;
    uint32_t streak = failed ? streak_of(word) + 1 : 0;
    return make(ejections_of(word), streak > FC_OUTLIER_FAILURES_MAX ? FC_OUTLIER_FAILURES_MAX : streak,
                fc_outlier_until_ms(word));
}

bool fc_outlier_should_eject(const fc_outlier_settings *s, uint64_t word, uint64_t now)
{
    return s->failures && streak_of(word) >= s->failures && !fc_outlier_ejected(word, now);
}

uint64_t fc_outlier_eject(const fc_outlier_settings *s, uint64_t word, uint64_t now)
{
    uint64_t until = fc_outlier_until_ms(word);
    if (now < until)
        return word;
    uint64_t decay = s->eject_ms ? (now - until) / s->eject_ms : EJECTIONS_MAX;
    uint32_t ejections = ejections_of(word) > decay ? ejections_of(word) - (uint32_t)decay : 0;
    uint64_t duration = s->eject_ms;
    for (uint32_t i = 0; i < ejections && duration < s->eject_max_ms; i++)
        duration *= 2;
    if (duration > s->eject_max_ms)
        duration = s->eject_max_ms;
    return make(ejections < EJECTIONS_MAX ? ejections + 1 : ejections, 0, now + duration);
}

uint32_t fc_outlier_max_ejected(const fc_outlier_settings *s, uint32_t targets)
{
    return (uint32_t)((uint64_t)targets * s->max_percent / 100);
}

bool fc_outlier_rate_exceeded(const fc_outlier_settings *s, uint64_t counts)
{
    uint64_t total = counts >> 32, failed = counts & UINT32_MAX;
    return s->percent && total && total >= s->volume && failed * 100 >= total * s->percent;
}

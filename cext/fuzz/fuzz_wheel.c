/* Fuzzes the timer wheel's set, add, cancel and pop against a linear-search model. */
#include <stdlib.h>

#include "fc/ds/wheel.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#define TIMERS 32

typedef struct model_timer {
    fc_timer timer;
    bool armed;
    uint64_t at, order; /* The deadline, and a sequence number that breaks ties. */
} model_timer;

static void expect(bool condition)
{
    if (!condition)
        abort();
}

static model_timer *earliest(model_timer *timers)
{
    model_timer *best = NULL;
    for (int i = 0; i < TIMERS; i++) {
        model_timer *t = &timers[i];
        if (t->armed && (best == NULL || t->at < best->at || (t->at == best->at && t->order < best->order)))
            best = t;
    }
    return best;
}

/* Each operation is three bytes: opcode, timer and the base-2 logarithm of the delay. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    model_timer timers[TIMERS] = {0};
    fc_wheel w;
    uint64_t now = size > 0 ? (uint64_t)data[0] << (data[0] % 56) : 0, sequence = 0;
    fc_wheel_init(&w, now);
    for (size_t i = 1; i + 2 < size; i += 3) {
        model_timer *t = &timers[data[i + 1] % TIMERS];
        uint64_t delay = (1ull << data[i + 2] % 64) + data[i + 1] / TIMERS,
                 at = now > UINT64_MAX - delay ? UINT64_MAX : now + delay;
        switch (data[i] % 8) {
        case 0:
        case 1:
        case 2:
            fc_wheel_add(&w, &t->timer, at);
            *t = (model_timer){t->timer, true, at, sequence++};
            break;
        case 3: {
            uint64_t past = now - (delay < now ? delay : now);
            bool clamped = data[i] & 8 && now < UINT64_MAX;
            (clamped ? fc_wheel_set : fc_wheel_add)(&w, &t->timer, past);
            *t = (model_timer){t->timer, true, clamped ? now + 1 : now, sequence++};
            break;
        }
        case 4:
            fc_wheel_cancel(&w, &t->timer);
            t->armed = false;
            break;
        default: {
            uint64_t target = data[i] & 8 ? at : now;
            for (int pops = data[i] / 16; pops >= 0; pops--) {
                model_timer *first = earliest(timers);
                if (first != NULL && first->at > target)
                    first = NULL;
                fc_timer *got = fc_wheel_pop(&w, target);
                expect(got == (first != NULL ? &first->timer : NULL));
                if (first == NULL) {
                    now = target;
                    break;
                }
                first->armed = false;
                now = first->at;
            }
        }
        }
        size_t armed = 0;
        for (int j = 0; j < TIMERS; j++) {
            armed += timers[j].armed;
            expect(fc_timer_armed(&timers[j].timer) == timers[j].armed);
        }
        model_timer *first = earliest(timers);
        expect(w.now == now && w.count == armed);
        expect(fc_wheel_deadline(&w) == (first != NULL ? first->at : UINT64_MAX));
        expect(fc_wheel_next(&w) <= fc_wheel_deadline(&w));
        expect((fc_wheel_any(&w) != NULL) == (armed > 0));
    }
    return 0;
}

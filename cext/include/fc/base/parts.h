/* Splits a unit, such as a log entry or a message, into parts of bounded size, and joins them again.
 *
 * Each part is stored or sent with its flags; a unit that needs only one part has none. The parts of a unit must be
 * consecutive. A unit whose first or last parts are missing is dropped. */
#pragma once

#include "fc/base/grow.h"

enum {
    FC_PART_MORE = 1,      /* Another part follows. */
    FC_PART_CONTINUES = 2, /* Another part precedes. */
    FC_PART_FLAGS = 3,
};

/* Set *part to at most `max` bytes of `unit` from the offset *at, and advance that offset. Returns the part's flags. */
static inline uint8_t fc_part_take(fc_slice unit, size_t *at, size_t max, fc_slice *part)
{
    bool more = unit.n - *at > max, continues = *at > 0;
    *part = (fc_slice){continues ? unit.p + *at : unit.p, more ? max : unit.n - *at};
    *at += part->n;
    return (uint8_t)(more * FC_PART_MORE | continues * FC_PART_CONTINUES);
}

/* Add the part *data to `parts`, which is empty between units. Returns 1 if that completes a unit, 0 if not, or -1 if
 * out of memory. After 1, *data is the whole unit; call fc_grow_reset on `parts` once it has been used. */
static inline int fc_part_join(fc_grow *parts, uint8_t flags, fc_slice *data)
{
    if (!(flags & FC_PART_CONTINUES))
        parts->len = 0;
    else if (!parts->len)
        return 0;
    if (!flags)
        return 1;
    if (!fc_grow_add(parts, data->p, data->n))
        return -1;
    *data = (fc_slice){parts->p, parts->len};
    return !(flags & FC_PART_MORE);
}

/* Growth of dynamic arrays. */
#pragma once

#include <stdlib.h>

/* Reallocate the array `items` to twice its `capacity`, or to `initial` items if `capacity` is 0, and update both
 * lvalues. Evaluates to false and changes nothing if allocation fails. The arguments must not have side effects. */
#define FC_ARRAY_GROW(items, capacity, initial)                                                \
    ({                                                                                         \
        __typeof__(capacity) capacity_ = (capacity) ? 2 * (capacity) : (initial);              \
        __typeof__(items) items_ = realloc((items), capacity_ * sizeof(__typeof__(*(items)))); \
        if (items_ != NULL) {                                                                  \
            (items) = items_;                                                                  \
            (capacity) = capacity_;                                                            \
        }                                                                                      \
        items_ != NULL;                                                                        \
    })

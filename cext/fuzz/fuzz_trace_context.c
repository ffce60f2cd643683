/* Checks that an accepted traceparent round-trips, apart from its version and unknown flags. */
#include <stdlib.h>
#include <string.h>

#include "fc/proto/trace.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const fc_trace nothing;
    fc_trace trace = {0};
    char *value = malloc(size + 1); /* A heap copy lets ASan detect out-of-bounds reads. */
    if (!value)
        return 0;
    memcpy(value, data, size);
    if (!fc_traceparent_read(&trace, (fc_slice){value, size})) {
        if (memcmp(&trace, &nothing, sizeof trace) != 0)
            abort();
    } else {
        char out[FC_TRACEPARENT_LEN];
        fc_traceparent_write(&trace, trace.parent, out);
        if (memcmp(out + 2, value + 2, 51) != 0 || !trace.parent || size < sizeof out)
            abort();
        fc_trace again = {0};
        if (!fc_traceparent_read(&again, (fc_slice){out, sizeof out}) || memcmp(&again, &trace, sizeof trace) != 0)
            abort();
    }
    free(value);
    return 0;
}

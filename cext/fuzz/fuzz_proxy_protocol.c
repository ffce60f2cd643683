/* Checks that the result of parsing a PROXY header does not depend on how many bytes have arrived. */
#include <stdlib.h>
#include <string.h>

#include "fc/proto/proxy_protocol.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    fc_addr first_source = {0};
    int first = 0;
    for (size_t n = 1; n <= size && n <= FC_PROXY_PROTOCOL_MAX; n++) {
        char *prefix = malloc(n); /* A heap copy lets ASan detect out-of-bounds reads. */
        if (!prefix)
            return 0;
        fc_addr source = {0};
        int result = fc_proxy_protocol_parse(memcpy(prefix, data, n), n, &source);
        free(prefix);
        if (first == 0 && result != 0) {
            first = result > 0 ? (int)n : -1;
            first_source = result > 0 ? source : first_source;
        }
        if (result != first || memcmp(&source, &first_source, sizeof source) != 0 ||
            (result == 0 && n == FC_PROXY_PROTOCOL_MAX))
            abort();
    }
    return 0;
}

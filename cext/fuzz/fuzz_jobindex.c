/* Fuzzes the job index against its reference model. */
#include <stdlib.h>

#include "test/ds/jobindex_check.h"
#include "test/ds/jobindex_model.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* The input is two bytes of options, followed by six bytes per operation. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size < 2 || size > 1500)
        return 0;
    fc_jobindex_options o = FC_JOBINDEX_OPTIONS;
    model m = {.oldest_every = data[0] % 5, .max_jobs = data[1] % 64 + 1};
    o.oldest_every = m.oldest_every;
    o.max_jobs = m.max_jobs;
    fc_jobindex *ix = fc_jobindex_new(&o);
    const char *error = NULL;
    for (size_t i = 2; i + 6 <= size && error == NULL; i += 6)
        error = model_step(&m, ix, data + i);
    if (error == NULL)
        error = jobindex_check(ix);
    if (error != NULL) {
        fprintf(stderr, "%s\n", error);
        abort();
    }
    fc_jobindex_free(ix);
    return 0;
}

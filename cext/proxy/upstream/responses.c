/* Counts an upstream's responses by status. Its owner copies the counts to the shared metrics. */
#include <stdlib.h>

#include "internal.h"

#define STATUS_MAX 599u

void fc_upstream_count_response(fc_upstream *u, uint32_t status, bool from_gateway)
{
    if (status > STATUS_MAX)
        status = 500;
    for (uint32_t i = 0; i < u->responses_len; i++) {
        fc_response_count *entry = &u->responses[i];
        if (entry->status == status && entry->from_gateway == from_gateway) {
            entry->count++;
            return;
        }
    }
    fc_response_count *grown = realloc(u->responses, (u->responses_len + 1) * sizeof *grown);
    if (!grown)
        return;
    grown[u->responses_len] = (fc_response_count){.count = 1, .status = (uint16_t)status, .from_gateway = from_gateway};
    u->responses = grown;
    u->responses_len++;
}

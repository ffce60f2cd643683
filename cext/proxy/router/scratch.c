#include "scratch.h"

#include <stdlib.h>

fc_router_scratch *fc_router_scratch_new(void) { return calloc(1, sizeof(fc_router_scratch)); }

int fc_router_scratch_fit(fc_router_scratch *s, const fc_router *r)
{
    if (s->path_max < r->path_max || s->path == NULL) {
        char **buffers[] = {&s->path, &s->variant, &s->lower, &s->query_value};
        for (size_t i = 0; i < FC_ARRAY_LEN(buffers); i++) {
            /* Reserve two extra bytes, because regex_matches_leniently appends two slashes to the path. */
            char *grown = realloc(*buffers[i], (size_t)r->path_max + 2);
            if (grown == NULL)
                return -1;
            *buffers[i] = grown;
        }
        s->path_max = r->path_max;
    }
    /* A lookup stores one more path segment than the trie is deep. Add another for r->lenient, whose trie can be one
     * level deeper because a slash is appended to its paths. */
    uint32_t segments_max = r->depth + 2;
    if (s->segments_max < segments_max) {
        segment *segments = realloc(s->segments, segments_max * sizeof *segments);
        if (segments == NULL)
            return -1;
        s->segments = segments;
        s->segments_max = segments_max;
    }
    return 0;
}

void fc_router_scratch_free(fc_router_scratch *s)
{
    if (s == NULL)
        return;
    free(s->path);
    free(s->variant);
    free(s->lower);
    free(s->query_value);
    free(s->segments);
    free(s);
}

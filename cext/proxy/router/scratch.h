/* Working memory of a route lookup. It is allocated in advance, so that only regexes allocate during a lookup. */
#pragma once

#include "table.h"

typedef struct segment {
    fc_slice text;
    uint64_t hash;
    bool hashed;
} segment;

struct fc_router_scratch {
    uint32_t path_max;
    uint32_t segments_max;
    char *path;        /* Buffer for the normalized path, if it differs from the request's. */
    char *variant;     /* Buffer for the alternative decoding of the path that is being matched. */
    char *lower;       /* `variant` in lower case, for case-insensitive matching. */
    char *query_value; /* Buffer for a percent-decoded query value that is matched against a regex. */
    segment *segments;
    fc_slice captures[FC_REGEX_GROUPS_MAX];      /* Captures of the regex being tried. */
    fc_slice best_captures[FC_REGEX_GROUPS_MAX]; /* Captures of the best match so far. */
};

/* A buffer for replies that are reports in text form. */
#pragma once

#include <stddef.h>

typedef struct info_buffer { /* The text of an INFO reply, truncated if it does not fit. */
    char p[65536];
    size_t n;
} info_buffer;
void kvs_info_append(info_buffer *t, const char *format, ...) __attribute__((format(printf, 2, 3)));

#include <stdarg.h>
#include <stdio.h>

#include "info_buffer.h"

void kvs_info_append(info_buffer *t, const char *format, ...)
{
    va_list values;
    va_start(values, format);
    int n = vsnprintf(t->p + t->n, sizeof t->p - t->n, format, values);
    va_end(values);
    size_t untruncated = t->n + (size_t)n;
    t->n = untruncated < sizeof t->p ? untruncated : sizeof t->p - 1;
}

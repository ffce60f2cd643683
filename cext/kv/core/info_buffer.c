#include <stdarg.h>
#include <stdio.h>

#include "info_buffer.h"

void kvs_info_append(info_buffer *t, const char *format, ...)
{
    va_list values;
    va_start(values, format);
    int n = vsnprintf(t->p + t->n, sizeof t->p - t->n, format, values);
    va_end(values);
    t->n = t->n + (size_t)n < sizeof t->p ? t->n + (size_t)n : sizeof t->p - 1;
}

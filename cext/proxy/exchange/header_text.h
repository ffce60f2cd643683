/* Reads and writes the lines of an HTTP/1.1 message head. */
#pragma once

#include "fc/base/slice.h"
#include "fc/base/text.h"

/* Remove the first "Name: value\r\n" line from `lines`. Returns false if there is none. */
static inline bool take_header_line(fc_slice *lines, fc_slice *name, fc_slice *value)
{
    const char *end = lines->n ? memchr(lines->p, '\r', lines->n - 1) : NULL;
    const char *colon = end ? memchr(lines->p, ':', (size_t)(end - lines->p)) : NULL;
    if (!colon)
        return false;
    *name = (fc_slice){lines->p, (size_t)(colon - lines->p)};
    *value = fc_slice_trim((fc_slice){colon + 1, (size_t)(end - colon - 1)});
    *lines = (fc_slice){end + 2, lines->n - (size_t)(end + 2 - lines->p)};
    return true;
}

static inline void put_status_line(fc_text *out, unsigned status, fc_slice reason)
{
    FC_TEXT_LIT(out, "HTTP/1.1 ");
    fc_text_u64(out, status);
    FC_TEXT_LIT(out, " ");
    fc_text_slice(out, reason);
    FC_TEXT_LIT(out, "\r\n");
}

/* Write a header line whose name is only known at run time. */
static inline void put_named_header(fc_text *out, fc_slice name, fc_slice value)
{
    fc_text_slice(out, name);
    FC_TEXT_LIT(out, ": ");
    fc_text_slice(out, value);
    FC_TEXT_LIT(out, "\r\n");
}

/* Write a header line. `prefix` is a literal such as "Date: "; inlining makes its length a compile-time constant. */
__attribute__((always_inline)) static inline void put_header(fc_text *out, const char *prefix, fc_slice value)
{
    fc_text_put(out, prefix, strlen(prefix));
    fc_text_slice(out, value);
    FC_TEXT_LIT(out, "\r\n");
}

/* Write a header line with a decimal value. `prefix` is a literal such as "Age: ". */
__attribute__((always_inline)) static inline void put_number_header(fc_text *out, const char *prefix, uint64_t value)
{
    fc_text_put(out, prefix, strlen(prefix));
    fc_text_u64(out, value);
    FC_TEXT_LIT(out, "\r\n");
}

/* Write the value of Content-Range for `len` bytes, at least one, of a body of `size` bytes. */
static inline void put_content_range(fc_text *out, uint64_t from, uint64_t len, uint64_t size)
{
    FC_TEXT_LIT(out, "bytes ");
    fc_text_u64(out, from);
    FC_TEXT_LIT(out, "-");
    fc_text_u64(out, from + len - 1);
    FC_TEXT_LIT(out, "/");
    fc_text_u64(out, size);
}

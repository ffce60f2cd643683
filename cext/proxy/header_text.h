/* Writers for the lines of an HTTP/1.1 message head. */
#ifndef FC_PROXY_HEADER_TEXT_H
#define FC_PROXY_HEADER_TEXT_H

#include "fc/base/text.h"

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

#endif

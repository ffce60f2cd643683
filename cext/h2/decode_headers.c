/* Conversion of HTTP/2 header blocks to HTTP/1.1 headers or trailers.
 *
 * nghttp2 has enforced RFC 9113 8.2 and 8.3: lower-case names, no CR, LF or NUL in values, complete pseudo-headers
 * first, and no connection-specific headers. The HTTP/1.1 parser checks the remaining rules. */
#include <errno.h>
#include <string.h>

#include "fc/base/slice.h"
#include "internal.h"

static fc_slice slice_of(nghttp2_rcbuf *rc)
{
    if (!rc)
        return LITERAL("");
    nghttp2_vec v = nghttp2_rcbuf_get_buf(rc);
    return (fc_slice){(const char *)v.base, v.len};
}

#define EQUALS(s, literal) fc_slice_equal((s), LITERAL(literal))

static void release(nghttp2_rcbuf **rc)
{
    if (*rc)
        nghttp2_rcbuf_decref(*rc);
    *rc = NULL;
}

static void retain(nghttp2_rcbuf **dest, nghttp2_rcbuf *rc)
{
    release(dest);
    nghttp2_rcbuf_incref(rc);
    *dest = rc;
}

/* Grow *buf until `n` more bytes fit. Sets too_large instead if that exceeds the largest buffer size. */
static int grow(fc_h2 *h2, fc_buf **buf, size_t n)
{
    size_t used = *buf ? (*buf)->used : 0, want = used + n;
    if (want > FC_BUF_SMALL && !fc_conn_admits(h2->conn))
        return -ENOMEM;
    if ((h2->block.too_large = want > FC_BUF_LARGE))
        return 0;
    fc_buf *grown = h2_alloc(h2, want);
    if (!grown)
        return -ENOMEM;
    if (*buf) {
        memcpy(grown->data, (*buf)->data, used);
        fc_buf_unref(*buf);
    }
    grown->used = (uint32_t)used;
    *buf = grown;
    return 0;
}

/* Append the concatenation of `count` slices to *buf, unless the block is too large. */
static inline int put_parts(fc_h2 *h2, fc_buf **buf, const fc_slice *parts, size_t count)
{
    size_t n = 0;
    for (size_t i = 0; i < count; i++)
        n += parts[i].n;
    int rc = h2->block.too_large || (*buf && fc_buf_available(*buf) >= n) ? 0 : grow(h2, buf, n);
    if (rc < 0 || h2->block.too_large)
        return rc;
    char *to = (*buf)->data + (*buf)->used;
#pragma GCC unroll 4
    for (size_t i = 0; i < count; i++)
        to = mempcpy(to, parts[i].p, parts[i].n);
    (*buf)->used += (uint32_t)n;
    return 0;
}

#define PUT_INTO(h2, buf, ...) \
    put_parts((h2), (buf), (fc_slice[]){__VA_ARGS__}, FC_ARRAY_LEN(((fc_slice[]){__VA_ARGS__})))
#define PUT(h2, ...) PUT_INTO((h2), &(h2)->block.buf, __VA_ARGS__)

static int put_line(fc_h2 *h2, fc_slice name, fc_slice value)
{
    return PUT(h2, name, LITERAL(": "), value, LITERAL("\r\n"));
}

/* Write the request line or status line from the pseudo-headers, unless it is already written. */
static int put_start_line(fc_h2 *h2)
{
    h2_block *b = &h2->block;
    if (b->begun || b->trailers)
        return 0;
    b->begun = true;
    if (!h2->server)
        return PUT(h2, LITERAL("HTTP/1.1 "), slice_of(b->pseudo[H2_STATUS]), LITERAL(" \r\n"));
    fc_slice method = slice_of(b->pseudo[H2_METHOD]);
    fc_slice target = slice_of(b->pseudo[EQUALS(method, "CONNECT") ? H2_AUTHORITY : H2_PATH]);
    b->stream->method = (uint8_t)fc_http_method_id(method.p, method.n);
    int rc = PUT(h2, method, LITERAL(" "), target, LITERAL(" HTTP/1.1\r\n"));
    return rc || !b->pseudo[H2_AUTHORITY] ? rc : put_line(h2, LITERAL("Host"), slice_of(b->pseudo[H2_AUTHORITY]));
}

void h2_block_clear(h2_block *b)
{
    for (unsigned i = 0; i < H2_PSEUDOS; i++)
        release(&b->pseudo[i]);
    release(&b->length);
    fc_buf_clear(&b->buf);
    fc_buf_clear(&b->cookies);
    *b = (h2_block){0};
}

void h2_block_begin(fc_h2 *h2, fc_h2_stream *s, bool trailers)
{
    h2_block_clear(&h2->block);
    h2->block.stream = s;
    h2->block.open = true;
    h2->block.trailers = trailers;
    h2->block.received = h2->received;
}

static int store_pseudo(h2_block *b, fc_slice name, nghttp2_rcbuf *value)
{
    static const fc_slice names[H2_PSEUDOS] = {
        {":method", 7}, {":scheme", 7}, {":authority", 10}, {":path", 5}, {":status", 7}};
    for (unsigned i = 0; i < H2_PSEUDOS; i++)
        if (fc_slice_equal(name, names[i])) {
            retain(&b->pseudo[i], value);
            return 0;
        }
    return -EPROTO;
}

int h2_block_field(fc_h2 *h2, nghttp2_rcbuf *name_rc, nghttp2_rcbuf *value_rc)
{
    h2_block *b = &h2->block;
    fc_slice name = slice_of(name_rc), value = slice_of(value_rc);
    if (!b->stream)
        return 0;
    if (name.n && name.p[0] == ':')
        return store_pseudo(b, name, value_rc);
    int rc = put_start_line(h2);
    if (rc < 0 || b->trailers)
        return rc ? rc : put_line(h2, name, value);
    /* Drop a Host header that equals :authority. A different one yields two Host headers, which the HTTP/1.1 parser
     * rejects (RFC 9113 8.3.1). */
    if (h2->server && EQUALS(name, "host")) {
        fc_slice authority = slice_of(b->pseudo[H2_AUTHORITY]);
        if (authority.n && fc_slice_equal_nocase(authority, value))
            return 0;
    }
    if (h2->server && EQUALS(name, "cookie"))
        return b->cookies || value.n ? PUT_INTO(h2, &b->cookies, {"; ", b->cookies ? 2 : 0}, value) : 0;
    if (EQUALS(name, "content-type") && value.n >= 16 && memcmp(value.p, "application/grpc", 16) == 0)
        b->grpc = value.n == 16 || value.p[16] != '-'; /* Exclude types such as application/grpc-web. */
    if (EQUALS(name, "content-length")) {
        retain(&b->length, value_rc);
        return 0;
    }
    return put_line(h2, name, value);
}

static bool is_interim(const h2_block *b) { return slice_of(b->pseudo[H2_STATUS]).p[0] == '1'; }

/* Write the Content-Length or Transfer-Encoding header. */
static int put_framing(fc_h2 *h2, bool end_stream)
{
    h2_block *b = &h2->block;
    fc_h2_stream *s = b->stream;
    bool no_body = !h2->server && (s->method == FC_METHOD_HEAD || EQUALS(slice_of(b->pseudo[H2_STATUS]), "204") ||
                                   EQUALS(slice_of(b->pseudo[H2_STATUS]), "304"));
    if (no_body)
        return b->length ? put_line(h2, LITERAL("Content-Length"), slice_of(b->length)) : 0;
    if (!b->length && end_stream)
        return h2->server ? 0 : PUT(h2, LITERAL("Content-Length: 0\r\n"));
    if (b->length && (!b->grpc || end_stream)) {
        fc_slice digits = slice_of(b->length); /* nghttp2 has validated the digits. */
        for (size_t i = 0; i < digits.n; i++)
            s->in_left = s->in_left * 10 + (uint64_t)(digits.p[i] - '0');
        return put_line(h2, LITERAL("Content-Length"), digits);
    }
    s->in_chunked = true;
    return PUT(h2, LITERAL("Transfer-Encoding: chunked\r\n"));
}

/* Move the decoded headers, as HTTP/1.1 text, to *dest. If *dest already holds text, such as a 1xx response, its unread
 * part (from offset `from` on) is kept in front of the new text. */
static int deliver_text(fc_h2 *h2, fc_buf **dest, uint32_t from)
{
    h2_block *b = &h2->block;
    fc_buf *old = *dest;
    if (old) {
        size_t left = old->used - from, both = left + b->buf->used;
        fc_buf *joined = both <= FC_BUF_LARGE ? h2_alloc(h2, both) : NULL;
        if (!joined)
            return -ENOMEM;
        memcpy(joined->data, old->data + from, left);
        memcpy(joined->data + left, b->buf->data, b->buf->used);
        joined->used = (uint32_t)both;
        fc_buf_unref(old);
        fc_buf_unref(b->buf);
        b->buf = joined;
    }
    *dest = b->buf;
    b->buf = NULL;
    return 0;
}

/* Pad oversized headers until they fill the buffer without a terminating empty line, so that the HTTP/1.1 parser
 * rejects them as too large. */
static int pad_oversized(fc_h2 *h2)
{
    h2_block *b = &h2->block;
    fc_buf *full = h2_alloc(h2, FC_BUF_LARGE);
    if (!full)
        return -ENOMEM;
    full->used = full->cap;
    memset(full->data, 'x', full->cap);
    if (b->buf) {
        memcpy(full->data, b->buf->data, b->buf->used);
        fc_buf_unref(b->buf);
    }
    b->buf = full;
    return 0;
}

int h2_block_end(fc_h2 *h2, bool end_stream)
{
    h2_block *b = &h2->block;
    fc_h2_stream *s = b->stream;
    /* Discard the header block if nothing will read it. Also discard trailers unless the body is chunked, because
     * HTTP/1.1 has no other way to carry them. */
    if (!s || (b->trailers && (!s->conn || !s->in_chunked))) {
        h2_block_clear(b);
        return 0;
    }
    int rc = put_start_line(h2);
    bool interim = !h2->server && is_interim(b);
    if (rc == 0 && b->cookies)
        rc = put_line(h2, LITERAL("Cookie"), (fc_slice){b->cookies->data, b->cookies->used});
    if (rc == 0 && !b->trailers && !interim)
        rc = put_framing(h2, end_stream);
    if (rc == 0)
        rc = PUT(h2, LITERAL("\r\n"));
    if (rc == 0 && b->too_large)
        rc = pad_oversized(h2);
    if (rc == 0 && b->trailers)
        rc = deliver_text(h2, &s->trailers, 0);
    else if (rc == 0 && (rc = deliver_text(h2, &s->text, s->text_pos)) == 0)
        s->text_pos = 0, s->in_head = !interim;
    h2_block_clear(b);
    return rc;
}

/* Internal types of the HTTP/2 implementation. */
#pragma once

#include <nghttp2/nghttp2.h>

#include "fc/net/h2.h"
#include "fc/proto/chunked.h"
#include "fc/proto/http1.h"

/* Maximum body bytes per stream that wait to be sent as DATA frames. Further bytes stay in the output queue of the
 * stream's fc_conn, where they cause backpressure. */
#define H2_READY_BYTES (64u * 1024u)
/* A stream's first receive window. It grows to settings.stream_window once the reader has taken twice this much. */
#define H2_FIRST_WINDOW 65535u
/* Payloads up to this size are copied after the frame header, so that they form one segment instead of two. */
#define H2_COPY_BYTES 1024u
/* Maximum number of headers in an outgoing message. */
#define H2_FIELDS_MAX 512u

#define LITERAL(text) ((fc_slice){(text), sizeof(text) - 1})

typedef enum h2_pseudo { H2_METHOD, H2_SCHEME, H2_AUTHORITY, H2_PATH, H2_STATUS, H2_PSEUDOS } h2_pseudo;

/* The header block being received. Blocks are never interleaved on a connection (RFC 9113 4.3). */
typedef struct h2_block {
    fc_h2_stream *stream; /* NULL if there is no block or it is being discarded. */
    nghttp2_rcbuf *pseudo[H2_PSEUDOS];
    nghttp2_rcbuf *length; /* Value of the content-length header, or NULL. */
    fc_buf *buf;           /* HTTP/1.1 text generated so far. */
    fc_buf *cookies;       /* The cookie fields received so far, joined into one Cookie header value. */
    bool open, begun, too_large, grpc, trailers;
    uint64_t received; /* Total bytes that the session had received when this header block began. */
} h2_block;

struct fc_h2 {
    nghttp2_session *session;
    fc_conn *conn;
    bool server, secure;
    fc_h2_settings settings;
    const fc_h2_ops *ops;
    void *owner;
    fc_task task; /* Performs deferred writes, and finally frees the session. */
    fc_h2_stream *streams;
    fc_buf *in;      /* Current input buffer. */
    fc_buf *framing; /* Buffer for frame headers and other copied output. */
    h2_block block;
    uint64_t received, queued;
    size_t heap_bytes, heap_charged; /* What nghttp2 has allocated, and the part that the client is charged for. */
    uint64_t data_end; /* Offset in the session's output at which the latest DATA frame of any stream ends. */
    /* Value of `data_end` when the last PING arrived. If it is unchanged at the next PING, no DATA was sent in
     * between. */
    uint64_t ping_mark;
    uint64_t held; /* Body bytes that stream owners have not read yet. */
    /* Bytes of connection flow-control window not yet returned to the peer, because too much input is unread. */
    uint64_t withheld_window;
    /* Rate limiter state for control frames: the time at which the full burst is available again. */
    uint64_t budget_ns;
    uint32_t open;
    /* Connection state of a client session: 1 while waiting for the server's preface, 0 once connected, or -errno on
     * failure. */
    int connected;
    bool begun; /* The session has started, so it may send frames. */
    bool dead, draining;
    bool exclusive;      /* The session is reserved for a single stream; see fc_h2_reserve. */
    bool limit_exceeded; /* The peer sent GOAWAY with ENHANCE_YOUR_CALM. */
    bool blocked;        /* nghttp2 stopped writing because the output queue was full. */
    const char *error_text;
};

typedef enum h2_out { H2_OUT_HEAD, H2_OUT_BODY, H2_OUT_TRAILERS, H2_OUT_DONE } h2_out;

struct fc_h2_stream {
    fc_transport base;
    fc_h2 *h2;     /* NULL after the session was freed. */
    fc_conn *conn; /* The connection object that reads and writes this stream, or NULL if there is none. */
    fc_h2_stream *next, **link;
    /* Deferred callback that delivers pending events to `conn`, and frees the stream once it is unused. */
    fc_task task;
    fc_timer linger; /* Write timeout for output that remains after the stream's fc_conn has closed. */
    uint32_t events;
    int32_t id;      /* HTTP/2 stream ID. On the client side, it is 0 until the request is submitted. */
    uint8_t method;  /* The request method, as an fc_http_method value. */
    bool closed;     /* nghttp2 has closed the stream. */
    bool rejected;   /* The peer ended the stream in a way that may be the request's fault; see fc_h2_rejected. */
    bool is_refused; /* The server will send REFUSED_STREAM when `linger` expires. */
    bool head_sent;  /* The stream's HEADERS frame has been queued on the connection. */
    bool collateral; /* The stream was lost with a connection that other streams also used; see fc_h2_collateral. */
    int error;       /* -errno if the stream was reset, otherwise 0. */
    /* Inbound state. */
    fc_buf *text; /* Unread headers or trailers: text->data[text_pos .. used). */
    uint32_t text_pos;
    fc_outq body;
    fc_buf *tail;     /* Buffer that coalesces small DATA payloads. */
    fc_buf *trailers; /* Received trailers, which the reader gets after the body. */
    uint64_t chunk_left;
    uint64_t read_bytes; /* Body bytes that the owner has read. */
    bool has_full_window;
    char frame[FC_CHUNK_HEAD_MAX]; /* Pending chunk header or terminator. */
    uint8_t frame_pos, frame_len;
    const char *error_text;                      /* Reason why the session ended. */
    uint64_t in_left;                            /* Remaining bytes of a Content-Length body. */
    bool in_head;                                /* The final (not interim) headers are complete. */
    bool in_chunked, in_end, last_chunk_emitted; /* in_end is set once END_STREAM has arrived. */
    /* Outbound state. */
    h2_out out;
    uint8_t out_framing; /* The fc_http1_framing of the outgoing body. */
    uint64_t out_left;
    fc_chunked out_chunks;
    fc_outq ready;
    bool awaits_window;   /* See fc_h2_await_window. */
    bool out_eof;         /* All remaining body bytes have been moved to the `ready` queue. */
    bool out_sent;        /* END_STREAM has been sent. */
    fc_buf *out_trailers; /* Trailer text to submit after the body. */
    bool deferred;        /* Sending is suspended for lack of body data, until nghttp2_session_resume_data is called. */
    /* Total DATA payload bytes of this stream, and the session output offset at which its latest DATA frame ends. */
    uint64_t data_bytes, data_end;
    /* Bytes of the session's output that had been sent when this stream was last checked for write progress. */
    uint64_t sent_mark;
    uint64_t progress_ms;
};

/* Allocate a buffer on behalf of the session's client, if it has one. */
static inline fc_buf *h2_alloc(fc_h2 *h2, size_t n)
{
    return fc_buf_charge(fc_buf_get(h2->conn->loop->bufs, n), h2->conn->out.account);
}

/* --- session.c */
void h2_schedule(fc_h2 *h2);
/* Record that `n` received body bytes are no longer buffered. Once the rest fills at most half of the connection's
 * flow-control window, let the peer send more. */
void h2_release(fc_h2 *h2, size_t n);
/* Append a copy of p[0..n) to `q`, filling *tail and then further small buffers. A failure may leave a part queued. */
int h2_copy_packed(fc_outq *q, fc_bufpool *pool, fc_buf **tail, const char *p, size_t n);
/* Append a copy of p[0..n) to the connection's output queue. */
int h2_put(fc_h2 *h2, const char *p, size_t n);

/* --- heap.c */
/* Return an allocator for the session's nghttp2 object that charges the client. */
nghttp2_mem h2_heap(fc_h2 *h2);

/* --- stream.c */
fc_h2_stream *h2_stream_new(fc_h2 *h2, int32_t id);
void h2_stream_event(fc_h2_stream *s, uint32_t events);
/* Queue a received DATA payload that is stored in `buf`. Returns 0 or -ENOMEM. */
int h2_stream_data(fc_h2_stream *s, fc_buf *buf, const char *p, size_t n);
/* Reset a stream that has no owner with REFUSED_STREAM, after a delay. */
void h2_stream_refuse(fc_h2_stream *s);
/* Handle nghttp2 closing the stream with error `code`. */
void h2_stream_closed(fc_h2_stream *s, uint32_t code);
void h2_stream_session_lost(fc_h2_stream *s); /* Fail a stream whose session is being freed. */
nghttp2_data_provider h2_stream_body(fc_h2_stream *s);
/* Record that END_STREAM has been sent. */
void h2_stream_out_sent(fc_h2_stream *s);
int h2_stream_send_data(fc_h2_stream *s, const uint8_t *frame_head, size_t n);

/* --- decode_headers.c */
void h2_block_begin(fc_h2 *h2, fc_h2_stream *s, bool trailers);
int h2_block_field(fc_h2 *h2, nghttp2_rcbuf *name, nghttp2_rcbuf *value);
/* Finish the header block and pass its text to the stream. Returns 0 or -ENOMEM. */
int h2_block_end(fc_h2 *h2, bool end_stream);
void h2_block_clear(h2_block *b);

/* --- encode_headers.c */
/* Submit the trailers after the body has been framed. Returns 0 or -errno. */
int h2_write_trailers(fc_h2_stream *s);
/* Move body bytes from the output queue of the stream's fc_conn to s->ready, from which DATA frames are built. Returns
 * 0 or -errno. */
int h2_write_body(fc_h2_stream *s);

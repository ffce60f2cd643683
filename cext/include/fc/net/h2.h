/* HTTP/2 (RFC 9113) client and server sessions, based on nghttp2.
 *
 * A session runs on an fc_conn. Each stream is an fc_transport for another fc_conn (fc_conn_open_over), whose owner
 * reads one message as HTTP/1.1 text. HTTP/2 thus reuses the HTTP/1.1 code with its timeouts, watermarks, strict parser
 * and smuggling defences. The owner sends its own head as a parsed list (fc_h2_send_head), and then writes the body.
 *
 *     frames  <->  session (fc_conn, nghttp2)  <->  stream (fc_transport)  <->  fc_conn: HTTP/1.1 text
 *
 * Inbound: a body of unknown length is presented as chunked, with its trailers, and cookie fields are joined (RFC 9113
 * 8.2.3). application/grpc bodies are always chunked, because their status is in the trailers.
 *
 * Outbound: connection-specific headers are removed, chunks become DATA frames and trailers a HEADERS frame. The end of
 * the message half-closes the stream. Closing the fc_conn before that resets the stream.
 *
 * Flow control is end to end: a stream's window reopens when its owner reads the data with fc_conn_recv. The connection
 * window reopens immediately, so that a slow stream does not block the others. A server withholds it while more than
 * connection_window unread bytes are buffered.
 *
 * Invariants
 *  1. A stream buffers at most its window plus head_bytes_max. A server session buffers at most two connection windows
 *     of body data.
 *  2. A flooding peer gets GOAWAY ENHANCE_YOUR_CALM. Resets sent by a client or provoked by a peer, PING, SETTINGS,
 *     PRIORITY and empty DATA frames share a budget that refills at control_rate per second. The first PING after
 *     outgoing DATA is free. A header block of more than about twice head_bytes_max also ends the connection.
 *  3. A malformed message (RFC 9113 8.1.1) resets its stream. fc/proto/http1.h validates each message again.
 *  4. Stream owners are called only from loop tasks, never from within nghttp2 or their own calls.
 *  5. A session must be used only on its loop's thread. */
#pragma once

#include "fc/net/conn.h"
#include "fc/proto/http1.h"

/* Limits on the trailers of one message. gRPC clients accept up to 16 KB by default. */
#define FC_H2_TRAILER_BYTES (16u * 1024u)
#define FC_H2_TRAILERS_MAX 64u

typedef struct fc_h2 fc_h2;
typedef struct fc_h2_stream fc_h2_stream;

typedef struct fc_h2_settings {
    uint32_t streams_max;       /* Maximum number of concurrent streams. */
    uint32_t stream_window;     /* Receive window per stream, in bytes. */
    uint32_t connection_window; /* Receive window of the connection, in bytes. */
    uint32_t head_bytes_max;
    /* Rate limit for the peer's control frames, such as PING and SETTINGS: the burst size, and frames per second. */
    uint32_t control_burst, control_rate;
    uint32_t linger_ms; /* Write timeout for output that is still unsent when the application closes a stream. */
} fc_h2_settings;

fc_h2_settings fc_h2_settings_default(void);

typedef struct fc_h2_ops {
    /* Called on a server when the client opens a stream. To accept it, pass the result of fc_h2_transport to
     * fc_conn_open_over. Return a negative value to send REFUSED_STREAM within two seconds, which lets the client
     * retry. The callback runs inside nghttp2, so the new fc_conn gets no events until after it returns. */
    int (*opened)(fc_h2 *h2, fc_h2_stream *stream);
    /* Called when the stream count or the peer's limits change, and when a header block begins or ends. */
    void (*changed)(fc_h2 *h2);
    /* Called when output has been queued. The owner must call fc_conn_flush. */
    void (*flush)(fc_h2 *h2);
    /* Called when the session has ended and its final frames are queued. The callback must flush and close the
     * underlying connection. */
    void (*failed)(fc_h2 *h2, const char *why);
    /* Optional. Called just before a stream is reset because the application has closed it and the peer has accepted
     * none of its remaining output for linger_ms. */
    void (*stalled)(fc_h2 *h2);
} fc_h2_ops;

/* The preface of a client (RFC 9113 3.4). */
#define FC_H2_PREFACE "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
#define FC_H2_PREFACE_LEN 24u

/* Create a session on `conn`, which the caller still owns, and submit the connection preface. `secure` selects the
 * https scheme. Returns NULL if out of memory. */
fc_h2 *fc_h2_new(fc_conn *conn, bool server, bool secure, const fc_h2_settings *settings, const fc_h2_ops *ops,
                 void *owner);
/* Fail all streams and free the session at the end of the event batch. Call this before closing the connection. */
void fc_h2_free(fc_h2 *h2);
void *fc_h2_owner(const fc_h2 *h2);

/* Process bytes that were received before the session was created. */
void fc_h2_feed(fc_h2 *h2, const char *p, size_t n);
/* Read and process frames; call this from ops->read. Returns 0, or -errno if the connection has ended or failed. */
int fc_h2_read(fc_h2 *h2);
/* Write pending frames; call this from the connection's ops->drain and ops->sent. */
void fc_h2_write(fc_h2 *h2);
/* Return the total number of bytes that the session has queued for sending. */
uint64_t fc_h2_queued(const fc_h2 *h2);

/* Return the number of open streams. */
uint32_t fc_h2_streams(const fc_h2 *h2);
/* Return whether a client session may open another stream now. */
bool fc_h2_can_open_stream(const fc_h2 *h2);
/* Return whether no stream can send DATA now, because the peer's connection window or the socket is full. */
bool fc_h2_is_congested(const fc_h2 *h2);
/* Return the peer's SETTINGS_MAX_HEADER_LIST_SIZE, or UINT32_MAX if it has sent none. */
uint32_t fc_h2_header_list_max(const fc_h2 *h2);
/* Dedicate a client session to its only open stream: no other stream may be opened until that one closes. The session
 * is reused afterwards only if the stream received a complete response. */
void fc_h2_reserve(fc_h2 *h2);
/* Return whether a header block has been partly received. */
bool fc_h2_in_header(const fc_h2 *h2);
/* Return whether the session takes no new streams, usually because either side sent GOAWAY. */
bool fc_h2_is_draining(const fc_h2 *h2);
/* Send GOAWAY for a graceful shutdown (RFC 9113 6.8). If `last` is false, the frame only warns the peer to stop opening
 * streams. If it is true, any further streams are refused. */
void fc_h2_drain(fc_h2 *h2, bool last);
void fc_h2_ping(fc_h2 *h2);
/* Send GOAWAY with the NGHTTP2 error `code` immediately. Does not call ops->failed. */
void fc_h2_terminate(fc_h2 *h2, uint32_t code);

/* Create a stream on a client session. The request is sent by fc_h2_send_head. Returns
 * NULL if out of memory. */
fc_h2_stream *fc_h2_open(fc_h2 *h2);
/* Send the client connection preface once the connection is established. Streams then wait for the server's SETTINGS
 * frame, which confirms HTTP/2 support and gives the stream limit. */
void fc_h2_begin(fc_h2 *h2);
/* Return whether the server's preface has arrived. */
bool fc_h2_is_connected(const fc_h2 *h2);
/* Fail the streams that wait for the server's preface. `error` is -errno; `why` is a static string or NULL. */
void fc_h2_fail_connect(fc_h2 *h2, int error, const char *why);
/* Bind `conn` to a stream that has no connection yet, and return the transport for fc_conn_open_over. */
fc_transport *fc_h2_transport(fc_h2_stream *stream, fc_conn *conn);
bool fc_h2_is_stream(const fc_conn *c);
/* Send a request head, or an interim or final response head, on stream `c`. Its spans are relative to `base`, and its
 * fields must be valid and exclude Content-Length and Expect. The body that head->framing announces is then written to
 * `c`. `default_host` is the :authority of a request without Host. A failure is reported like a reset of the stream. */
void fc_h2_send_head(fc_conn *c, const char *base, const fc_http1_head *head, fc_slice default_host);
/* Return the connection that carries `c` if it is a stream of a live session, and otherwise `c` itself. */
fc_conn *fc_h2_underlying(fc_conn *c);
/* Return whether `c` is a stream whose queued data fills its flow-control window. If so, ops->drain follows once the
 * window has grown, and fc_h2_awaits_window returns true until the next call. */
bool fc_h2_await_window(fc_conn *c);
bool fc_h2_awaits_window(const fc_conn *c);
/* Return whether `c` is an HTTP/2 stream whose request the peer has not processed, so that it can be retried whatever
 * its method (RFC 9113 8.7). This holds if the stream was reset with REFUSED_STREAM, if its ID is above the last one
 * that a GOAWAY accepted, or if it was never sent. */
bool fc_h2_refused(const fc_conn *c);
/* Return whether stream `c` failed because an HTTP/2 connection that it shared with other requests was lost. In that
 * case, one of the other requests may have caused the failure. */
bool fc_h2_collateral(const fc_conn *c);
/* Return whether the peer ended stream `c` in a way that may be the request's fault: with a RST_STREAM other than
 * REFUSED_STREAM, or with GOAWAY ENHANCE_YOUR_CALM. Reset codes are not distinguished further, because gRPC servers use
 * INTERNAL_ERROR even for a request that is not a gRPC call. */
bool fc_h2_rejected(const fc_conn *c);

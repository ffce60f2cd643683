/* An HTTP/1.1 and HTTP/2 server on an event loop: framing, timeouts and pipelining.
 *
 * The server accepts connections and passes their requests to one application, the proxy engine or the WSGI bridge.
 * Each connection handles one request at a time. Pipelined requests stay unread, which provides back-pressure.
 *
 * Connection states (the "head" is the request line with the headers):
 *
 *     accept -> HEAD -> BODY -> TRAILERS -> RESPONSE -> HEAD, LINGER or closed
 *
 * On a listener that uses the PROXY protocol, PROXY_HEADER precedes HEAD and the TLS handshake.
 *
 * A request without a body, or with an invalid head, goes directly to RESPONSE. fc_http_tunnel switches to TUNNEL,
 * which relays raw bytes until either side closes.
 *
 * HTTP/2 (settings.h2): a connection that negotiates it by ALPN or starts with its preface becomes a SESSION
 * (fc/net/h2.h). Each stream is a separate fc_http_conn with one request; the application sees a difference only in
 * fc_http_version. A session without streams is idle.
 *
 * Timeouts: the head must be complete within header_timeout_ms of its first byte. An idle connection closes after
 * idle_timeout_ms. A request body must make progress every body_timeout_ms, and keep up its body_rate_min. The
 * client must read part of the response every write_timeout_ms.
 *
 * Memory: buffers are charged to the client's address in the loop's budget (fc/base/buf.h). A client over its share
 * gets 503 or REFUSED_STREAM. The small buffers of one request per connection are free, because connections_max bounds
 * them.
 *
 * Invariants
 *  1. Every request passed to `ops->request` or `ops->refuse` ends with one call of fc_http_end or `ops->failed`. The
 *     request must not be used afterwards. No other callback sees a request before one of those two.
 *  2. A connection buffers at most head_bytes_max plus 64 KB of input. The application must stop producing output while
 *     fc_http_full returns true.
 *  3. A request with ambiguous framing never reaches `ops->request`. It is refused and the connection is closed.
 *  4. A server must be used only on its loop's thread. */
#pragma once

#include "fc/base/addr.h"
#include "fc/base/grow.h"
#include "fc/net/conn.h"
#include "fc/net/h2.h"
#include "fc/proto/chunked.h"
#include "fc/proto/http1.h"

typedef struct fc_http_server fc_http_server;
typedef struct fc_http_conn fc_http_conn;
typedef struct fc_http_req fc_http_req;

typedef enum fc_http_failure {
    FC_HTTP_CLIENT_CLOSED = 1, /* The client reset the connection or closed it during the request body. */
    FC_HTTP_BODY_MALFORMED,    /* Invalid chunked encoding; respond with 400. */
    FC_HTTP_BODY_TOO_LARGE,    /* A chunked body exceeded body_bytes_max; respond with 413. */
    FC_HTTP_BODY_TIMEOUT,      /* The body arrived too slowly; respond with 408. */
    FC_HTTP_WRITE_TIMEOUT,     /* The client read none of the response for write_timeout_ms. */
    FC_HTTP_SHUTDOWN,          /* the server is being stopped */
    FC_HTTP_NO_MEMORY,         /* The loop's buffer pool is exhausted. */
} fc_http_failure;

typedef struct fc_http_ops {
    /* Handle a request whose headers are parsed and whose body framing is known. */
    void (*request)(fc_http_req *req);
    /* Called for an invalid request. The callback must respond with `status` and call fc_http_end. If parsing failed,
     * req->head may be empty apart from its `error` field. */
    void (*refuse)(fc_http_req *req, int status, const char *reason);
    /* Handle decoded body bytes. Take a reference to `buf` to keep them. Not called while reading is paused. */
    void (*body)(fc_http_req *req, fc_buf *buf, const char *p, size_t n);
    /* Handle the end of the body. `trailers` may be NULL; its spans are relative to `base` and valid during the
     * call. */
    void (*body_end)(fc_http_req *req, const char *base, const fc_http1_head *trailers);
    /* Called when a full output queue has fallen to its low watermark. */
    void (*drain)(fc_http_req *req);
    /* Called when a request fails; the application must not use `req` after returning. If no response has begun, the
     * callback may send an error response with fc_http_send and fc_http_end(req, false). Otherwise the connection is
     * closed. */
    void (*failed)(fc_http_req *req, fc_http_failure why);
    /* Optional. Called, possibly several times, if the client has sent a FIN or close_notify before the end of the
     * response. It has either left or half-closed. The request continues unless the callback ends it. */
    void (*hangup)(fc_http_req *req);
} fc_http_ops;

typedef struct fc_http_settings {
    /* Limits of the HTTP parser. Its head_bytes_max is reduced if necessary, so that the headers fit in one buffer. */
    fc_http1_limits parse;
    uint32_t fields_max;
    uint32_t chunk_ext_max;
    uint32_t trailer_bytes_max;
    uint64_t body_bytes_max;  /* Maximum request body size; 0 means no limit. */
    uint32_t connections_max; /* The server stops accepting while this many connections are open. */
    uint32_t header_timeout_ms, idle_timeout_ms, body_timeout_ms, write_timeout_ms;
    uint32_t drain_idle_ms; /* while draining, idle connections are closed after this long without a request */
    uint32_t out_high, out_low;
    uint32_t app_bytes;       /* Size of the application's per-request state (fc_http_app), which starts as zeros. */
    uint32_t app_spare_bytes; /* Uninitialized space after that state. */
    bool h2;                  /* Enables HTTP/2. */
    /* HTTP/2 settings. The server overwrites their head_bytes_max with parse.head_bytes_max, and their linger_ms with
     * write_timeout_ms. */
    fc_h2_settings streams;
} fc_http_settings;

/* Return the default settings. */
fc_http_settings fc_http_settings_default(void);

/* The properties of a listening socket. */
typedef struct fc_http_listener_settings {
    fc_securer *securer; /* Adds TLS (fc/net/tls.h); NULL means plaintext. */
    fc_slice name;       /* For the application; may be empty. */
    bool https;          /* For the application: clients use TLS, to this server or to a load balancer before it. */
    bool proxy_protocol; /* Each connection must start with a PROXY header. Requires fc_http_server.trusts. */
    /* Optional, without TLS and `proxy_protocol`: lets the application parse a PROXY header that may be absent. It gets
     * the connection's first bytes, and returns the header's length (0 if there is none) or -EAGAIN if it needs more
     * input. Any other -errno closes the connection, after the output that the function has queued. */
    int (*parse_proxy_header)(fc_http_conn *c, const char *p, size_t n);
} fc_http_listener_settings;

typedef struct fc_http_stats {
    uint64_t proxy_protocol_errors; /* Connections closed for an untrusted peer, or an invalid or late PROXY header. */
    uint64_t over_share;            /* Connections and requests refused because their client had used up its share. */
    uint64_t accepted, requests, refused, accept_errors;
    uint64_t h2_sessions, h2_failed; /* HTTP/2 sessions started, and those ended by a protocol error or limit. */
    uint32_t open, idle;             /* Current connection counts. */
    uint32_t streams;                /* Open HTTP/2 streams. */
    uint32_t orphans;                /* Streams that were reset, but whose requests continue (ignore_reset). */
} fc_http_stats;

struct fc_http_server {
    fc_loop *loop;
    const fc_http_ops *ops;
    void *app;
    fc_http_settings settings;
    fc_http_stats stats;
    fc_http_conn *conns;
    struct fc_listener *listeners;
    bool draining;
    /* Whether this is an admin server, as used for health checks. Such a server ignores connections_max, uses reserved
     * file descriptors (fc/net/accept.h), and closes an idle or stalled connection if necessary to admit a new one.
     * It may also use the descriptors of ordinary clients, and closes such connections when those are needed. */
    bool admin;
    fc_fd_pool fd_pool;
    /* The server is a proxy, so descriptors are reserved for upstream connections and fewer clients are accepted. */
    bool proxies;
    /* The errno of the last accept failure, such as EMFILE, for health reports; 0 while accepting works. */
    int accept_errno;
    /* Called when the last connection of a draining server has closed. */
    void (*drained)(fc_http_server *server);
    /* Optional. Called when a client is disconnected because it read nothing for write_timeout_ms, even if the
     * application has already finished the request. */
    void (*stalled)(fc_http_server *server, const fc_addr *peer);
    /* Called before a connection is freed, if the application has set its `app`. */
    void (*closed)(fc_http_conn *c);
    /* Optional. Return whether `peer` is a trusted proxy, which may send a PROXY header. If this is set, any other
     * public peer gets only its share of the connections. */
    bool (*trusts)(fc_http_server *server, const fc_addr *peer);
    /* The reason and the peer of the latest of stats.proxy_protocol_errors, for the log. */
    char proxy_protocol_error[128];
    /* Optional. Return the client of a request, which may have come through a proxy. The default is the peer. */
    fc_addr (*client_of)(const fc_http_req *req);
    char over_share_client[FC_ADDR_TEXT_MAX]; /* The client of the latest of stats.over_share, for the log. */
    fc_hash_key account_key;
    fc_budget connections;
};

struct fc_http_req {
    fc_http_conn *conn;
    fc_http_server *server;
    fc_buf *mem;      /* The buffer that contains this struct. */
    fc_buf *head_buf; /* The buffer that contains the request line and headers. */
    const char *base; /* Start of the request text. The offsets in `head` are relative to it. */
    fc_http1_head head;
    uint32_t head_len;   /* Length of the request text, or 0 if it could not be parsed. */
    uint64_t started_ns; /* Time at which the last request header was received. */
    uint64_t body_in;    /* decoded body bytes received */
    uint64_t body_left;  /* Remaining body bytes, for FC_BODY_LENGTH. */
    uint64_t bytes_out;  /* head and body bytes queued for the client */
    fc_chunked chunked;
    /* Set by the application, in bytes per second: the body times out once it lags body_timeout_ms behind this rate. */
    uint32_t body_rate_min;
    uint32_t body_charge; /* Bytes charged to the client in advance, for a request or response body to come. */
    bool body_done;
    bool continue_sent; /* A "100 Continue" response has been sent. */
    bool ended;
    bool no_body_timeout; /* Set for streaming requests, whose body may pause indefinitely. */
    /* Set by the application: once the body is complete, a reset fails the request only when a write fails. */
    bool ignore_reset;
    /* The header array and the application's state (app_bytes) follow in memory. */
};

enum fc_http_state {
    FC_HTTP_HEAD,
    FC_HTTP_BODY,
    FC_HTTP_TRAILERS,
    FC_HTTP_RESPONSE,
    FC_HTTP_TUNNEL,
    FC_HTTP_LINGER,
    FC_HTTP_SESSION,
    FC_HTTP_PROXY_HEADER
};

struct fc_http_conn {
    fc_conn conn;
    fc_http_server *server;
    const fc_http_listener_settings *listener;
    void *app; /* For the application; see fc_http_server.closed. */
    fc_http_conn *next, **link;
    fc_http_req *req;
    fc_buf *in; /* Unprocessed input is in->data[pos .. in->used). */
    uint32_t pos, last_len;
    uint32_t requests;
    uint64_t read_deadline_ms, write_deadline_ms;
    uint64_t queued;     /* Total bytes queued. The kernel has accepted queued - out.bytes of them. */
    uint64_t write_mark; /* Bytes that the kernel had accepted when the write deadline was set. */
    /* Time from which the upload rate is measured for body_rate_min. It is moved forward to exclude pauses in
     * reading. */
    uint64_t body_clock_ms;
    uint64_t paused_ms;
    uint64_t linger_until_ms; /* Until this time, a lingering close lasts for as long as the client keeps sending. */
    uint32_t linger_left;
    uint8_t state;
    bool processing, close_after, eof, idle;
    /* The idle deadline was already postponed once, because the client was still downloading the last response. */
    bool idle_extended;
    bool secure;       /* the client's bytes came over TLS */
    bool stream;       /* An HTTP/2 stream, which carries a single request. */
    bool optional;     /* A stream without a client that ends on drain; see fc_http_background. */
    bool extra_stream; /* This HTTP/2 stream was opened while another stream was active on the same connection. */
    /* This admin connection uses a file descriptor from the range meant for ordinary clients, and is closed if they
     * need it. */
    bool borrowed;
    bool orphan;             /* This stream is counted in stats.orphans. */
    bool in_header_block;    /* An HTTP/2 header block has been partly received. */
    bool unknown_source;     /* The PROXY header had no address, so the requests may not come from `peer`. */
    fc_h2 *h2;               /* The connection's HTTP/2 session, while it is in state FC_HTTP_SESSION. */
    fc_account peer_account; /* 0 until `peer` is final. conn.out.account belongs to the current request's client. */
    fc_addr peer; /* The source address of the PROXY header if there is one, and otherwise the socket's peer. */
};

/* --- server ----------------------------------------------------------------------------------------------------- */
void fc_http_server_init(fc_http_server *server, fc_loop *loop, const fc_http_ops *ops, void *app,
                         const fc_http_settings *settings);
/* Accept connections from a non-blocking listening socket, which the caller still owns. `settings` must
 * outlive the server; NULL means plaintext. Returns 0 or -errno. */
int fc_http_server_listen(fc_http_server *server, int fd, const fc_http_listener_settings *settings);
/* Shut down gracefully: stop accepting, finish active requests with Connection: close and close idle connections. Calls
 * `drained` when done. */
void fc_http_server_drain(fc_http_server *server);
/* Close every connection now (requests fail with FC_HTTP_SHUTDOWN) and stop accepting. */
void fc_http_server_stop(fc_http_server *server);
/* Serve a socket that was accepted elsewhere. Returns 0 or -errno. */
int fc_http_server_adopt(fc_http_server *server, int fd, const fc_addr *peer,
                         const fc_http_listener_settings *settings);

/* --- request ---------------------------------------------------------------------------------------------------- */
static inline void *fc_http_app(fc_http_req *req)
{
    uintptr_t fields_end = (uintptr_t)(req->head.fields + req->head.fields_max);
    return (void *)((fields_end + 15) & ~(uintptr_t)15);
}
/* Return the budget account of the request's client. */
static inline fc_account fc_http_account(const fc_http_req *req) { return req->conn->conn.out.account; }
/* Allocate a buffer like fc_buf_get, on behalf of the connection's current client. */
static inline fc_buf *fc_http_alloc(fc_http_conn *c, size_t n)
{
    fc_buf *buf = fc_buf_get(c->conn.loop->bufs, n);
    return c->extra_stream || n > FC_BUF_SMALL ? fc_buf_charge(buf, c->conn.out.account) : buf;
}
/* Return whether the request arrived over TLS. */
static inline bool fc_http_secure(const fc_http_req *req) { return req->conn->secure; }
/* Return the request's HTTP version: "1.0", "1.1" or "2.0". */
static inline const char *fc_http_version(const fc_http_req *req)
{
    return req->conn->stream ? "2.0" : req->head.minor ? "1.1" : "1.0";
}
static inline fc_slice fc_http_slice(const fc_http_req *req, fc_span s) { return (fc_slice){req->base + s.off, s.len}; }

/* Return whether the connection can be kept alive after this request, which determines the Connection header. Among
 * other cases, the result is false if the unread request body is too long to discard (over 64 KB), or if the client is
 * still waiting for "100 Continue". */
bool fc_http_can_keep_alive(const fc_http_req *req);
/* Pause or resume reading the request body. */
void fc_http_pause(fc_http_req *req);
void fc_http_resume(fc_http_req *req);
/* Send "100 Continue" once, if the client waits for it and no body has come yet. */
void fc_http_send_continue(fc_http_req *req);

/* Queue response bytes that the application has already framed. Returns 0, -EPIPE if the request has ended, or -ENOMEM
 * if the buffer pool is exhausted, in which case the application must end or abort the request. */
int fc_http_send(fc_http_req *req, fc_buf *buf, const char *p, size_t n);
int fc_http_send_copy(fc_http_req *req, const char *p, size_t n);
int fc_http_send_small(fc_http_req *req, fc_buf **shared, const char *p, size_t n); /* See fc_outq_push_small. */
int fc_http_send_file(fc_http_req *req, int fd, off_t off, size_t n);
int fc_http_send_shared_file(fc_http_req *req, fc_buf *owner, int fd, off_t off, size_t n);
/* Write queued bytes to the socket. Optional within ops->request, after which the server flushes. */
void fc_http_flush(fc_http_req *req);
bool fc_http_full(const fc_http_req *req);
/* Return whether more of the body would only wait in memory: the queue stays full after a flush, or an HTTP/2 stream
 * has no flow-control window. ops->drain then follows, or a write timeout. */
bool fc_http_blocked(fc_http_req *req);

/* Finish the response. `keep` is whether its framing allows another request on this connection. */
void fc_http_end(fc_http_req *req, bool keep);
/* Abort an incomplete response by resetting the connection, so that the client detects the truncation. */
void fc_http_abort(fc_http_req *req);
/* End the request and return its socket, which the caller then owns. *rest receives the input that followed the
 * headers, and *transport the TLS state, as from fc_conn_release. Returns -ENOMEM if allocation fails.
 *
 * The request must use HTTP/1, its body must be complete, and its response must not have begun. With TLS, `transport`
 * must not be NULL. Otherwise the result is -EOPNOTSUPP. */
int fc_http_release(fc_http_req *req, fc_grow *rest, fc_transport **transport);
/* Return a copy of the request that has no body and no client, or NULL if memory is short. Its response is discarded.
 * ops->request is not called, but it ends like any other request. An `optional` request fails with FC_HTTP_SHUTDOWN
 * when the server begins to drain, and cannot begin afterwards. */
fc_http_req *fc_http_background(const fc_http_req *original, bool optional);
/* Switch to tunnel mode after a 101 response. ops->body then delivers raw bytes, and ops->body_end the client's FIN. */
void fc_http_tunnel(fc_http_req *req);

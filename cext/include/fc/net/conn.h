/* A non-blocking stream socket on an event loop, with edge-triggered reads, an output queue and one deadline.
 *
 * Reading: `ops->read` runs when input may be available. It must call fc_conn_recv until `readable` is false, or pause.
 * A short read counts as drained, because the next byte triggers a new edge. This saves a recv that would return
 * EAGAIN.
 *
 * Writing: bytes are queued by reference (fc/net/outq.h) and sent by fc_conn_flush. When the queue reaches `out_high`,
 * fc_conn_full returns true and the producer should stop. `ops->drain` runs once the queue has fallen to `out_low`.
 * While the client in `out.account` is short of memory, any queued byte makes the queue full. That can change at any
 * time, so a producer must flush and test again before it waits.
 *
 * Deadline: postponing it only stores a number, and the timer is rescheduled when it fires early. A busy keep-alive
 * connection therefore updates the timer wheel about once per timeout period.
 *
 * Progress: the kernel reports writability only after a third of the send buffer (megabytes) has drained, so a slow
 * reader appears idle. The owner must consult fc_conn_progress_ms before it times out a peer.
 *
 * Transports: a transport either wraps the socket (fc/net/tls.h) or replaces it (a stream of fc/net/h2.h). The owner
 * gets the same callbacks and reads and writes plaintext in every case.
 *
 * Invariants
 *  1. fc_conn is embedded in its owner, which must stay allocated until `ops->closed` has run. That happens exactly
 *     once, at the end of the event batch in which fc_conn_close was called.
 *  2. After fc_conn_close, no other callback runs and nothing more is sent.
 *  3. fc_conn_write* invokes no callback, and fc_conn_flush reports failure only through its return value. */
#pragma once

#include "fc/net/loop.h"
#include "fc/net/outq.h"

typedef struct fc_conn fc_conn;
typedef struct fc_transport fc_transport;

/* Operations of a transport, the layer (TLS or an HTTP/2 stream) through which a connection reads and writes. A
 * transport must clear c->writable when the socket is full, and c->readable when no input is left. */
typedef struct fc_transport_ops {
    /* Advance the handshake of an outgoing connection. Returns 0 when done, -EAGAIN or another -errno. */
    int (*connect)(fc_conn *c);
    /* Handle a socket event. Returns whether fc_conn_recv now has data, EOF or an error to return. */
    bool (*pull)(fc_conn *c);
    /* Receive up to `n` bytes. Returns their number, 0 after a clean shutdown by the peer, -EAGAIN if there is no
     * input, or another -errno. */
    ssize_t (*recv)(fc_conn *c, void *p, size_t n);
    /* Send the connection's queued output. Returns 0 if all of it was sent, -EAGAIN if some remains, or another
     * -errno. */
    int (*send)(fc_conn *c);
    int (*finish)(fc_conn *c); /* Signal the end of output. Returns 0, or -EAGAIN if the socket is full. */
    void (*free)(fc_conn *c);
    const char *(*error_text)(const fc_conn *c); /* Return a static description of the failure, or NULL. */
    fc_slice (*certificate)(fc_conn *c);         /* Return the peer's verified certificate (DER); empty if none. */
    fc_slice (*protocol)(fc_conn *c);            /* Return the protocol negotiated by ALPN; empty if none. */
    /* Return whether the handshake is unfinished. Only for transports over a socket. */
    bool (*handshaking)(const fc_conn *c);
    /* Return the event loop time, in milliseconds, at which the peer last accepted output. Write timeouts use it to
     * distinguish a slow reader from a stalled one. Required only for transports without their own socket (HTTP/2
     * streams). */
    uint64_t (*progress)(fc_conn *c);
    /* Move the transport to the connection `c`, which has taken over its socket. Not used for HTTP/2 streams. */
    void (*attach)(fc_conn *c);
} fc_transport_ops;

struct fc_transport {
    /* A concrete transport embeds this struct as its first member, followed by its own state. */
    const fc_transport_ops *ops;
};

/* A factory that installs a secure transport on connections. */
typedef struct fc_securer fc_securer;
struct fc_securer {
    /* Install the transport before the connection's first event. `name` is the server name to verify, or NULL for an
     * accepted connection. `peer_key` identifies the server for session resumption. Returns 0 or -errno. */
    int (*secure)(fc_securer *self, fc_conn *c, const char *name, uint64_t peer_key);
};

typedef struct fc_conn_ops {
    void (*read)(fc_conn *c); /* The connection is readable and not paused. */
    /* Called when a full output queue has shrunk to out_low bytes, so writing may resume. */
    void (*drain)(fc_conn *c);
    void (*sent)(fc_conn *c);      /* Called when the output queue becomes empty after a partial write. */
    void (*connected)(fc_conn *c); /* Called when an outgoing connection is established. */
    void (*timeout)(fc_conn *c);   /* Called when the deadline set by fc_conn_deadline expires. */
    /* Called after a connection reset or a failed write; `err` is -errno. The callback must close the connection. */
    void (*broken)(fc_conn *c, int err);
    /* Optional. Called instead of `read` if the peer has closed its side while reading is paused. */
    void (*hangup)(fc_conn *c);
    void (*closed)(fc_conn *c); /* The owner may now free the connection. */
} fc_conn_ops;

struct fc_conn {
    fc_io io;
    fc_loop *loop;
    const fc_conn_ops *ops;
    uint64_t deadline_ms; /* 0 if there is no deadline. */
    /* State for detecting a stalled reader: the time at which the peer last accepted output, and the kernel's output
     * byte count when fc_conn_progress_ms last checked. */
    uint64_t progress_ms, progress_mark;
    uint64_t received_ms; /* When the transport last received any bytes, even an incomplete TLS record. */
    fc_timer timer;
    fc_task task; /* Runs a deferred ops->read or the final ops->closed. */
    uint32_t out_high, out_low;
    bool readable, writable;
    bool peer_closed; /* The kernel received a FIN; unread input may precede it. */
    /* epoll reported an error on the socket. If reading is paused, the owner is notified through ops->broken. */
    bool reset;
    bool paused, connecting, over_high, write_blocked, aborting, dead;
    /* The deadline expired while the event loop was blocked, and has been extended once so that the peer is not timed
     * out for our delay. */
    bool graced;
    bool keepalive;          /* TCP keepalive is enabled. */
    bool handshaking;        /* The transport's handshake is in progress on an outgoing connection. */
    bool finishing;          /* The FIN is delayed until the transport has sent its shutdown message. */
    fc_transport *transport; /* NULL for a plain socket. */
    fc_outq out;
};

/* Take ownership of a connected non-blocking socket. Returns 0 or -errno. On failure, the caller still owns the
 * socket. */
int fc_conn_open(fc_conn *c, fc_loop *loop, int fd, const fc_conn_ops *ops);
/* Start connecting to `addr`. Returns -errno, or 0 if ops->connected or ops->broken will follow. */
struct sockaddr;
int fc_conn_connect(fc_conn *c, fc_loop *loop, const struct sockaddr *addr, uint32_t addr_len, const fc_conn_ops *ops);
/* Open a connection over a transport that has no socket, and take ownership of the transport, which reports events with
 * fc_conn_event. If `connecting`, the connection is established once transport->ops->connect returns 0. */
void fc_conn_open_over(fc_conn *c, fc_loop *loop, fc_transport *transport, bool connecting, const fc_conn_ops *ops);
/* Deliver EPOLL* events to the connection. Must not be called from within a transport operation. */
void fc_conn_event(fc_conn *c, uint32_t events);
/* Close the connection and discard queued output. Idempotent; ops->closed follows. */
void fc_conn_close(fc_conn *c);
/* Detach the socket from the connection and return it, still open. *transport receives the TLS state or NULL; pass it
 * to fc_conn_attach or fc_transport_free. REQUIRES: the connection has a socket and no queued output. */
int fc_conn_release(fc_conn *c, fc_transport **transport);
/* Attach a transport from fc_conn_release to a connection that was just opened on the same socket. */
void fc_conn_attach(fc_conn *c, fc_transport *transport);
void fc_transport_free(fc_transport *transport);
/* Close with a TCP reset. The peer may lose unread data (RFC 9112 9.6), so use this only after errors. */
void fc_conn_abort(fc_conn *c);
/* Choose whether a later close resets the connection. This also applies if the process is killed. */
void fc_conn_reset_on_close(fc_conn *c, bool reset);

/* Receive up to `n` bytes. Returns their number, 0 at EOF, -EAGAIN if there is no input, or another -errno. */
ssize_t fc_conn_recv(fc_conn *c, void *p, size_t n);
void fc_conn_pause(fc_conn *c);
void fc_conn_resume(fc_conn *c);        /* Resume reading. Pending input is read at the end of the event batch. */
void fc_conn_schedule_read(fc_conn *c); /* Yield to other connections and schedule another call of ops->read. */
/* Schedule ops->read even if the socket has reported no input, so that the callback can process input that is already
 * buffered or detect a socket error. If the socket is empty, this costs one recv that returns EAGAIN. */
void fc_conn_force_read(fc_conn *c);

/* Queue bytes without copying. Takes a reference to `buf`, which is NULL for static data. Returns 0 or -ENOMEM. */
static inline int fc_conn_write(fc_conn *c, fc_buf *buf, const char *p, size_t n)
{
    return fc_outq_push(&c->out, buf, p, n);
}
/* Queue a copy of the bytes. Returns 0 or -ENOMEM. */
int fc_conn_write_copy(fc_conn *c, const char *p, size_t n);
/* Send as much of the queue as the socket accepts. Returns 0, or -errno if the connection is broken. */
int fc_conn_flush(fc_conn *c);
/* Send up to `n` bytes directly from the caller's memory, bypassing the output queue. Returns the number of bytes
 * accepted, or -errno. The result is 0 while the queue holds data or the socket is full.
 *
 * If fewer than `n` bytes were accepted, flush any queued data with fc_conn_flush, and send the rest when ops->sent is
 * called. With a transport such as TLS, up to 16 KB of the accepted bytes may be copied to the queue. */
ssize_t fc_conn_send(fc_conn *c, const char *p, size_t n);
static inline bool fc_conn_full(const fc_conn *c)
{
    return c->out.bytes >= c->out_high ||
           (c->out.account && c->out.bytes && !fc_bufpool_optional(c->loop->bufs, c->out.account));
}
/* Return fc_bufpool_admits for the connection's client. */
static inline bool fc_conn_admits(const fc_conn *c) { return fc_bufpool_admits(c->loop->bufs, c->out.account); }
/* Return `wanted`, or fc_bufpool_read_size for the connection's client if that is smaller. */
static inline size_t fc_conn_read_size(const fc_conn *c, size_t wanted)
{
    size_t max = fc_bufpool_read_size(c->loop->bufs, c->out.account);
    return wanted < max ? wanted : max;
}
/* Half-close the connection: shut down the transport, if any, then send a FIN. */
void fc_conn_shutdown_write(fc_conn *c);
/* Return a description of the transport's failure, or NULL if it has not failed or the cause is unknown. */
static inline const char *fc_conn_error_text(const fc_conn *c)
{
    return c->transport ? c->transport->ops->error_text(c) : NULL;
}

/* Return the event loop time, in milliseconds, at which the peer last accepted output, or 0 if it never has. This makes
 * system calls, so call it only when a timeout expires, to check whether the peer is still reading. */
uint64_t fc_conn_progress_ms(fc_conn *c);
/* Enable TCP keepalive, which resets a quiet connection about 90 seconds after its peer's host has disappeared. Only
 * the first call makes system calls. */
void fc_conn_keepalive(fc_conn *c);
/* Return the number of unsent bytes in the output queue and the kernel's send buffer. Makes a system call. */
size_t fc_conn_backlog(const fc_conn *c);

/* Schedule ops->timeout for the time `at_ms` on the clock of fc_loop_now_ms, replacing any previous deadline. 0 cancels
 * the timeout. */
void fc_conn_deadline(fc_conn *c, uint64_t at_ms);

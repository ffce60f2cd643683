/* An exchange: one request and its response. Private to cext/proxy.
 *
 * The exchange runs the stages of an fc_pipeline (pipeline.c lists them), and moves the bodies between the client and
 * the upstream. It knows no feature. A feature keeps its state in a context, and uses only the functions of this
 * directory: request.h reads the request, response.h sends a response, and forward.h contacts the upstream.
 *
 * An exchange is freed when it ends. A function that has sent a complete response or an error has ended it, and so
 * has any stage that returns false. The caller must not use the exchange afterwards. */
#pragma once

#include "fc/proxy/proxy.h"
#include "message.h"
#include "problem.h"
#include "proxy/disk/spool.h"

/* --- the pipeline ------------------------------------------------------------------------------------------------- */

/* The source of a response. A response filter names the sources to which it applies. */
typedef enum response_source {
    FROM_UPSTREAM = 1,
    FROM_CACHE = 2,
    FROM_FILE = 4,
    FROM_GATEWAY = 8, /* A redirect or another response that the gateway generates. */
    FROM_ERROR = 16,
    FROM_UPGRADE = 32, /* The upstream's 101 response. */
    FROM_INTERIM = 64, /* Any other 1xx response of the upstream. */
} response_source;

/* The head of a response for the client. */
typedef struct response {
    message message;
    response_source source;
    fc_buf *body_buf;      /* Optional: a buffer with the complete body, and free space before it for the head. */
    bool varies_by_coding; /* The response depends on Accept-Encoding, even if it is not compressed now. */
} response;

/* The upstream's final response head, as it was received. */
typedef struct upstream_response {
    const char *base;
    const fc_http1_head *head;
    size_t head_len;
    bool reusable; /* The whole response has arrived, so the connection can be pooled even if it is discarded. */
} upstream_response;

/* An error that the gateway generates; see exchange_send_error_with. */
typedef struct exchange_error {
    enum problem problem;
    const char *detail, *extra, *members;
} exchange_error;

/* Each stage returns true to continue with the next one. It returns false if it has ended the exchange or will resume
 * it later. */
typedef bool request_phase(fc_exchange *ex);
typedef bool request_filter(fc_exchange *ex, message *request);
typedef bool upstream_phase(fc_exchange *ex, const upstream_response *received);
typedef bool upstream_error_phase(fc_exchange *ex);
typedef bool error_phase(fc_exchange *ex, const exchange_error *error);
typedef bool response_filter(fc_exchange *ex, response *r);
typedef void trailer_observer(fc_exchange *ex, const char *base, const fc_http1_head *trailers);
typedef void exchange_observer(const fc_exchange *ex);

/* Each function runs the stages of one kind, and returns false if one of them did. */
struct fc_pipeline {
    void (*request_phases)(fc_exchange *ex); /* Begins at ex->phase. */
    void (*reroute)(fc_exchange *ex);        /* Begins at the request phase that finds the route. */
    request_filter *request_filters;
    upstream_phase *upstream_phases;
    upstream_error_phase *upstream_error_phases;
    error_phase *error_phases;
    response_filter *response_filters; /* Begins at ex->output.next_filter. */
    trailer_observer *trailer_observers;
    exchange_observer *observers;
};

/* --- the state of features ---------------------------------------------------------------------------------------- */

typedef struct exchange_context exchange_context;

/* The callbacks of a feature's state. All are optional. */
typedef struct context_type {
    /* Release the context's resources. The exchange then frees its memory. */
    void (*end)(fc_exchange *ex, exchange_context *context);
    /* While the context is ex->owner: respond after the route's total timeout has expired. */
    void (*timeout)(fc_exchange *ex);
    /* While the context is ex->owner in the state EX_LOCAL: send more of the body. */
    void (*drain)(fc_exchange *ex);
    /* While the context is upload.filter or upload.tee: handle request body bytes, and their end. */
    void (*body)(fc_exchange *ex, fc_buf *buf, const char *p, size_t n);
    void (*body_end)(fc_exchange *ex);
    /* While the context is upload.filter: pass on more of the body, because its destination has space again. */
    void (*resume_body)(fc_exchange *ex);
    bool survives_redirect; /* An internal redirect ends the context only if the exchange is waiting for it. */
} context_type;

/* The first member of a feature's state. */
struct exchange_context {
    const context_type *type;
    exchange_context *next;
    fc_buf *mem; /* Contains the state. */
};

/* A stage that the response body passes; see response.h. Embed it in a context. */
typedef struct body_filter body_filter;

/* --- the exchange ------------------------------------------------------------------------------------------------- */

enum exchange_state {
    EX_PHASES,    /* The request phases are running. */
    EX_SUSPENDED, /* A feature, `owner`, waits for something else than the client or the upstream. */
    EX_BUFFER,    /* The request body is being received before the upstream is contacted. */
    EX_LEASE,     /* The request waits for an upstream connection. */
    EX_AWAIT,     /* The request is being sent, or waits for the response head. */
    EX_RELAY,     /* The upstream's response body is being relayed. */
    EX_TUNNEL,    /* The connection was upgraded. */
    EX_LOCAL,     /* A feature, `owner`, is sending the response body. */
    EX_BACKLOG,   /* The response is complete, but part of it is still spooled. */
};

/* The verified identity. It is empty before authentication and for anonymous requests. */
typedef struct exchange_identity {
    /* The fc_auth_result of the last provider, followed by its text. NULL if the request had no credential. */
    fc_buf *result;
    /* The name of the provider, within which the subject and the claims are unique. Every key that is derived from them
     * must include it. It is empty for a consumer, who is the same user for all providers. */
    fc_slice authority;
    fc_slice subject;
    fc_slice claims;    /* Read them with exchange_claim. */
    bool withholds_key; /* Authorization holds an API key that must not be forwarded. */
    fc_slice fields;    /* "Name: value\r\n" lines for the upstream. */
} exchange_identity;

/* The request body, on its way to the upstream (upload.c). */
typedef struct exchange_upload {
    spool_reader *spool;      /* The buffered body, or the start of a streamed one for retries, or NULL. */
    exchange_context *filter; /* Receives the client's bytes, and passes its output to exchange_put_body. */
    exchange_context *tee;    /* Receives a copy of a streamed body. */
    bool chunked;             /* The body is forwarded with chunked encoding. */
    bool buffered;            /* The whole body was received before the upstream was contacted. */
    bool done;                /* The whole request has been queued for the upstream. */
    bool lost;                /* The request cannot be retried, because part of its body is not in `spool`. */
    bool ignored;             /* An internal redirect has turned the request into a GET. */
    bool half_closed;         /* The client has closed its side of the tunnel. */
} exchange_upload;

/* The attempts to get a response from the upstream (forward.c). */
typedef struct exchange_upstream_state {
    fc_lease lease;
    uint64_t hash;       /* Key hash for consistent hashing. */
    uint32_t sends;      /* Number of times that the request head was sent, including retries. */
    uint32_t timeout_ms; /* Duration of the timeout that is currently set on the connection. */
    uint64_t leased_ns, first_byte_ns;
    /* The outcome of the last attempt. The client may get something else, such as a stale cache entry. */
    uint16_t status;   /* 0 until the head of a final response has arrived. */
    const char *error; /* The error code of PROTOCOL.md with which it ended, or NULL. */
    /* The time from sending the end of the request to receiving the response headers. It is 0 if a slow client may have
     * distorted it. */
    uint64_t latency_ns;
    uint64_t admitted_ns; /* When the request got its adaptive concurrency permit; 0 if it holds none. */
    fc_task flush;        /* Writes the queued request bytes after the current batch of I/O events. */
    fc_buf *req_mem;      /* Reference to the buffer that contains the exchange, held while `flush` is queued. */
    bool write_failed;    /* A write failed. Data that the upstream has already sent is still read. */
    bool failed;          /* The exchange ended with an error that counts against the upstream. */
    bool counted;         /* The current attempt is among the upstream's responses. */
} exchange_upstream_state;

/* The parser of the upstream's response (relay.c). */
typedef struct exchange_input {
    fc_buf *buf; /* data[pos .. used) is unprocessed. */
    uint32_t pos, last_len;
    uint64_t left; /* Remaining body bytes, for FC_BODY_LENGTH. */
    fc_chunked chunks;
    uint8_t framing;
    uint8_t interims; /* Number of 1xx responses so far. */
    bool is_stream;   /* The route's stream_idle_ms applies. */
    bool in_trailers; /* The last chunk has been read. */
    bool keep_alive;
} exchange_input;

/* The response for the client (response.c and output.c). */
typedef struct exchange_output {
    body_filter *filters;
    spool_reader *backlog; /* The part of the response that does not fit in the client's queue, or NULL. */
    uint16_t status;
    uint8_t next_filter; /* Index of the next response filter. */
    bool started;        /* A final response head has been queued. */
    bool chunked, keep_alive;
    bool buffered; /* The response may be spooled. */
} exchange_output;

typedef struct exchange_grpc {
    bool is_call;
    bool streaming; /* The timeouts and the body limit in route->grpc apply. */
    int8_t status;  /* The response's grpc-status, or -1 if unknown. */
} exchange_grpc;

/* What the access log and the span say about the exchange. Features fill it in, at the latest when they end. */
typedef struct exchange_report {
    const char *error;             /* An error code of PROTOCOL.md, or NULL. */
    const char *cache;             /* "hit", "stale", "revalidated", "miss", "refresh" or NULL. */
    fc_slice limit, limit_dry_run; /* The first limit that rejected the request, and the first that would have. */
    bool unlogged;
    bool open_ended; /* The response is a tunnel or a stream of events, so its duration is no latency. */
} exchange_report;

/* Internal redirects (redirect.c). */
typedef enum redirect_kind {
    REDIRECT_NONE,
    REDIRECT_FALLBACK, /* The route has no such file. The request keeps its method and body. */
    REDIRECT_UPSTREAM, /* The upstream's X-Accel-Redirect, which must name an internal route. */
    REDIRECT_ERROR,    /* An error page. */
} redirect_kind;

#define REDIRECTS_MAX 10 /* As in nginx. */

typedef struct exchange_redirects {
    uint8_t count;
    uint8_t kind; /* The redirect_kind of the latest one. */
    /* The route under which the request is logged and counted, if that is no longer ex->route. */
    const fc_route *route;
    fc_span method, path, query; /* The request line as the client sent it. */
    bool has_query;
    const fc_route *earlier[REDIRECTS_MAX]; /* The `count` routes that the request has left. */
} exchange_redirects;

struct fc_exchange {
    fc_http_req *req;
    fc_route_table *table; /* Owned reference. */
    const fc_route *route; /* NULL until the request is routed. */
    exchange_context *contexts, *owner;
    uint8_t state;
    uint8_t phase; /* Index of the next request phase. */
    bool finished;
    bool subrequest;   /* The exchange has no client; see exchange_begin_subrequest. */
    bool upgrade;      /* The client's Upgrade header is forwarded. */
    bool personalized; /* A phase has changed the upstream request's headers in a way that may identify the user. */
    fc_timer total;
    char request_id[FC_REQUEST_ID_MAX]; /* From a trusted proxy, or 16 random hex digits. */
    uint8_t request_id_len;
    fc_trace trace; /* trace.span is 0 if tracing is off. */
    exchange_identity identity;
    exchange_redirects redirects;
    struct upstream_request *request; /* NULL until exchange_prepare has built it. */
    exchange_upload upload;
    exchange_upstream_state upstream;
    exchange_input input;
    exchange_output output;
    exchange_grpc grpc;
    exchange_report report;
    fc_buf *framing; /* Buffer for chunk-size lines, trailers and other short pieces. */
    fc_router_tested tested_headers;
    fc_buf *path;          /* Holds match.path if that differs from the request's. */
    fc_router_match match; /* Large, and therefore last: it is not initialized before routing. */
};

static inline fc_exchange *exchange_of(fc_http_req *req) { return (fc_exchange *)fc_http_app(req); }
static inline fc_proxy *proxy_of(const fc_http_req *req) { return (fc_proxy *)req->server->app; }
static inline fc_loop *exchange_loop(const fc_exchange *ex) { return ex->req->server->loop; }
static inline fc_slice exchange_request_id(const fc_exchange *ex)
{
    return (fc_slice){ex->request_id, ex->request_id_len};
}

static inline fc_buf *exchange_alloc(const fc_exchange *ex, size_t n) { return fc_http_alloc(ex->req->conn, n); }
static inline fc_budget *exchange_memory(const fc_exchange *ex)
{
    return fc_bufpool_budget(ex->req->server->loop->bufs);
}
static inline uint64_t exchange_optional_memory(const fc_exchange *ex)
{
    return fc_bufpool_optional(ex->req->server->loop->bufs, fc_http_account(ex->req));
}

static inline void count(fc_proxy *proxy, fc_proxy_cell cell, uint64_t n)
{
    if (proxy->metrics.row)
        proxy->metrics.row[proxy->metrics.cell[cell]] += n;
}

/* Return the metrics of the exchange's route. REQUIRES ex->route and the proxy's metrics. */
static inline const fc_route_metrics *route_metrics(const fc_exchange *ex)
{
    if (!ex->route->metrics) {
        fc_proxy_metrics *metrics = &proxy_of(ex->req)->metrics;
        metrics->register_route(metrics->owner, ex->table, (fc_route *)(uintptr_t)ex->route);
    }
    return ex->route->metrics;
}

#define SCRATCH_FIELDS_MAX 512

/* The space in which the proxy builds one message at a time. A message in it is valid until the next one begins. */
struct fc_proxy_scratch {
    response response;
    message request;
    fc_http1_field fields[SCRATCH_FIELDS_MAX];
    char text[3 * FC_BUF_LARGE];
};

/* Return an empty message in the scratch space. */
static inline message scratch_message(const fc_exchange *ex)
{
    struct fc_proxy_scratch *s = proxy_of(ex->req)->messages;
    return (message){.head = {.fields = s->fields, .fields_max = FC_ARRAY_LEN(s->fields), .minor = 1},
                     .text = fc_text_at(s->text, sizeof s->text)};
}

/* --- contexts ----------------------------------------------------------------------------------------------------- */

/* Add a context of `size` zeroed bytes, which starts with an exchange_context. Returns NULL if memory is short. */
void *exchange_attach(fc_exchange *ex, const context_type *type, size_t size);
/* End a context before the exchange does. */
void exchange_detach(fc_exchange *ex, exchange_context *context);

/* Return the newest context of this type, or NULL. */
static inline void *exchange_context_of(const fc_exchange *ex, const context_type *type)
{
    exchange_context *context = ex->contexts;
    while (context && context->type != type)
        context = context->next;
    return context;
}

/* --- lifecycle ---------------------------------------------------------------------------------------------------- */

extern const fc_http_ops exchange_http_ops;

/* Let a request phase wait. The request body is not read meanwhile, and a client that leaves cancels the exchange. */
void exchange_suspend(fc_exchange *ex, exchange_context *owner);
/* Continue with the next request phase. */
void exchange_resume(fc_exchange *ex);
/* End the exchange if the client has closed its side of the connection, which cannot be told from having left. */
request_phase exchange_check_client;

/* Handle the request again from routing on, as one for `uri`: a path with an optional query, which need not be fully
 * percent-encoded. Any response of the upstream is abandoned. The identity is kept, but the new route's access checks
 * apply. Returns false, so that a phase can return its result. REQUIRES: the response has not started. */
bool exchange_redirect(fc_exchange *ex, fc_slice uri, redirect_kind kind);
/* Undo the redirects' changes to the request line and the route, for the observers. */
void exchange_restore_request(fc_exchange *ex);

/* Begin an exchange without a client, which sends `request` to the upstream of `route` after exchange_connect. It runs
 * the upstream phases and its body filters, but no request phase or response filter. Its contexts learn the outcome
 * when they end. An `optional` subrequest is cancelled when the worker begins to stop. Returns NULL on failure. */
fc_exchange *exchange_begin_subrequest(const fc_exchange *parent, const fc_route *route,
                                       struct upstream_request *request, bool optional);
/* End a subrequest without a result. */
void exchange_cancel_subrequest(fc_exchange *ex);

/* End the exchange after the whole response has been queued. */
void exchange_end(fc_exchange *ex);
/* Resume sending after the client's output queue has drained. */
void exchange_drained(fc_exchange *ex);
/* End the contexts, call the observers and release the exchange's resources. Idempotent. */
void exchange_finish(fc_exchange *ex);
/* Handle an upstream error: send an error response, or abort the response if it has already started. */
void exchange_fail(fc_exchange *ex, enum problem problem, const char *detail, const char *extra);
void exchange_fail_no_buffers(fc_exchange *ex);
/* Abort a partially sent response, so that the client can detect the truncation. */
void exchange_abort(fc_exchange *ex);
/* End an exchange whose request body has exceeded the route's limit, even if the response has started. */
void exchange_fail_body_limit(fc_exchange *ex);

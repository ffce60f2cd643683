/* An HTTP/1.1 message head parser that does not allocate.
 *
 * As with picohttpparser, the caller accumulates input in one buffer and calls the parser until the result is not
 * FC_HTTP1_PARTIAL. Results are spans (offset, length), so the buffer may move. `last_len` is the buffer length at the
 * previous call for this message, or 0. It avoids a full parse per byte when a peer sends slowly.
 *
 * Parsing strictly follows RFC 9112 and RFC 9110: ambiguous input is rejected, never repaired. Each leniency is a flag
 * that is off by default. The parser never reads past buf + len. All functions are thread-safe. */
#pragma once

#include <stdbool.h>

#include "fc/base/base.h"
#include "fc/base/text.h"

/* --- leniencies --------------------------------------------------------------------------------------------------- */
/* Accept LF without CR as a line ending (RFC 9112 2.2; see also erratum 7633). */
#define FC_HTTP1_LENIENT_BARE_LF 0x01u
/* Accept header values folded over several lines (RFC 9112 5.2). The parser overwrites the line breaks with spaces, so
 * the input buffer must be writable. */
#define FC_HTTP1_LENIENT_OBS_FOLD 0x02u
/* In responses, ignore whitespace between a header name and its colon (RFC 9112 5.1). */
#define FC_HTTP1_LENIENT_SPACE_BEFORE_COLON 0x04u
/* Accept bytes over 0x7F, '"', '<' and '>' in a target, and \ ^ ` { } in its path, as some old clients send. */
#define FC_HTTP1_LENIENT_TARGET_BYTES 0x08u
#define FC_HTTP1_LENIENT_REPEATED_LENGTH 0x10u /* Accept repeated Content-Length values if they are all equal. */
#define FC_HTTP1_LENIENT_MISSING_HOST 0x20u    /* Accept an HTTP/1.1 request whose Host header is missing or empty. */
/* Accept a status line without a space after the status code, such as "HTTP/1.1 200" (RFC 9112 4). */
#define FC_HTTP1_LENIENT_NO_REASON_SPACE 0x40u
/* Accept unambiguous faults in a request: several empty lines before the request line, repeated spaces within it,
 * and unknown expectations. Also accept a head in which every line ends with a bare LF, which disables keep-alive. */
#define FC_HTTP1_LENIENT_REQUEST 0x80u
/* Accept unambiguous faults in a response: NO_REASON_SPACE, REPEATED_LENGTH, STATUS and repeated spaces before the
 * status. Also accept a head in which every line ends with a bare LF, and a 204 that declares a body. Both disable
 * keep-alive. */
#define FC_HTTP1_LENIENT_RESPONSE 0x100u
#define FC_HTTP1_LENIENT_STATUS 0x200u /* Accept statuses from 600 to 999. */
/* Make fc_http1_escape_target also encode the punctuation that LENIENT_TARGET_BYTES allows. This does not affect which
 * input is accepted. */
#define FC_HTTP1_ESCAPE_PUNCTUATION 0x400u
/* Disable SIMD scanning. This does not affect which input is accepted. */
#define FC_HTTP1_NO_SIMD 0x80000000u

/* --- results ------------------------------------------------------------------------------------------------------ */
#define FC_HTTP1_PARTIAL (-2)
#define FC_HTTP1_ERROR (-1) /* Parsing failed. head->error has the reason, and head->error_at the byte offset. */

typedef enum fc_http1_error {
    FC_HTTP1_OK = 0,
    FC_HTTP1_BAD_METHOD,
    FC_HTTP1_BAD_TARGET,          /* The target has none of the forms of RFC 9112 3.2 that its method allows. */
    FC_HTTP1_BAD_TARGET_BYTE,     /* The target contains a byte that must be percent-encoded. */
    FC_HTTP1_BAD_TARGET_HOST,     /* The authority in the target is not host[:port]. */
    FC_HTTP1_BAD_VERSION,         /* The version does not have the form HTTP/<digit>.<digit>. */
    FC_HTTP1_UNSUPPORTED_VERSION, /* The HTTP version is well-formed, but not 1.0 or 1.1 (status 505). */
    FC_HTTP1_BAD_STATUS,          /* The status is not 100 to 599, or a 101 response lacks upgrade headers. */
    FC_HTTP1_BAD_REASON,
    FC_HTTP1_BAD_LINE_END,    /* A line contains a CR or LF that is not part of CRLF. */
    FC_HTTP1_BAD_FIELD_NAME,  /* A header name is empty, is not a valid token, or has whitespace before the colon. */
    FC_HTTP1_BAD_FIELD_VALUE, /* A header value contains a control character. */
    FC_HTTP1_OBS_FOLD,
    FC_HTTP1_BAD_HOST, /* The Host header is missing in HTTP/1.1, is repeated, or is not host[:port]. */
    /* Content-Length is not 1 to 18 digits, is repeated, or is nonzero in a CONNECT request or a 1xx or 204
     * response. */
    FC_HTTP1_BAD_LENGTH,
    /* Transfer-Encoding is malformed, is repeated, or does not end in chunked. It is also invalid in HTTP/1.0, in a
     * CONNECT request, and in a 1xx or 204 response. */
    FC_HTTP1_BAD_CODING,
    FC_HTTP1_UNSUPPORTED_CODING, /* Transfer-Encoding names a coding other than chunked (status 501). */
    /* Both Content-Length and Transfer-Encoding are present, which risks request smuggling. */
    FC_HTTP1_LENGTH_AND_CODING,
    FC_HTTP1_HEAD_TOO_LARGE,  /* The start line and headers exceed head_bytes_max (status 431). */
    FC_HTTP1_TARGET_TOO_LONG, /* The request target is too long (status 414). */
    FC_HTTP1_TOO_MANY_FIELDS, /* The message has too many headers (status 431). */
    FC_HTTP1_BAD_CHUNK,       /* The chunked encoding is malformed (reported by fc/proto/chunked.h). */
    FC_HTTP1_BAD_EXPECT,      /* The Expect header is not 100-continue (status 417). */
} fc_http1_error;

/* Returns a static description of the error. Never returns NULL. */
const char *fc_http1_error_text(fc_http1_error error);
/* Returns the response status for the error: 400, 414, 417, 431, 501 or 505. */
int fc_http1_error_status(fc_http1_error error);

/* --- known methods and headers ------------------------------------------------------------------------------------ */
typedef enum fc_http_method {
    FC_METHOD_OTHER = 0, /* An extension method; see fc_http1_head.method. */
    FC_METHOD_GET,
    FC_METHOD_HEAD,
    FC_METHOD_POST,
    FC_METHOD_PUT,
    FC_METHOD_DELETE,
    FC_METHOD_CONNECT,
    FC_METHOD_OPTIONS,
    FC_METHOD_TRACE,
    FC_METHOD_PATCH,
    FC_METHOD_QUERY,
    FC_METHOD_COUNT
} fc_http_method;

/* IDs of the headers that the parser or the proxy interprets. All other headers are FC_FIELD_OTHER. */
typedef enum fc_http_field {
    FC_FIELD_OTHER = 0,
    FC_FIELD_HOST,
    FC_FIELD_CONTENT_LENGTH,
    FC_FIELD_TRANSFER_ENCODING,
    FC_FIELD_CONNECTION,
    FC_FIELD_KEEP_ALIVE,
    FC_FIELD_PROXY_CONNECTION,
    FC_FIELD_TE,
    FC_FIELD_TRAILER,
    FC_FIELD_UPGRADE,
    FC_FIELD_EXPECT,
    FC_FIELD_VIA,
    FC_FIELD_FORWARDED,
    FC_FIELD_X_FORWARDED_FOR,
    FC_FIELD_X_FORWARDED_HOST,
    FC_FIELD_X_FORWARDED_PROTO,
    FC_FIELD_X_FORWARDED_PORT,
    FC_FIELD_X_REAL_IP,
    FC_FIELD_MAX_FORWARDS,
    FC_FIELD_CDN_LOOP,
    FC_FIELD_AUTHORIZATION,
    FC_FIELD_COOKIE,
    FC_FIELD_USER_AGENT,
    FC_FIELD_REFERER,
    FC_FIELD_CONTENT_TYPE,
    FC_FIELD_DATE,
    FC_FIELD_SERVER,
    FC_FIELD_PROXY_AUTHENTICATE,
    FC_FIELD_PROXY_AUTHORIZATION,
    FC_FIELD_TRACEPARENT,
    FC_FIELD_X_REQUEST_ID,
    FC_FIELD_COUNT
} fc_http_field;

/* Returns the ID of a case-insensitive header name, or FC_FIELD_OTHER. */
fc_http_field fc_http_field_id(const char *name, size_t len);
/* Returns the ID of a case-sensitive method name, or FC_METHOD_OTHER. */
fc_http_method fc_http_method_id(const char *name, size_t len);
/* Returns the upper-case name of a method, or "" for FC_METHOD_OTHER. */
const char *fc_http_method_name(fc_http_method method);

typedef struct fc_http1_field {
    fc_span name;
    fc_span value; /* The header value, without surrounding spaces and tabs. */
    uint32_t id;   /* Identifies a well-known header, as an fc_http_field value. */
} fc_http1_field;

typedef enum fc_http1_framing {
    FC_BODY_NONE = 0,
    FC_BODY_LENGTH, /* The body has exactly content_length bytes, and is not empty. */
    FC_BODY_CHUNKED,
    FC_BODY_CLOSE, /* The body ends when the peer closes the connection (responses only). */
} fc_http1_framing;

typedef enum fc_http1_target {
    FC_TARGET_ORIGIN = 0, /* Origin form: /path?query. */
    FC_TARGET_ABSOLUTE,   /* Absolute form: http://host/path. Its host overrides the Host header (RFC 9112 3.2.2). */
    FC_TARGET_AUTHORITY,  /* Authority form: host:port, allowed only with CONNECT. */
    FC_TARGET_ASTERISK,   /* Asterisk form: "*", allowed only with OPTIONS. */
} fc_http1_target;

typedef struct fc_http1_limits {
    uint32_t flags;          /* Bitmask of FC_HTTP1_LENIENT_* flags and FC_HTTP1_NO_SIMD. */
    uint32_t head_bytes_max; /* Limit for the start line and headers, enforced even on a partial head. */
    uint32_t target_bytes_max;
} fc_http1_limits;

typedef struct fc_http1_head {
    /* Input: the caller's array for header fields, and its capacity. */
    fc_http1_field *fields;
    uint32_t fields_max;
    /* The parser fills in the following fields. */
    uint32_t fields_len;
    fc_span method; /* The request method. Not set for responses. */
    fc_span target; /* The raw request target. */
    /* The request path. An absolute target without a path yields "/", or an empty span for OPTIONS, which is forwarded
     * as "*" (RFC 9112 3.2.4). Empty for CONNECT. */
    fc_span path;
    fc_span query; /* The query without '?'. has_query distinguishes empty from absent. */
    /* The effective host[:port]: from an absolute or CONNECT target, otherwise from Host. Empty only in HTTP/1.0
     * requests or with LENIENT_MISSING_HOST. */
    fc_span authority;
    fc_span reason; /* The reason phrase of a response. Not set for requests. */
    /* The Content-Length value. It is also set for HEAD and 304 responses, which have no body. */
    uint64_t content_length;
    uint16_t status;     /* The status code of a response. Not set for requests. */
    uint8_t method_id;   /* The request method, as an fc_http_method value. */
    uint8_t target_form; /* The form of the request target, as an fc_http1_target value. */
    uint8_t minor;       /* Minor HTTP version: 0 for HTTP/1.0, or 1 for HTTP/1.1. */
    uint8_t framing;     /* How the body is delimited, as an fc_http1_framing value. */
    bool has_query;
    bool raw_target;       /* The target has bytes that only FC_HTTP1_LENIENT_TARGET_BYTES allows. */
    bool has_length;       /* The message has a Content-Length header. */
    bool keep_alive;       /* The version and Connection header allow connection reuse. */
    bool expect_continue;  /* The message is an HTTP/1.1 request with "Expect: 100-continue". */
    bool te_trailers;      /* The request has "TE: trailers", so the client accepts trailers. */
    bool has_upgrade;      /* The message has both "Connection: upgrade" and an Upgrade header. */
    bool connection_names; /* The Connection header lists a name other than close, keep-alive, upgrade and TE. */
    uint8_t error;         /* Why parsing failed, as an fc_http1_error value. */
    uint32_t error_at;     /* Offset of the invalid byte; 0 for a missing header or a forbidden body. */
} fc_http1_head;

/* Copy the head of `len` bytes to `out`, and percent-encode the bytes over 0x7F in its target. `flags` may contain
 * FC_HTTP1_ESCAPE_PUNCTUATION. */
void fc_http1_escape_target(const char *buf, size_t len, const fc_http1_head *head, uint32_t flags, fc_text *out);

/* Parses a request head in buf[0..len) and validates its framing and Host. Returns its length including the empty line,
 * FC_HTTP1_PARTIAL or FC_HTTP1_ERROR. One empty line before the request line is skipped (RFC 9112 2.2).
 *
 * Invariants of all three parsers:
 *  1. The result depends only on the first min(len, head_bytes_max) bytes. Errors are detected in byte order, so more
 *  input never changes a result other than PARTIAL.
 *  2. With last_len > 0, an error may be delayed until the next line feed or head_bytes_max. A complete head is never
 *  missed.
 *  3. All spans of a complete head lie within its length. */
int fc_http1_parse_request(const char *buf, size_t len, size_t last_len, const fc_http1_limits *limits,
                           fc_http1_head *head);

/* Parses a response head, with the same results as fc_http1_parse_request. `request_method` is needed because responses
 * to HEAD, and 2xx responses to CONNECT, have no body. */
int fc_http1_parse_response(const char *buf, size_t len, size_t last_len, const fc_http1_limits *limits,
                            fc_http_method request_method, fc_http1_head *head);

/* Parses the trailer section after the last chunk, including its empty line. Framing, routing and authentication fields
 * (RFC 9110 6.5.1) are returned with their IDs, so that the caller can drop them. */
int fc_http1_parse_trailers(const char *buf, size_t len, size_t last_len, const fc_http1_limits *limits,
                            fc_http1_head *head);

/* Returns whether a comma-separated list contains `token`, ignoring case. */
bool fc_http_list_has(const char *value, size_t len, const char *token, size_t token_len);

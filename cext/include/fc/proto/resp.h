/* The Redis serialization protocol, RESP2 and RESP3. There are three independent parts:
 *
 *     fc_resp_parser    parses replies of all types, nested or streamed, into zero-copy tokens
 *     fc_resp_request   parses requests; it is separate because their grammar allows a much faster parser
 *     fc_resp_out       writes replies and requests
 *
 * The sources are the protocol specification on redis.io, antirez/RESP3 spec.md and, for requests, src/networking.c of
 * Redis 7.0. Where they are ambiguous, parsing is strict: lines end in CRLF, integers are canonical (no plus sign,
 * leading zero or "-0"), -1 means null only after '$' and '*', and literals are lower case. Two deviations occur in
 * practice and are accepted: a push inside another value (SUBSCRIBE in a transaction), and "-nan".
 *
 * Invariants:
 *  1. Results do not depend on how the input is split, except that a blob may be delivered in parts.
 *  2. No byte outside the buffer is read. Only an incomplete length (22 bytes at most) is rescanned, so parsing takes
 *  linear time.
 *  3. An open aggregate costs 16 bytes and a received argument 8. Nothing is allocated based on a declared length.
 *  4. After an error, further calls return the same error.
 *
 * The objects are not thread-safe and must not be moved after initialization. */
#pragma once

#include <string.h>

#include "fc/base/base.h"

typedef enum fc_resp_error {
    FC_RESP_OK = 0,
    FC_RESP_BAD_TYPE,     /* The type byte is unknown or not allowed in this position. */
    FC_RESP_BAD_LINE_END, /* A line has a bare CR or LF, or a bulk string is not followed by CRLF. */
    FC_RESP_LINE_TOO_LONG,
    FC_RESP_BAD_INTEGER,
    FC_RESP_BAD_LENGTH,
    FC_RESP_BLOB_TOO_LONG,
    FC_RESP_TOO_MANY, /* An aggregate exceeds elements_max. */
    FC_RESP_TOO_DEEP,
    FC_RESP_BAD_DOUBLE,
    FC_RESP_BAD_BOOLEAN,
    FC_RESP_BAD_NULL,
    FC_RESP_BAD_BIG_NUMBER,
    FC_RESP_BAD_VERBATIM,
    /* A RESP3 streamed value is malformed: its end marker '.' is misplaced, or a string part lacks its ';'. */
    FC_RESP_BAD_STREAM,
    FC_RESP_BAD_ARGUMENT,        /* A request argument does not start with '$'. */
    FC_RESP_BAD_ARGUMENT_COUNT,  /* The argument count is malformed or exceeds args_max. */
    FC_RESP_BAD_ARGUMENT_LENGTH, /* An argument's length is malformed or exceeds bulk_max. */
    FC_RESP_REQUEST_TOO_LONG,
    FC_RESP_INLINE_TOO_LONG,
    FC_RESP_BAD_INLINE, /* An inline command has unbalanced quotes or a NUL, or inline commands are disabled. */
    FC_RESP_NO_MEMORY,
    FC_RESP_ERROR_COUNT
} fc_resp_error;

/* Returns a static message that is safe to send to clients, in Redis' wording where Redis has the same error. */
const char *fc_resp_error_text(fc_resp_error error);

/* Tests for CRLF with one comparison. Two bytes must be readable. */
static inline bool fc_resp_is_crlf(const char *p)
{
    uint16_t two, crlf;
    memcpy(&two, p, 2);
    memcpy(&crlf, "\r\n", 2);
    return two == crlf;
}

/* Parses one or two digits and CRLF at `p`, which is how nearly all lengths in requests look. Returns the number of
 * bytes used, or 0 for any other input. Four bytes must be readable. */
static inline size_t fc_resp_short_number(const char *p, uint32_t *out)
{
    uint32_t first = (uint32_t)(uint8_t)p[0] - '0', second = (uint32_t)(uint8_t)p[1] - '0';
    if (first <= 9 && fc_resp_is_crlf(p + 1)) {
        *out = first;
        return 3;
    }
    *out = first * 10 + second;
    return first - 1 <= 8 && second <= 9 && fc_resp_is_crlf(p + 2) ? 4 : 0;
}

/* --- replies --------------------------------------------------------------------------------------------------------
 *
 * The type of a token is its byte on the wire. A string or aggregate of unknown length (streamed) has the type of its
 * known-length kind and `streamed` set. */
#define FC_RESP_SIMPLE '+'
#define FC_RESP_ERROR '-'
#define FC_RESP_INTEGER ':'
#define FC_RESP_BLOB '$'
#define FC_RESP_NULL '_' /* The RESP3 null. RESP2's "$-1" and "*-1" are also reported as this type. */
#define FC_RESP_DOUBLE ','
#define FC_RESP_BOOLEAN '#'
#define FC_RESP_BIG_NUMBER '('
#define FC_RESP_BLOB_ERROR '!'
#define FC_RESP_VERBATIM '='
#define FC_RESP_ARRAY '*'
#define FC_RESP_MAP '%'
#define FC_RESP_SET '~'
#define FC_RESP_PUSH '>'
/* A map of metadata about the next value. It does not count as an element of its parent. */
#define FC_RESP_ATTRIBUTE '|'
#define FC_RESP_PART ';' /* Part of a streamed string. An empty part ends the string. */
#define FC_RESP_END '.'  /* End of a streamed aggregate. */

typedef struct fc_resp_token {
    uint8_t type;
    /* The value arrives incrementally: a string as FC_RESP_PART tokens, an aggregate as elements followed by
     * FC_RESP_END. */
    bool streamed;
    /* Number of aggregates (arrays, maps, sets) that end with this token. An empty aggregate ends with its own
     * header. */
    uint32_t closes;
    union {
        int64_t integer; /* The value of an FC_RESP_INTEGER token, or 0 or 1 for FC_RESP_BOOLEAN. */
        double real;     /* The value of an FC_RESP_DOUBLE token. */
        uint64_t count;  /* Declared number of elements, pairs (maps, attributes) or bytes (strings); 0 if unknown. */
    };
    /* The bytes of a string or number. A verbatim string includes its "txt:" prefix, and has only the prefix if
     * streamed. */
    fc_slice text;
} fc_resp_token;

typedef struct fc_resp_limits {
    uint64_t blob_max;     /* Maximum string length in bytes. */
    uint64_t elements_max; /* Maximum elements per aggregate, or pairs per map. */
    uint32_t line_max;     /* Maximum length of a simple string, error or big number. */
    uint32_t depth_max;    /* Maximum nesting depth. */
    /* A partly received string of at least this many bytes is returned piecewise, as FC_RESP_PART tokens. UINT64_MAX
     * means always waiting for the whole string. */
    uint64_t parts_min;
} fc_resp_limits;

/* The default limits follow Redis (blob_max, line_max) and hiredis (elements_max, depth_max). Below 16 KB, copying a
 * string is cheaper than delivering it in parts. */
#define FC_RESP_LIMITS                            \
    ((fc_resp_limits){.blob_max = 512ull << 20,   \
                      .elements_max = UINT32_MAX, \
                      .line_max = 65536u,         \
                      .depth_max = 1024u,         \
                      .parts_min = 16384u})

typedef enum fc_resp_status {
    FC_RESP_FAILED = -1, /* Parsing failed; see the parser's `error` and `error_at` fields. */
    FC_RESP_MORE = 0,    /* More input is needed to parse the rest of the buffer. */
    FC_RESP_DONE = 1,    /* The last token completes a top-level value. */
    FC_RESP_FULL = 2,    /* The token array is full; call again to continue. */
} fc_resp_status;

typedef struct fc_resp_level {
    /* Number of elements of this aggregate that remain to be parsed. A streamed aggregate declares no count, so this
     * counts down from the element limit instead. One is added so that it never reaches 0, which would end the
     * aggregate. */
    uint64_t left;
    uint8_t type;
    bool streamed;
    bool half; /* In a streamed map, a key has been parsed but its value has not. */
} fc_resp_level;

/* Nesting levels tracked without allocating; enough for any built-in Redis command's reply. */
#define FC_RESP_LEVELS_INLINE 8u

typedef struct fc_resp_parser {
    fc_resp_limits limits;
    fc_resp_level *levels;
    uint32_t depth, capacity;
    uint64_t offset;         /* Bytes consumed since fc_resp_init. */
    uint64_t blob_left;      /* Bytes remaining in the current string or part. */
    uint64_t blob_allowance; /* Bytes by which the current streamed string may still grow within blob_max. */
    size_t seen;             /* Bytes of the incomplete line that have been scanned. */
    /* After a result of FC_RESP_MORE, the minimum number of bytes that the next call needs to make progress. */
    size_t need;
    uint64_t error_at; /* Stream offset of the invalid byte. */
    uint8_t error;     /* Why parsing failed, as an fc_resp_error value. */
    uint8_t state;
    bool attributed; /* A RESP3 attribute has been parsed, but the value that it annotates has not. */
    fc_resp_level inline_storage[FC_RESP_LEVELS_INLINE];
} fc_resp_parser;

/* Initializes a reply parser with a copy of `limits`. Release it with fc_resp_free. */
void fc_resp_init(fc_resp_parser *r, const fc_resp_limits *limits);
void fc_resp_free(fc_resp_parser *r);

/* Returns whether the parser has consumed part of an incomplete value. */
static inline bool fc_resp_in_progress(const fc_resp_parser *r)
{
    return r->depth > 0 || r->state > 0 || r->attributed;
}

/* Parses p[0..n) into tokens[0..*count), stopping after one top-level value. *used receives the bytes consumed; the
 * next call must start with the rest. REQUIRES: capacity >= 1. */
fc_resp_status fc_resp_read(fc_resp_parser *r, const char *p, size_t n, size_t *used, fc_resp_token *tokens,
                            size_t capacity, size_t *count);

/* Request parsing. A request is an array of bulk strings, or an inline command with Redis' quoting rules. To parse a
 * pipeline:
 *
 *     while ((used = fc_resp_request_parse(&request, p, n)) > 0) {
 *         handle(request.base, request.args, request.argc);
 *         p += used, n -= used;
 *     }
 *
 * Then keep p[0..n), read until there are at least request.need bytes, and repeat. */
typedef struct fc_resp_request_limits {
    /* Maximum arguments per request. Redis allows 1,048,576, or 10 before authentication (CVE-2021-32675). */
    uint32_t args_max;
    /* Maximum bytes per argument. Redis uses proto-max-bulk-len, or 16,384 before authentication. */
    uint32_t bulk_max;
    uint32_t bytes_max; /* Maximum encoded request size (Redis: client-query-buffer-limit). */
    /* Maximum bytes in an inline (telnet-style) command, including its line ending. 0 rejects all inline commands. */
    uint32_t inline_max;
} fc_resp_request_limits;

#define FC_RESP_REQUEST_LIMITS \
    ((fc_resp_request_limits){ \
        .args_max = 1u << 20, .bulk_max = 512u << 20, .bytes_max = 1u << 30, .inline_max = 65536u})

#define FC_RESP_ARGS_INLINE 8u /* Number of arguments stored without allocating, which suffices for most commands. */
/* An argument array with more entries than this is freed instead of reused for the next request. */
#define FC_RESP_ARGS_KEPT 1024u

typedef struct fc_resp_request {
    fc_resp_request_limits limits; /* The caller may change the limits between requests. */
    /* The buffer to which the offsets in `args` refer: the input, or `text` for an inline command with quotes. */
    const char *base;
    fc_span *args;
    uint32_t argc; /* Number of arguments. It is 0 for an empty line or "*0", which need no reply. */
    uint32_t capacity;
    uint32_t left;   /* Arguments remaining. */
    uint32_t bulk;   /* Declared length in bytes of the argument that is being read. */
    size_t at;       /* Offset in the incomplete request at which parsing resumes. */
    size_t need;     /* When the request is incomplete, the minimum number of its bytes needed to continue parsing. */
    size_t error_at; /* Error offset from the start of the request. */
    char *text;      /* Buffer for the unquoted arguments of an inline command. */
    uint8_t error;   /* Why parsing failed, as an fc_resp_error value. */
    uint8_t state;
    fc_span inline_storage[FC_RESP_ARGS_INLINE];
} fc_resp_request;

/* Initializes a request parser with a copy of `limits`. Release it with fc_resp_request_free. */
void fc_resp_request_init(fc_resp_request *request, const fc_resp_request_limits *limits);
void fc_resp_request_free(fc_resp_request *request);

/* Parses the request that starts at `p`. Returns its length, 0 if it is incomplete, or -1 on error. After 0, call again
 * with the same bytes and more; the buffer may move. request->args is valid until the next call. */
int64_t fc_resp_request_parse(fc_resp_request *request, const char *p, size_t n);

/* Returns whether a request has been partly parsed. */
static inline bool fc_resp_request_in_progress(const fc_resp_request *request) { return request->state > 0; }

/* A RESP output buffer, either fixed or growing up to a limit. A value that does not fit is omitted and sets `failed`,
 * so one check per reply suffices. In RESP2, RESP3 types are converted as in Redis: maps, sets and pushes to arrays;
 * doubles, big numbers and verbatim strings to blobs; booleans to 0 or 1. */
typedef struct fc_resp_out {
    char *p;
    size_t n, capacity;
    size_t max;       /* Size limit of a growing buffer; 0 for a fixed one. */
    uint8_t protocol; /* RESP version, 2 or 3. It may change at any time, as after HELLO. */
    bool failed;
} fc_resp_out;

/* Returns an empty output buffer that grows on demand, up to `max` bytes. `protocol` is the RESP version, 2 or 3. */
fc_resp_out fc_resp_out_growing(size_t max, uint8_t protocol);
/* Returns an output buffer that writes into space[0..capacity). `protocol` is the RESP version, 2 or 3. */
fc_resp_out fc_resp_out_fixed(char *space, size_t capacity, uint8_t protocol);
void fc_resp_out_free(fc_resp_out *out); /* Frees a growing buffer. */

/* Ensures space for n more bytes. On failure, sets `failed` and returns false. */
bool fc_resp_reserve(fc_resp_out *out, size_t n);

void fc_resp_put_raw(fc_resp_out *out, const char *p, size_t n);
/* These functions write a simple string or error. CR and LF are replaced with spaces, as in Redis. */
void fc_resp_put_simple(fc_resp_out *out, const char *p, size_t n);
void fc_resp_put_error(fc_resp_out *out, const char *p, size_t n);
/* Writes a blob error, or a simple error in RESP2. */
void fc_resp_put_blob_error(fc_resp_out *out, const char *p, size_t n);
void fc_resp_put_integer(fc_resp_out *out, int64_t v);
void fc_resp_put_blob(fc_resp_out *out, const char *p, size_t n);
void fc_resp_put_null(fc_resp_out *out);       /* Writes a null; "$-1" in RESP2. */
void fc_resp_put_null_array(fc_resp_out *out); /* Writes a null; "*-1" in RESP2. */
void fc_resp_put_double(fc_resp_out *out, double v);
void fc_resp_put_boolean(fc_resp_out *out, bool v);
void fc_resp_put_big_number(fc_resp_out *out, const char *digits, size_t n);
void fc_resp_put_verbatim(fc_resp_out *out, const char format[3], const char *p, size_t n);
/* Writes the header of an aggregate with `count` elements or pairs. FC_RESP_ATTRIBUTE sets `failed` in RESP2. */
void fc_resp_put_aggregate(fc_resp_out *out, char type, uint64_t count);

/* A command argument. To encode a command, allocate fc_resp_command_size bytes and call fc_resp_command_write. */
typedef struct fc_resp_arg {
    const char *p;
    size_t n;
    char digits[24]; /* Scratch space for a formatted number; `p` may point here. */
} fc_resp_arg;

size_t fc_resp_command_size(const fc_resp_arg *args, size_t argc);
/* Encodes a command into `out` and returns a pointer past its last byte. */
char *fc_resp_command_write(char *out, const fc_resp_arg *args, size_t argc);

#define FC_RESP_INTEGER_MAX 20 /* Maximum length of a formatted int64_t. */
size_t fc_resp_format_integer(char *out, int64_t v);
#define FC_RESP_DOUBLE_MAX 32 /* Buffer size for a formatted double. */
/* Formats `v` as Redis 7.2 does: integers up to 2^62 in full, and other numbers with the fewest significant digits that
 * parse back exactly. Returns the length. */
size_t fc_resp_format_double(char *out, double v);

/* WebSocket frame parsing and encoding (RFC 6455 section 5), without I/O or allocation.
 *
 * A parser (about 250 bytes) handles one direction of a connection. It returns message data in place, and buffers frame
 * headers and control frames itself, so the caller keeps no input between reads.
 *
 *     while ((result = fc_ws_next(&w, p, n, &used, &ev)) > 0) {
 *         if (result == FC_WS_DATA && !fc_ws_unmask(&w, &ev, dst))   // unmask into dst, validate text
 *             break;                                               // see w.error
 *         ...                                                      p += used, n -= used
 *     }
 *
 * Unmasking is a separate step, so that the caller can do it in place or directly into the final destination. Call
 * fc_ws_unmask for each data event before parsing further; otherwise text is not validated.
 *
 * A message is one event if it is a single, fully buffered frame. Otherwise each event covers the data that has
 * arrived, so memory use does not depend on frame size. fc/proto/ws_reader.h reassembles and decompresses messages.
 *
 * The parser validates, in byte order: reserved bits (RSV1 only on a first frame with permessage-deflate), opcodes,
 * masking, control frame size and fragmentation, length encoding and limits, fragment order, UTF-8, and close payloads.
 * Data after a Close frame is discarded (RFC 6455 1.4).
 *
 * Invariants:
 *  1. Message contents, errors and error offsets do not depend on how the input is split.
 *  2. After an error, further calls return it again and consume nothing.
 *  3. No byte outside p[0..n) is read, and only fc_ws_unmask writes payload data.
 *
 * A parser is not thread-safe. */
#pragma once

#include "fc/base/base.h"
#include "fc/proto/mask.h"
#include "fc/proto/utf8.h"

typedef enum fc_ws_opcode {
    FC_WS_CONTINUATION = 0x0,
    FC_WS_TEXT = 0x1,
    FC_WS_BINARY = 0x2,
    FC_WS_CLOSE = 0x8,
    FC_WS_PING = 0x9,
    FC_WS_PONG = 0xa,
} fc_ws_opcode;

#define FC_WS_FIN 0x80u
#define FC_WS_RSV1 0x40u
#define FC_WS_HEAD_MAX 14u
#define FC_WS_CONTROL_MAX 125u /* Maximum control frame payload. */
#define FC_WS_REASON_MAX 123u  /* Maximum length in bytes of the reason text in a Close frame. */
/* The code reported for a Close frame without a payload. It is never sent (RFC 6455 7.1.5). */
#define FC_WS_NO_CODE 1005u

typedef enum fc_ws_error {
    FC_WS_OK = 0,
    FC_WS_BAD_RSV,    /* A reserved bit is set that no negotiated extension defines. */
    FC_WS_BAD_OPCODE, /* A reserved opcode: 3-7 or 11-15. */
    FC_WS_CONTROL_FRAGMENTED,
    FC_WS_CONTROL_TOO_LONG,
    FC_WS_NOT_MASKED,       /* A client frame is not masked. */
    FC_WS_MASKED,           /* A server frame is masked. */
    FC_WS_BAD_LENGTH,       /* The payload length is not in its shortest encoding, or is 2^63 or more. */
    FC_WS_NO_START,         /* A continuation frame outside a message. */
    FC_WS_NO_END,           /* A new message began before the previous fragmented message ended. */
    FC_WS_BAD_CLOSE_LENGTH, /* A Close payload of one byte. */
    FC_WS_BAD_CLOSE_CODE,   /* A close code that RFC 6455 7.4 and the IANA registry do not allow. */
    FC_WS_BAD_REASON,       /* The reason in a Close frame is not valid UTF-8. */
    FC_WS_BAD_TEXT,         /* A text message is not valid UTF-8. */
    FC_WS_BAD_DEFLATE,      /* Invalid DEFLATE data; set by fc/proto/ws_reader.h. */
    FC_WS_FRAME_TOO_BIG,
    FC_WS_MESSAGE_TOO_BIG,
    FC_WS_NO_MEMORY, /* A local allocation failed. */
    FC_WS_ERROR_COUNT
} fc_ws_error;

/* These functions return an error's identifier (such as "bad_rsv"), its message, and its close code (1002, 1007, 1009
 * or 1011). */
const char *fc_ws_error_name(fc_ws_error error);
const char *fc_ws_error_text(fc_ws_error error);
uint16_t fc_ws_error_code(fc_ws_error error);

typedef enum fc_ws_masking {
    FC_WS_MASK_REQUIRED,  /* For servers: client frames must be masked. */
    FC_WS_MASK_FORBIDDEN, /* For clients: server frames must not be masked. */
    FC_WS_MASK_EITHER,    /* Accept both masked and unmasked frames, for analyzing recorded traffic. */
} fc_ws_masking;

typedef struct fc_ws_options {
    fc_ws_masking masking;
    bool deflate;         /* Whether permessage-deflate was negotiated. */
    uint64_t frame_max;   /* Maximum frame payload on the wire, in bytes. */
    uint64_t message_max; /* Maximum message size in bytes, after decompression. */
} fc_ws_options;

typedef struct fc_ws_parser {
    uint64_t frame_max, message_max;
    uint64_t at;            /* Number of input bytes consumed since the start of the stream. */
    uint64_t frame_at;      /* Stream offset at which the current frame began. */
    uint64_t left;          /* Payload bytes of the current frame that have not been parsed yet. */
    uint64_t message_bytes; /* Sum of the payload lengths in the current message's frame headers so far. */
    /* Stream offset of the invalid byte. For an error in compressed data, the offset at which the frame begins. */
    uint64_t error_at;
    uint32_t key; /* Masking key, rotated for the next payload byte. */
    uint8_t masking, level;
    uint8_t state, error;
    uint8_t opcode;  /* Opcode of the current frame. */
    uint8_t message; /* Opcode of the message that is being received, or 0 between messages. */
    bool deflate, fin, fresh, compressed;
    fc_utf8 utf8; /* UTF-8 state of the current text message; 0 between messages. */
    uint8_t head_len, control_len;
    uint8_t head[FC_WS_HEAD_MAX];
    char control[FC_WS_CONTROL_MAX];
} fc_ws_parser;

typedef enum fc_ws_result {
    FC_WS_ERROR = -1,
    FC_WS_MORE = 0,    /* All input was consumed, and the parser needs more. */
    FC_WS_DATA = 1,    /* Message data (possibly empty) was parsed. Pass the event to fc_ws_unmask. */
    FC_WS_CONTROL = 2, /* A whole control frame was parsed. Its payload is valid until the next call. */
} fc_ws_result;

typedef struct fc_ws_event {
    /* The payload. For FC_WS_DATA, it is still masked and points into the caller's buffer. For FC_WS_CONTROL, it is
     * unmasked, is stored in the parser, and excludes any close code. */
    const char *p;
    size_t n;
    uint64_t at; /* Stream offset of p[0]. */
    uint64_t frame_at;
    uint32_t key;    /* For FC_WS_DATA events, the masking key for p[0..n), or 0 if it is not masked. */
    uint16_t code;   /* The status code of a Close frame, or FC_WS_NO_CODE if it has none. */
    uint8_t opcode;  /* For FC_WS_DATA events, the message's opcode (text or binary), even in a continuation frame. */
    bool first;      /* Whether this event contains the start of a message. */
    bool last;       /* Whether this event contains the end of a message. */
    bool frame_last; /* Whether this event contains the last bytes of its frame. */
    bool compressed; /* The message is compressed (RSV1), so fc_ws_unmask skips UTF-8 validation. */
} fc_ws_event;

void fc_ws_parser_init(fc_ws_parser *w, const fc_ws_options *options);

/* Parses p[0..n) up to the next event. *used receives the number of bytes consumed. */
fc_ws_result fc_ws_next(fc_ws_parser *w, const char *p, size_t n, size_t *used, fc_ws_event *ev);

/* Unmasks a data event into `dst`, which may be ev->p. Returns false and fails the parser if text is not valid
 * UTF-8. */
bool fc_ws_unmask(fc_ws_parser *w, const fc_ws_event *ev, char *dst);

/* Fails the parser with an error that the caller detected, such as in decompression. Returns FC_WS_ERROR. */
fc_ws_result fc_ws_fail(fc_ws_parser *w, fc_ws_error error, uint64_t at);

/* Returns whether a Close frame has been received. */
bool fc_ws_closed(const fc_ws_parser *w);
/* Returns whether no frame or message is partly received. */
bool fc_ws_at_boundary(const fc_ws_parser *w);

/* --- writing frames --- */

/* Returns whether a close code may be sent: 1000-1003, 1007-1014 or 3000-4999. */
bool fc_ws_code_valid(unsigned code);

static inline size_t fc_ws_head_size(uint64_t n, bool masked)
{
    return (n < 126 ? 2u : n < 65536 ? 4u : 10u) + (masked ? 4u : 0u);
}

/* Writes a frame header and returns its size (fc_ws_head_size). `byte0` combines the opcode, FC_WS_FIN and FC_WS_RSV1.
 * `mask` is the key in wire order, or NULL. */
size_t fc_ws_head_write(char *out, uint8_t byte0, uint64_t n, const uint32_t *mask);

/* Writes a whole frame, masked unless `mask` is NULL, and returns its size. `out` must be large enough and must not
 * overlap `p`. */
size_t fc_ws_frame_write(char *out, uint8_t byte0, const char *p, size_t n, const uint32_t *mask, fc_mask_level level);

/* A pool of unpredictable masking keys (RFC 6455 5.3, 10.3), which avoids a getrandom(2) call per frame. After a fork,
 * set `left` to 0 so that the processes do not share keys. */
typedef struct fc_ws_keys {
    uint32_t left;
    uint32_t keys[256];
} fc_ws_keys;

/* Takes the next masking key. Returns 0, or -errno if getrandom fails. */
int fc_ws_key_next(fc_ws_keys *keys, uint32_t *key);

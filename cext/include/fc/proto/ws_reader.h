/* Reassembly and decompression of WebSocket messages.
 *
 *     while ((result = fc_ws_read(&r, p, n, &used, &ev)) > 0) {
 *         ... ev.opcode, ev.p[0..ev.n): a complete, validated message or control frame
 *         p += used, n -= used
 *     }
 *
 * A single uncompressed frame that is fully buffered is unmasked in place. Other messages are assembled in the reader's
 * buffer, which message_max limits, also after decompression. To unmask into another destination, call fc_ws_next on
 * r.parser and pass only the remaining cases to fc_ws_gather.
 *
 * Invariants:
 *  1. Messages, errors and error offsets do not depend on how the input is split. An error in compressed data has the
 *  offset of its frame.
 *  2. Between messages, the reader holds at most keep_max bytes, plus the inflater's window with context takeover.
 *
 * A reader is not thread-safe. */
#pragma once

#include "fc/proto/deflate.h"
#include "fc/proto/websocket.h"

typedef struct fc_ws_reader {
    fc_ws_parser parser;
    fc_grow text; /* The payload received so far of the message that is being reassembled. */
    fc_inflater *inflater;
    /* Bytes of the current message already released by fc_ws_reader_clear. They still count toward the size limit. */
    size_t delivered;
    uint32_t keep_max;
    uint8_t bits;
    bool takeover;
    bool done; /* `text` holds a message that fc_ws_read has returned. */
} fc_ws_reader;

/* Initializes a reader that keeps at most `keep_max` buffer bytes between messages. `deflate` holds the negotiated
 * compression parameters, or is NULL. The peer is taken to be a client unless options->masking is
 * FC_WS_MASK_FORBIDDEN. */
void fc_ws_reader_init(fc_ws_reader *r, const fc_ws_options *options, const fc_deflate_params *deflate,
                       uint32_t keep_max);
void fc_ws_reader_free(fc_ws_reader *r);
/* Returns whether a newly initialized reader could take over: no message is partly received, no error or Close frame
 * has ended the stream, and no compression context must be kept. */
bool fc_ws_reader_is_stateless(const fc_ws_reader *r);

/* Parses like fc_ws_next, but returns FC_WS_DATA only for a whole, unmasked and decompressed message. ev->p may point
 * into the input, and is valid until the next call. */
fc_ws_result fc_ws_read(fc_ws_reader *r, char *p, size_t n, size_t *used, fc_ws_event *ev);

/* Appends a data event from fc_ws_next to r->text, without modifying the input. Returns false on error. Call
 * fc_ws_reader_clear after using a complete message, or after each event when streaming; the size limit still covers
 * the whole message. */
bool fc_ws_gather(fc_ws_reader *r, const fc_ws_event *ev);
void fc_ws_reader_clear(fc_ws_reader *r);

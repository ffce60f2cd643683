/* The WebSocket opening handshake (RFC 6455 section 4, RFC 7692 sections 5 and 7), without I/O.
 *
 *     fc_ws_handshake h;
 *     fc_ws_handshake_init(&h, &options);
 *     for each header: fc_ws_handshake_field(&h, name, name_len, value, value_len);
 *     error = fc_ws_validate_request(&h, is_get, minor_version);   // or fc_ws_validate_response(&h, status)
 *
 * The options list the subprotocols and compression parameters that a server supports or a client has offered.
 * Afterwards, h.protocol and h.deflate hold the negotiated values.
 *
 * A server selects the client's first supported subprotocol and first acceptable permessage-deflate offer. It skips
 * offers with unknown, repeated or invalid parameters (RFC 7692 7.1), ignores other extensions, and rejects a malformed
 * header with 400. A client rejects any response that does not match its offer.
 *
 * The caller must check Origin and Host. Duplicate subprotocols are not detected. Nothing is allocated: slices point
 * into the headers, which must outlive them. A handshake is not thread-safe. */
#ifndef FC_PROTO_WS_HANDSHAKE_H
#define FC_PROTO_WS_HANDSHAKE_H

#include "fc/base/base.h"
#include "fc/proto/deflate.h"

#define FC_WS_KEY_SIZE 24u    /* Length of Sec-WebSocket-Key, which is 16 bytes in base64. */
#define FC_WS_ACCEPT_SIZE 28u /* Length of Sec-WebSocket-Accept, which is a SHA-1 digest in base64. */
#define FC_WS_DEFLATE_TEXT_MAX 160u

typedef enum fc_ws_handshake_error {
    FC_WS_HANDSHAKE_OK = 0,
    FC_WS_NOT_GET,     /* The method is not GET (status 405). */
    FC_WS_OLD_HTTP,    /* The HTTP version is below 1.1 (status 400). */
    FC_WS_NO_UPGRADE,  /* The Upgrade or Connection header does not request WebSocket (status 426). */
    FC_WS_BAD_VERSION, /* The version is not 13. Respond with 426 and Sec-WebSocket-Version: 13. */
    FC_WS_BAD_KEY,     /* Sec-WebSocket-Key is missing, repeated, or not 16 bytes in base64 (status 400). */
    /* Sec-WebSocket-Protocol is malformed, or the server selected several subprotocols or one that was not offered. */
    FC_WS_BAD_PROTOCOLS,
    /* Sec-WebSocket-Extensions is malformed, or the server selected something that the client did not offer. */
    FC_WS_BAD_EXTENSIONS,
    FC_WS_BAD_STATUS, /* The server responded with a status other than 101. */
    FC_WS_BAD_ACCEPT, /* The server's Sec-WebSocket-Accept is missing, repeated or does not match the key. */
    FC_WS_HANDSHAKE_ERROR_COUNT
} fc_ws_handshake_error;

/* These functions return a handshake error's identifier, message and HTTP status. The status is 502 for errors that
 * only occur in a server's response. */
const char *fc_ws_handshake_error_name(fc_ws_handshake_error error);
const char *fc_ws_handshake_error_text(fc_ws_handshake_error error);
uint16_t fc_ws_handshake_error_status(fc_ws_handshake_error error);

typedef struct fc_ws_handshake_options {
    const fc_slice *protocols;
    size_t protocols_len;
    const fc_deflate_params *deflate; /* The permessage-deflate parameters, or NULL to disable compression. */
    /* For a client, the expected Sec-WebSocket-Accept value (FC_WS_ACCEPT_SIZE bytes). NULL for a server. */
    const char *accept;
    /* For a client: offer client_max_window_bits without a value, so that the server may choose it. */
    bool any_client_bits;
} fc_ws_handshake_options;

typedef struct fc_ws_handshake {
    const fc_ws_handshake_options *options;
    /* The peer's Sec-WebSocket-Key or -Accept value, and the negotiated subprotocol (a NULL slice if there is none). */
    fc_slice key, protocol;
    fc_deflate_params deflate; /* Negotiated parameters; valid only if has_deflate is set. */
    bool has_deflate;
    bool server_bits_offered; /* The response must include server_max_window_bits (RFC 7692 7.1.2.1). */
    bool client_bits_offered; /* The client offered client_max_window_bits, so the response may include it. */
    bool upgrade, connection, version;
    /* How often Sec-WebSocket-Key, -Accept, -Version and -Protocol occurred, each capped at 2. */
    uint8_t keys, accepts, versions, protocols;
    uint8_t refusal;
} fc_ws_handshake;

/* Starts a handshake. `options` is borrowed and must outlive `h`. */
void fc_ws_handshake_init(fc_ws_handshake *h, const fc_ws_handshake_options *options);
/* Processes one HTTP header. Headers unrelated to WebSocket are ignored. */
void fc_ws_handshake_field(fc_ws_handshake *h, const char *name, size_t name_len, const char *value, size_t len);
/* Validates an HTTP/1.`minor` upgrade request after all its headers have been processed. */
fc_ws_handshake_error fc_ws_validate_request(const fc_ws_handshake *h, bool is_get, unsigned minor);
/* Validates the server's response after all its headers have been processed. */
fc_ws_handshake_error fc_ws_validate_response(const fc_ws_handshake *h, unsigned status);

/* Returns whether `key` is a valid Sec-WebSocket-Key. */
bool fc_ws_key_valid(const char *key, size_t n);
/* Computes the Sec-WebSocket-Accept value for `key`, without a terminator. */
void fc_ws_accept(const char key[FC_WS_KEY_SIZE], char out[FC_WS_ACCEPT_SIZE]);
/* Encodes a random 16-byte nonce as a Sec-WebSocket-Key. */
void fc_ws_key_write(const uint8_t nonce[16], char out[FC_WS_KEY_SIZE]);

/* These functions write a server's or a client's Sec-WebSocket-Extensions value and return its length, at most
 * FC_WS_DEFLATE_TEXT_MAX. */
size_t fc_ws_deflate_response(const fc_ws_handshake *h, char *out);
size_t fc_ws_deflate_offer(const fc_ws_handshake_options *options, char *out);

/* Returns whether the string is an HTTP token (RFC 9110 5.6.2), as subprotocol names must be. */
bool fc_ws_token(const char *p, size_t n);

#endif

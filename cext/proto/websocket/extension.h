/* Parsing of Sec-WebSocket-Extensions (RFC 6455 9.1) and permessage-deflate negotiation (RFC 7692 7.1). Private to
 * cext/proto. */
#ifndef FC_PROTO_WEBSOCKET_EXTENSION_H
#define FC_PROTO_WEBSOCKET_EXTENSION_H

#include "fc/proto/ws_handshake.h"

/* Reads the first token of the next non-empty list element (RFC 9110 5.6.1). Returns false at the end, or on a syntax
 * error, which also sets *bad. */
bool fc_ws_list_token(const char **p, const char *end, fc_slice *token, bool *bad);

/* Parses one Sec-WebSocket-Extensions value and updates the handshake `h`. Returns FC_WS_HANDSHAKE_OK or
 * FC_WS_BAD_EXTENSIONS. */
fc_ws_handshake_error fc_ws_extensions_read(fc_ws_handshake *h, const char *p, size_t n);

#endif

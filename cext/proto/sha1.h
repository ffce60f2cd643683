/* SHA-1 (RFC 3174) of a short string, only for the WebSocket handshake. It must not be used for security. */
#ifndef FC_SHA1_H
#define FC_SHA1_H

#include "fc/base/base.h"

#define FC_SHA1_SIZE 20
#define FC_SHA1_INPUT_MAX 119 /* Two SHA-1 blocks minus padding. The WebSocket handshake needs only 60 bytes. */

/* Computes the SHA-1 digest of p[0..n). REQUIRES: n <= FC_SHA1_INPUT_MAX. */
void fc_sha1(const char *p, size_t n, uint8_t out[FC_SHA1_SIZE]);

#endif

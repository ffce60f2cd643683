/* MD5 (RFC 1321), for key placement compatible with memcached clients. Do not use it for security. */
#ifndef FC_BASE_MD5_H
#define FC_BASE_MD5_H

#include "fc/base/base.h"

/* Compute the MD5 digest of p[0..n) as four little-endian words. */
void fc_md5(uint32_t out[4], const void *p, size_t n);

#endif

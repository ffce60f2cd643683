/* Parser for versions 1 and 2 of HAProxy's PROXY protocol, with which a load balancer reports the client's address. */
#pragma once

#include "fc/base/addr.h"

#define FC_PROXY_PROTOCOL_MAX 4096u /* Maximum length of a header with its extensions (TLVs), as in nginx. */

/* Parse the header at the start of `p`. Returns its length, 0 if more input is needed, or -1 if it is invalid. The
 * result is never 0 for FC_PROXY_PROTOCOL_MAX bytes. Sets *source only for a complete header that has a TCP source
 * address; the header of a health check has none. Extensions are skipped. */
int fc_proxy_protocol_parse(const char *p, size_t n, fc_addr *source);

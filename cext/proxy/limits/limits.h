/* Rate and concurrency limits. */
#ifndef FC_PROXY_LIMITS_LIMITS_H
#define FC_PROXY_LIMITS_LIMITS_H

#include "proxy/exchange/exchange.h"

/* Check the limits whose keys do not depend on the identity, and then those that do. */
request_phase limit_before_auth, limit_after_auth;
/* Add the RateLimit headers. */
response_filter limit_add_headers;

#endif

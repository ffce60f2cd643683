/* Rate and concurrency limits. */
#pragma once

#include "proxy/exchange/exchange.h"

/* Check the limits whose keys do not depend on the identity, and then those that do. */
request_phase limit_before_auth, limit_after_auth;
/* Add the RateLimit headers. */
response_filter limit_add_headers;

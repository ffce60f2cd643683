/* Static files. */
#pragma once

#include "proxy/exchange/exchange.h"

/* Respond with a file, or continue if the route has an upstream for the request. */
request_phase static_serve;
/* Close all files. REQUIRES: all connections are closed. */
void static_stop(fc_proxy *proxy);

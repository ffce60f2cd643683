/* Forward auth: an HTTP service admits or denies each request. */
#pragma once

#include "proxy/exchange/exchange.h"

/* `reason` is FC_AUTH_OK, FC_AUTH_LOGIN, FC_AUTH_FORBIDDEN or FC_AUTH_UNAVAILABLE. With the first, `credential` has the
 * service's header lines. */
typedef void forward_auth_callback(fc_exchange *ex, uint32_t token, fc_auth_reason reason, fc_slice credential);

/* Suspend the exchange and ask the service, or respond with an error. `on_result` gets `token`, and may run before this
 * returns. */
void forward_auth_begin(fc_exchange *ex, const fc_forward_auth *service, forward_auth_callback *on_result,
                        uint32_t token);
/* Send the service's denial to the client, and end the exchange. */
void forward_auth_relay_denial(fc_exchange *ex);

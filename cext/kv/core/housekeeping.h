/* The periodic work of the server. */
#pragma once

#include "server.h"

/* The function of server.housekeeping, which it arms again. */
void kvs_on_housekeeping(fc_timer *timer, void *loop);

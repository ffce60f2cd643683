/* The statistics of the whole server. fc_kvserver_stats reads them. */
#pragma once

#include "server.h"

/* Resets the counters for CONFIG RESETSTAT. */
void kvs_reset_stats(server *s);

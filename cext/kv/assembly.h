/* The functions that put a server together from the core, a topology and the features. */
#pragma once

#include "kv/core/server.h"

/* Registers the features of features.c, unless that has been done. */
void kvs_load_features(void);
/* Returns a server without shards or a log, or NULL if memory is exhausted. */
server *kvs_server_new(fc_disk *disk, const fc_kv_settings *settings);

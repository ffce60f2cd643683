/* The replication role of this node in the terms of Redis. */
#pragma once

#include "kv/core/info_buffer.h"
#include "kv/core/server.h"

/* Appends the section "Replication" of INFO. */
void kvs_info_replication(server *s, info_buffer *t);

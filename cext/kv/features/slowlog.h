/* SLOWLOG: a ring buffer of recent slow commands. */
#pragma once

#include "kv/core/server.h"

/* Changes the capacity, and keeps the newest entries. */
void kvs_slowlog_resize(server *s, uint32_t max_len);

/* What CONFIG SET requirepass shares with ACL SETUSER. */
#pragma once

#include "kv/core/server.h"

/* Adds the step for ACL SETUSER to `ch`, or sets its error. */
void kvs_acl_prepare_rules(server *s, fc_slice name, const fc_slice *rules, uint32_t count, change *ch);

/* expire.h - times as commands give them. */
#ifndef FC_KV_COMMANDS_EXPIRE_H
#define FC_KV_COMMANDS_EXPIRE_H

#include <stdio.h>

#include "kv/keyspace/entry.h"

typedef enum time_unit { MILLISECONDS = 1, SECONDS = 1000 } time_unit;

/* An argument as milliseconds since 1970, which may be in the past. False: answered, also when it is too large for
 * that; the answer names the command. */
bool read_expiry(fc_slice text, time_unit unit, bool from_now, const char *command, const fc_call *call, int64_t *at_ms,
                 fc_resp_out *out);
void say_bad_expiry(fc_resp_out *out, const char *command);

#endif

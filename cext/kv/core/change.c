#include <stdlib.h>

#include "change.h"

/* It is never called, because kvs_run_command passes a change to configuration_role.apply_change. */
static int placeholder(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    abort();
}

const fc_command kvs_change_command = {
    .name = "fastcore:change", .arity = 4, .flags = FC_COMMAND_WRITES, .run = placeholder};

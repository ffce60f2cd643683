/* Parsing of inline (telnet-style) Redis commands. Private to cext/proto. */
#pragma once

#include "fc/proto/resp.h"

/* Appends an argument. Sets request->error and returns false if args_max is reached or memory is exhausted. */
bool fc_resp_request_push(fc_resp_request *request, size_t off, size_t len);

/* Split the line p[0..n), which has no line end, into request->args and set request->base. */
bool fc_resp_split_line(fc_resp_request *request, const char *p, size_t n);

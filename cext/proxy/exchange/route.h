/* Questions about a route's settings that several features ask. */
#pragma once

#include "fc/proxy/proxy.h"

static inline bool route_has_request_hook(const fc_route *route) { return route->hooks && route->hooks->request >= 0; }

typedef enum fc_edit_action { FC_ACTION_KEEP, FC_ACTION_DROP, FC_ACTION_RENAME } fc_edit_action;

/* Return whether `edits` keep, drop or rename the header or parameter `name`. Sets bit i of *seen if edit i matches,
 * and *renamed to the new name, if any. */
fc_edit_action route_edit(const fc_edits *edits, fc_slice name, uint64_t *seen, fc_slice *renamed);
/* Return what the route's transforms do with a request header of this name. */
fc_edit_action route_request_header_action(const fc_route *route, fc_slice name);

/* Return whether the route compresses this response for some clients. */
bool route_compresses(const fc_route *route, const char *base, const fc_http1_head *head);

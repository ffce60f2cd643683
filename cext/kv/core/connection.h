/* The connections of clients. */
#pragma once

#include "server.h"

/* Returns whether a client may connect. Unauthenticated ones share the connections that the others leave. */
bool kvs_client_admits(server *s, fc_addr peer, bool tls);
/* Creates a client for an accepted socket, with TLS unless `securer` is NULL. Returns 0 or -errno. On failure, the
 * caller still owns `fd`. */
int kvs_client_open(server *s, int fd, const fc_addr *peer, fc_securer *securer);

/* Accepting connections without using up the process's file descriptors.
 *
 * The kernel always assigns the lowest free descriptor number, so a limit on the numbers that a kind of connection may
 * hold reserves the higher ones for everything else. This needs no counters, covers all listeners of the process, and
 * still holds after a socket was handed to another component. With a share of 1/16 of RLIMIT_NOFILE (at most 1,024):
 *
 *   0 ............................ limit - 4 shares ........ limit - 2 shares ........ limit - 1 share ........ limit
 *   | clients and everything else | upstream connections and | admin and peer           | only storage, logs      |
 *   |                             | the users to the right   | connections, and storage | and helper processes    |
 *
 * An admin or peer listener must also keep at most one share of unauthenticated connections, so that it cannot take the
 * place of clients or upstream connections. It may borrow more if it returns them on demand, as an fc_fd_pool.
 */
#ifndef FC_NET_ACCEPT_H
#define FC_NET_ACCEPT_H

#include "fc/base/addr.h"
#include "fc/net/loop.h"

/* What a descriptor is used for. The value is the number of shares that it must leave free. */
typedef enum fc_fd_use { FC_FD_CLIENT = 4, FC_FD_UPSTREAM = 2, FC_FD_ADMIN = 1, FC_FD_PEER = 1 } fc_fd_use;

/* Return the size of one share at the current limit; at least 1. */
uint32_t fc_fd_share(void);

/* Return how many clients fit into the current limit; at least 1. If they are `proxied`, each also gets a descriptor
 * for its upstream connection, up to a total of four full-size shares. */
uint32_t fc_fd_clients_max(bool proxied);

/* Return how many upstream connections a proxy with this many `clients` may use beyond one for each; at least one
 * share. */
uint32_t fc_fd_extra_max(uint32_t clients);

/* Return whether the next descriptor that the process opens may be used in this way. */
bool fc_fd_available(fc_loop *loop, fc_fd_use use);

/* Like fc_fd_available, but never closes a pooled descriptor or counts a shortage. */
bool fc_fd_is_free(fc_loop *loop, fc_fd_use use);

/* Let fc_fd_available and fc_accept close the pool's idle descriptors instead of failing. */
void fc_fd_pool_add(fc_loop *loop, fc_fd_pool *pool);
/* Unregister a pool. May be called after the loop was freed. */
void fc_fd_pool_remove(fc_fd_pool *pool);

/* Accept one connection as a non-blocking socket with TCP_NODELAY. If it would take a reserved descriptor, reject it
 * with `rejection`. Returns the socket, or:
 *   -ECONNABORTED  this connection was rejected or has closed; more may be waiting
 *   -EAGAIN        none is waiting
 *   another error  such as -EMFILE. The listener stays readable, so the caller must stop watching it for a while. */
int fc_accept(fc_loop *loop, int listener, fc_fd_use use, const char *rejection, fc_addr *peer);

/* Send `rejection` unless it is NULL, close the accepted socket, and count it in the loop's statistics. */
void fc_reject(fc_loop *loop, int fd, const char *rejection);

#endif

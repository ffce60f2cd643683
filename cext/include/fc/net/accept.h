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
#pragma once

#include "fc/base/addr.h"
#include "fc/net/loop.h"

/* The purpose of a new file descriptor. A descriptor is granted only if the enum value times fc_fd_share() descriptors
 * stay free for more important purposes. A lower value therefore means a higher priority. */
typedef enum fc_fd_use { FC_FD_CLIENT = 4, FC_FD_UPSTREAM = 2, FC_FD_ADMIN = 1, FC_FD_PEER = 1 } fc_fd_use;

/* Return the unit in which file descriptors are reserved: 1/16 of RLIMIT_NOFILE, clamped to between 1 and 1,024. */
uint32_t fc_fd_share(void);

/* Return how many client connections RLIMIT_NOFILE allows; at least 1. If `proxied`, one more descriptor per client, up
 * to 4,096 in total, is set aside for upstream connections. */
uint32_t fc_fd_clients_max(bool proxied);

/* Return how many upstream connections a proxy with `clients` connected clients may open in addition to one per client.
 * The result is at least fc_fd_share(). */
uint32_t fc_fd_extra_max(fc_loop *loop, uint32_t clients);

/* Return whether a descriptor can be opened for `use` without taking one that is reserved for a higher priority. Closes
 * idle pooled connections if necessary. */
bool fc_fd_available(fc_loop *loop, fc_fd_use use);

/* Return whether a file descriptor can be opened for `use` right now. Unlike fc_fd_available, this neither closes idle
 * connections to free one nor updates the loop's statistics. */
bool fc_fd_is_free(fc_loop *loop, fc_fd_use use);

/* Register a pool of idle connections. When file descriptors run short, fc_fd_available and fc_accept close some of
 * those connections instead of failing. */
void fc_fd_pool_add(fc_loop *loop, fc_fd_pool *pool);
/* Unregister a pool. May be called after the loop was freed. */
void fc_fd_pool_remove(fc_fd_pool *pool);

/* Accept one connection as a non-blocking socket with TCP_NODELAY. If no descriptor is available for `use`, send the
 * text `rejection` (unless NULL) and close the connection.
 *
 * Returns the socket, -EAGAIN if no connection is waiting, or -ECONNABORTED if this one was rejected or has closed and
 * more may be waiting. After any other error, such as -EMFILE, the listener stays readable, so the caller must stop
 * watching it for a while. */
int fc_accept(fc_loop *loop, int listener, fc_fd_use use, const char *rejection, fc_addr *peer);

/* Send `rejection` unless it is NULL, close the accepted socket, and count it in the loop's statistics. */
void fc_reject(fc_loop *loop, int fd, const char *rejection);

/* A listening socket that a loop watches. Its owner keeps a list of them, and calls fc_accept when one is readable. */
typedef struct fc_listener {
    struct fc_listener *next;
    fc_io io;
    fc_loop *loop;
    void *owner;
    const void *settings;
    fc_timer retry; /* Armed during a back-off. */
    fc_task free_task;
    bool is_watched;
} fc_listener;

/* Watch a duplicate of the socket `io.fd`, and add its listener to `list`. Returns 0 or -errno.
 *
 * The caller may close its own descriptor at any time. If it has, the kernel refuses connections from the moment that
 * the listener stops accepting them, instead of queueing them and resetting them when the process exits. */
int fc_listener_add(fc_listener **list, fc_loop *loop, fc_io io, void *owner, const void *settings);
/* Resume or pause accepting. Meanwhile, new connections wait in the listen backlog. */
void fc_listener_watch(fc_listener *l, bool on);
/* Pause briefly, after fc_accept has failed with an error such as -EMFILE. */
void fc_listener_back_off(fc_listener *l);
/* Close the descriptors of `list`, and free their listeners at the end of the loop's iteration. */
void fc_listeners_close(fc_listener **list);

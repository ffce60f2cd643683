/* The sockets on which the server accepts clients. */
#include <errno.h>

#include "connection.h"
#include "fc/net/accept.h"
#include "server.h"

#define ACCEPT_BATCH 16

/* Accepts a few waiting connections, and rejects those beyond the limits. A TLS client gets no error text, because it
 * could not read one before the handshake. */
static void on_accept(fc_loop *loop, fc_io *io, uint32_t events)
{
    fc_listener *listener = FC_CONTAINER_OF(io, fc_listener, io);
    server *s = listener->owner;
    fc_securer *securer = (fc_securer *)listener->settings; /* NULL for connections without TLS. */
    const char *rejection = securer ? NULL : "-ERR max number of clients reached\r\n";
    /* fc_accept and fc_reject count rejections in the loop's statistics, from which the server's are taken below. */
    uint64_t rejected_before = loop->stats.rejected;
    for (int i = 0; i < ACCEPT_BATCH; i++) {
        fc_addr peer;
        int fd = fc_accept(loop, io->fd, FC_FD_CLIENT, rejection, &peer);
        if (fd == -ECONNABORTED)
            continue;
        if (fd < 0) {
            if (fd != -EAGAIN)
                fc_listener_back_off(listener);
            break;
        }
        s->stats.connections++;
        if (!kvs_client_admits(s, peer, securer != NULL) || kvs_client_open(s, fd, &peer, securer) < 0)
            fc_reject(loop, fd, rejection);
    }
    s->stats.refused += loop->stats.rejected - rejected_before;
}

/* Creates a client with all permissions for a socket that is already connected. Returns 0 or -errno. */
int fc_kvserver_add_client(fc_kvserver *s, int fd)
{
    int error = kvs_client_open(s, fd, &(fc_addr){0}, NULL);
    if (!error) { /* The new client is the last in the list. */
        s->access->trust(s->connections.last);
        kvs_client_update_limits(s->connections.last);
    }
    return error;
}

int fc_kvserver_listen(fc_kvserver *s, int fd, fc_securer *securer)
{
    return fc_listener_add(&s->connections.listeners, s->loop, (fc_io){.fn = on_accept, .fd = fd}, s, securer);
}

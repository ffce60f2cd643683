/* Keeps the peers from timing out this node while its event loop is in one long callback, such as a slow command.
 *
 * A thread watches the host's ticks. While they are overdue and the loop's thread is using the CPU, it sends a datagram
 * to each connected peer once per heartbeat. A process that is dead, stopped or blocked on its disk sends none.
 *
 * The connections and their TLS state belong to the loop, so the signal travels by UDP, to the port number of the
 * peer's listener. It has the magic, the sender's ID, a time that must increase, and an HMAC of those, whose key is the
 * sender's proof from the handshake of the current connection. */
#include <openssl/crypto.h>
#include <openssl/hmac.h>
#include <unistd.h>

#include "fc/base/thread.h"
#include "fc/base/varint.h"
#include "internal.h"

#define BUSY_MAX_MS 30000u /* A loop that is stuck for longer counts as hung. Redis Sentinel waits as long. */
#define SIGNED_BYTES 24u
#define SIGNAL_BYTES (SIGNED_BYTES + PROOF)

[[gnu::nonstring]] static const char MAGIC[8] = "fcbusy1\n";

typedef struct recipient {
    fc_addr addr;
    char key[PROOF];
} recipient;

static bool sign(const char *signal, const char key[PROOF], char mac[PROOF])
{
    return HMAC(EVP_sha256(), key, PROOF, (const unsigned char *)signal, SIGNED_BYTES, (unsigned char *)mac, NULL);
}

/* --- the thread --------------------------------------------------------------------------------------------------- */

static void send_signal(const host *h, const recipient *to, uint64_t now_ms)
{
    char signal[SIGNAL_BYTES];
    memcpy(signal, MAGIC, sizeof MAGIC);
    fc_put64(signal + 8, h->o.id);
    fc_put64(signal + 16, now_ms);
    struct sockaddr_storage address;
    socklen_t n = raft_socket_address(&to->addr, &address);
    int fd = socket(address.ss_family, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return;
    if (sign(signal, to->key, signal + SIGNED_BYTES))
        sendto(fd, signal, sizeof signal, 0, (struct sockaddr *)&address, n);
    close(fd);
}

static void *watch_loop(void *arg)
{
    host *h = arg;
    busy_signal *b = &h->busy;
    struct timespec cpu = {0};
    pthread_mutex_lock(&b->lock);
    while (b->running) {
        struct timespec until = fc_deadline_after(h->o.heartbeat_ms * FC_NS_PER_MS), before = cpu;
        pthread_cond_timedwait(&b->wake, &b->lock, &until);
        clock_gettime(b->loop_clock, &cpu);
        uint64_t now_ms = fc_monotonic_ns() / FC_NS_PER_MS, silent_ms = now_ms - b->ticked_ms;
        if (silent_ms <= h->o.heartbeat_ms || silent_ms > BUSY_MAX_MS || !memcmp(&cpu, &before, sizeof cpu))
            continue;
        for (size_t at = 0; at < b->recipients.len; at += sizeof(recipient))
            send_signal(h, (const recipient *)(b->recipients.p + at), now_ms);
    }
    pthread_mutex_unlock(&b->lock);
    return NULL;
}

/* --- the event loop ----------------------------------------------------------------------------------------------- */

int raft_busy_start(host *h)
{
    busy_signal *b = &h->busy;
    pthread_mutex_init(&b->lock, NULL);
    fc_cond_init_monotonic(&b->wake);
    fc_grow_init(&b->recipients, SIZE_MAX);
    b->ticked_ms = now_of(h);
    pthread_getcpuclockid(pthread_self(), &b->loop_clock);
    b->running = h->o.log.threaded;
    int error = b->running ? fc_thread_start(&b->thread, watch_loop, h) : 0;
    if (error < 0)
        b->running = false;
    return error;
}

void raft_busy_stop(host *h)
{
    busy_signal *b = &h->busy;
    if (!b->running)
        return;
    pthread_mutex_lock(&b->lock);
    b->running = false;
    pthread_cond_signal(&b->wake);
    pthread_mutex_unlock(&b->lock);
    pthread_join(b->thread, NULL);
}

void raft_busy_tick(host *h)
{
    busy_signal *b = &h->busy;
    bool was_busy = now_of(h) > b->ticked_ms + 2 * h->o.heartbeat_ms;
    pthread_mutex_lock(&b->lock);
    b->ticked_ms = now_of(h);
    b->recipients.len = 0;
    for (uint32_t i = 0; i < h->peers.len; i++) {
        const peer *p = h->peers.all[i];
        if (!p->connected)
            continue;
        recipient to = {.addr = p->addr};
        memcpy(to.key, p->link->sent_proof, PROOF);
        if (p->addr.is_ip)
            fc_grow_add(&b->recipients, (const char *)&to, sizeof to);
        if (was_busy) /* The peer's signals may still be unread. */
            raft_link_renew(p->link);
    }
    pthread_mutex_unlock(&b->lock);
    if (was_busy)
        h->stats.busy_ms = h->journal.resumed_ms = now_of(h);
}

void raft_peer_is_busy(peer *p)
{
    host *h = p->h;
    h->stats.busy_ms = now_of(h);
    for (uint32_t i = 0; i < h->groups.len; i++) {
        group *g = h->groups.all[i];
        if (!group_excludes(g, p->id))
            fc_raft_peer_busy(g->r, p->id);
    }
}

bool fc_raft_host_receive_datagram(host *h, fc_slice text)
{
    if (text.n != SIGNAL_BYTES || memcmp(text.p, MAGIC, sizeof MAGIC))
        return false;
    peer *p = raft_id_map_find(&h->peers, fc_get64(text.p + 8));
    link_t *l = p && p->connected ? p->link : NULL;
    char mac[PROOF];
    if (l && fc_get64(text.p + 16) > l->signal_ms && sign(text.p, l->received_proof, mac) &&
        !CRYPTO_memcmp(mac, text.p + SIGNED_BYTES, PROOF)) {
        l->signal_ms = fc_get64(text.p + 16);
        fc_loop_touch(h->loop);
        raft_link_renew(l);
        raft_peer_is_busy(p);
    }
    return true;
}

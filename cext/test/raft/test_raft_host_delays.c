/* Tests of what delays a peer's Raft messages: a large application message, and a busy event loop. */
#include "raft/host/internal.h"
#include "raft_hosts.h"

#define LARGE (100u << 20) /* Larger than a frame and than the send queue. */

static size_t sizes[4], received;

static void on_message(void *self, uint64_t from, fc_slice text)
{
    CHECK(received < 4 && (text.n < 251 || !memcmp(text.p, text.p + 251, text.n - 251)));
    sizes[received++ % 4] = text.n;
}

static void large_message_arrives_whole_and_in_order_or_not_at_all(void)
{
    char *text = malloc(LARGE);
    for (size_t i = 0; i < LARGE; i++)
        text[i] = (char)(i % 251);
    host_options.on_message = on_message;
    begin(2, 0);
    AWAIT(fc_raft_host_stats_of(nodes[1].h).connected && fc_raft_host_stats_of(nodes[2].h).connected);
    peer *sender = raft_id_map_find(&nodes[2].h->peers, 1);
    fc_raft_host_send(nodes[1].h, 2, (fc_slice){text, LARGE});
    AWAIT(sender->parts.len);
    raft_link_close(sender->link);
    AWAIT(sender->connected && fc_raft_host_stats_of(nodes[1].h).connected);
    fc_raft_host_send(nodes[1].h, 2, (fc_slice){text, LARGE});
    fc_raft_host_send(nodes[1].h, 2, (fc_slice){text, 1});
    AWAIT(received == 2);
    CHECK(sizes[0] == LARGE && sizes[1] == 1);
    free(text);
    end();
}

static bool accepts(host *h, const char *signal, ssize_t n)
{
    h->stats.busy_ms = 0;
    return fc_raft_host_receive_datagram(h, (fc_slice){signal, (size_t)n}) && h->stats.busy_ms;
}

static void busy_signal_cannot_be_forged_or_replayed(void)
{
    begin(2, 0);
    struct sockaddr_storage address;
    socklen_t size = raft_socket_address(&nodes[2].addr, &address);
    int fd = socket(AF_INET, SOCK_DGRAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    CHECK(bind(fd, (struct sockaddr *)&address, size) == 0);
    AWAIT(nodes[1].h->busy.recipients.len && fc_raft_host_stats_of(nodes[2].h).connected);
    char signal[100];
    ssize_t n = -1;
    for (uint64_t until = fc_monotonic_ns() + 10 * FC_NS_PER_S; n < 0 && fc_monotonic_ns() < until;)
        n = recv(fd, signal, sizeof signal, 0); /* This spins, and so keeps the loop busy. */
    CHECK(n > 0);
    for (ssize_t i = 0; i < n; i++) {
        signal[i] ^= 1;
        CHECK(!accepts(nodes[2].h, signal, n));
        signal[i] ^= 1;
    }
    CHECK(accepts(nodes[2].h, signal, n) && !accepts(nodes[2].h, signal, n));
    close(fd);
    end();
}

int main(void)
{
    large_message_arrives_whole_and_in_order_or_not_at_all();
    busy_signal_cannot_be_forged_or_replayed();
    return check_done("raft_host_delays");
}

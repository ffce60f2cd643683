/* Tests of peer connections: authentication, malformed input, reconnects, snapshot transfer and idle traffic. */
#include <sys/resource.h>

#include "fc/net/tls.h"
#include "raft/host/internal.h"
#include "raft_hosts.h"
#include "test/support/certificates.h"

/* --- authentication ----------------------------------------------------------------------------------------------- */

static bool is_connected(uint64_t a, uint64_t b)
{
    fc_raft_peer_status s;
    return fc_raft_host_next_peer(nodes[a].h, b - 1, &s) && s.id == b && s.connected;
}

static uint64_t refused(uint64_t id) { return fc_raft_host_stats_of(nodes[id].h).refused; }

static void node_with_wrong_secret_is_rejected(void)
{
    fc_raft_host_options right = host_options;
    begin(3, 1);
    AWAIT(is_connected(1, 2) && is_connected(1, 3) && is_connected(2, 3));
    stop(3, false);
    strcpy(host_options.secret, "wrong secret");
    start(3);
    host_options = right;
    AWAIT(refused(3) > 2);
    fc_raft_peer_status s;
    CHECK(fc_raft_host_next_peer(nodes[1].h, 2, &s) && !s.connected && s.last_error);
    CHECK(!is_connected(3, 1) && !is_connected(3, 2));
    AWAIT(write_one(1, 1));
    run_for(50);
    CHECK(nodes[3].owners[1].applied_state.count == 0);
    stop(3, false);
    start(3);
    AWAIT(have_all(1, 1));
    end();
}

static const char NO_CLUSTER[FC_RAFT_CLUSTER_ID], OURS[FC_RAFT_CLUSTER_ID] = "ours",
                                                  THEIRS[FC_RAFT_CLUSTER_ID] = "theirs";

static bool reports(uint64_t node, uint64_t other, const char *reason)
{
    fc_raft_peer_status s;
    return fc_raft_host_next_peer(nodes[node].h, other - 1, &s) && s.last_error && strstr(s.last_error, reason);
}

static void node_of_another_cluster_is_refused(void)
{
    begin(3, 1);
    for (uint64_t id = 1; id <= 2; id++)
        fc_raft_host_set_cluster_id(nodes[id].h, OURS);
    AWAIT(reports(1, 3, "has not joined"));
    fc_raft_host_set_cluster_id(nodes[3].h, THEIRS);
    AWAIT(reports(1, 3, "different cluster") && reports(3, 1, "different cluster"));
    AWAIT(write_one(1, 1));
    run_for(50);
    CHECK(!is_connected(3, 1) && !is_connected(3, 2) && nodes[3].owners[1].applied_state.count == 0);
    fc_raft_host_set_cluster_id(nodes[3].h, OURS);
    AWAIT(have_all(1, 1));
    end();
}

static void member_whose_messages_are_ignored_does_not_count_toward_a_quorum(void)
{
    begin(3, 1);
    AWAIT(write_one(1, 1));
    AWAIT(have_all(1, 1));
    stop(2, false);
    CHECK(fc_raft_group_exclude(nodes[1].owners[1].g, 3) == 0);
    AWAIT(!leader_of(1));
    run_for(5 * host_options.election_ms);
    CHECK(!leader_of(1));
    start(2);
    AWAIT(leader_of(1));
    end();
}

static int dial(uint64_t id)
{
    struct sockaddr_in in = {
        .sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK), .sin_port = htons(nodes[id].addr.port)};
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    CHECK(connect(fd, (struct sockaddr *)&in, sizeof in) == 0);
    return fd;
}

/* Receive exactly `n` bytes. Returns false if the node closed the connection. */
static bool receive_exact(int fd, char *p, size_t n)
{
    ssize_t got = -1;
    AWAIT((got = recv(fd, p, n, MSG_DONTWAIT | MSG_PEEK)) >= (ssize_t)n || got == 0 || (got < 0 && errno != EAGAIN));
    return got > 0 && recv(fd, p, n, 0) == (ssize_t)n;
}

/* Connect to node 1 as node 4 and authenticate with `secret`. Returns the socket. */
static int connect_as_peer(const char *secret, handshake *shake)
{
    int fd = dial(1);
    char proof[PROOF];
    CHECK(raft_hello_write(shake->initiator, 4, 1, NO_CLUSTER) == 0);
    CHECK(send(fd, shake->initiator, HELLO, 0) == HELLO);
    CHECK(receive_exact(fd, shake->responder, HELLO));
    CHECK(raft_proof_write(shake, secret, true, proof));
    CHECK(send(fd, proof, PROOF, 0) == PROOF);
    return fd;
}

/* The peer's timeout may be much shorter than this node's, which is longer than the test waits. */
static void keepalives_do_not_depend_on_the_election_timeout(void)
{
    fc_raft_host_options usual = host_options;
    host_options.election_ms = 3600 * 1000;
    begin(1, 1);
    handshake shake;
    char text[PROOF + FRAME_HEAD];
    int fd = connect_as_peer(host_options.secret, &shake);
    CHECK(receive_exact(fd, text, sizeof text));
    close(fd);
    host_options = usual;
    end();
}

/* After a power cut the old connection is silent, but not closed. */
static void restarted_peer_replaces_its_stale_connection(void)
{
    fc_raft_host_options usual = host_options;
    host_options.election_ms = 3600 * 1000;
    begin(1, 1);
    handshake shake;
    char proof[PROOF];
    struct sockaddr_in in = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof in;
    int listener = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0), old = -1;
    CHECK(bind(listener, (struct sockaddr *)&in, size) == 0 &&
          getsockname(listener, (struct sockaddr *)&in, &size) == 0);
    fc_addr addr = nodes[1].addr;
    addr.port = ntohs(in.sin_port);
    CHECK(listen(listener, 1) == 0 && fc_raft_host_peer(nodes[1].h, 4, &addr) == 0);
    AWAIT(old >= 0 || (old = accept(listener, NULL, NULL)) >= 0);
    CHECK(receive_exact(old, shake.initiator, HELLO) && raft_hello_write(shake.responder, 4, 1, NO_CLUSTER) == 0);
    CHECK(send(old, shake.responder, HELLO, 0) == HELLO && receive_exact(old, proof, PROOF));
    CHECK(raft_proof_write(&shake, host_options.secret, false, proof) && send(old, proof, PROOF, 0) == PROOF);
    AWAIT(is_connected(1, 4));

    run_for(1200);
    int fd = connect_as_peer(host_options.secret, &shake);
    CHECK(receive_exact(fd, proof, PROOF));
    close(fd);
    close(old);
    close(listener);
    host_options = usual;
    end();
}

/* Node 1 does not know node 2's address, so node 2 has to connect after a delay. */
static void reconnecting_does_not_wait_for_a_long_election_timeout(void)
{
    fc_raft_host_options usual = host_options;
    host_options.election_ms = 3600 * 1000;
    begin(2, 1);
    AWAIT(is_connected(1, 2) && is_connected(2, 1));
    fc_raft_host_drop_peer(nodes[1].h, 2);
    AWAIT(is_connected(1, 2));
    host_options = usual;
    end();
}

static void node_sends_nothing_derived_from_the_cluster_secret_to_unauthenticated_clients(void)
{
    begin(1, 1);
    handshake shake;
    char text[HELLO] = "GET / HTTP/1.1\r\n\r\n", proof[PROOF];
    uint64_t before = refused(1);

    int fd = dial(1);
    CHECK(send(fd, text, sizeof text, 0) == sizeof text);
    CHECK(!receive_exact(fd, text, 1));
    close(fd);

    fd = dial(1); /* This hello is addressed to a different node. */
    CHECK(raft_hello_write(text, 4, 2, NO_CLUSTER) == 0 && send(fd, text, HELLO, 0) == HELLO);
    CHECK(!receive_exact(fd, text, 1));
    close(fd);

    fd = connect_as_peer("corrupt secret",
                         &shake); /* The node must send no proof that would allow a dictionary attack. */
    CHECK(!receive_exact(fd, proof, 1));
    close(fd);
    CHECK(refused(1) == before + 3);

    int idle[100]; /* Idle unauthenticated connections must not lock out real peers. */
    for (int i = 0; i < 100; i++) {
        idle[i] = dial(1);
        run_for(1);
    }
    fd = connect_as_peer(host_options.secret, &shake);
    for (int i = 0; i < 100; i++)
        close(idle[i]);
    CHECK(receive_exact(fd, proof, PROOF) && raft_proof_verify(&shake, host_options.secret, false, proof));
    /* A proof cannot be reflected to its sender. */
    CHECK(!raft_proof_verify(&shake, host_options.secret, true, proof));
    AWAIT(is_connected(1, 4));
    close(fd);
    AWAIT(!is_connected(1, 4));
    end();
}

/* An authenticated peer sends random frames. */
static void malformed_frames_close_the_connection(void)
{
    begin(1, 1);
    AWAIT(leader_of(1));
    uint64_t rng = check_seed(7);
    for (int round = 0; round < 300; round++) {
        handshake shake;
        char proof[PROOF], content[64];
        int fd = connect_as_peer(host_options.secret, &shake);
        CHECK(receive_exact(fd, proof, PROOF));
        fc_grow frame;
        fc_grow_init(&frame, SIZE_MAX);
        size_t at, n = fc_hash_next(&rng) % sizeof content;
        for (size_t i = 0; i < n; i++)
            content[i] = (char)(fc_hash_next(&rng) % (i < 4 ? 4 : 256));
        CHECK(raft_frame_begin(&frame, (uint8_t)(fc_hash_next(&rng) % 7), &at) && fc_grow_add(&frame, content, n));
        raft_frame_end(&frame, at);
        if (round % 10 == 0)
            frame.p[fc_hash_next(&rng) % frame.len] ^= 16;
        CHECK(send(fd, frame.p, frame.len, 0) == (ssize_t)frame.len);
        free(frame.p);
        shutdown(fd, SHUT_WR);
        while (receive_exact(fd, proof, 1))
            ;
        close(fd);
    }
    CHECK(refused(1) > 100);
    uint64_t before = refused(1);
    for (int flipped = 0; flipped < 2; flipped++) { /* Send a valid keepalive, then one with a bad checksum. */
        handshake shake;
        char proof[PROOF];
        int fd = connect_as_peer(host_options.secret, &shake);
        CHECK(receive_exact(fd, proof, PROOF));
        fc_grow frame;
        fc_grow_init(&frame, SIZE_MAX);
        CHECK(raft_frame_write(&frame, FRAME_MESSAGES, NULL, 0, (fc_slice){0}));
        frame.p[4] ^= (char)flipped;
        CHECK(send(fd, frame.p, frame.len, 0) == (ssize_t)frame.len);
        free(frame.p);
        shutdown(fd, SHUT_WR);
        CHECK(!receive_exact(fd, proof, 1));
        close(fd);
        CHECK(refused(1) == before + (uint64_t)flipped);
    }
    CHECK(write_one(1, 1));
    AWAIT(have_all(1, 1));
    end();
}

/* --- TLS ---------------------------------------------------------------------------------------------------------- */

static fc_tls *tls_of(const identity *authority, const identity *leaf, bool server)
{
    char why[FC_TLS_ERROR_MAX];
    fc_tls_options options = {.server = server,
                              .verify = FC_TLS_VERIFY_REQUIRED,
                              .ca_certs = authority->cert_pem,
                              .ca_certs_len = strlen(authority->cert_pem)};
    fc_tls *tls = fc_tls_new(&options, why);
    CHECK(tls && fc_tls_add_certificate(tls, leaf->cert_pem, strlen(leaf->cert_pem), leaf->key_pem,
                                        strlen(leaf->key_pem), why) == 0);
    return tls;
}

/* With mutual TLS, a node needs a certificate from the cluster's CA in addition to the secret. */
static void mutual_tls_accepts_only_certificates_from_the_ca(void)
{
    static identity authority, leaf, forged;
    make_identity(&authority, "nodes", NULL, NULL, 3600);
    make_identity(&leaf, "node", "IP:127.0.0.1", &authority, 3600);
    make_identity(&forged, "node", "IP:127.0.0.1", NULL, 3600);
    fc_tls_slot outgoing, incoming;
    fc_tls_slot_init(&outgoing);
    fc_tls_slot_init(&incoming);
    fc_tls_slot_set(&outgoing, tls_of(&authority, &leaf, false));
    fc_tls_slot_set(&incoming, tls_of(&authority, &leaf, true));
    host_options.outgoing = &outgoing.securer;
    host_options.incoming = &incoming.securer;
    begin(2, 1);
    AWAIT(leader_of(1));
    for (uint64_t i = 0; i < 5000; i++)
        CHECK(write_one(1, i));
    AWAIT(have_all(1, 5000));
    stop(1, false);
    fc_tls_slot_set(&outgoing, tls_of(&authority, &forged, false));
    start(1);
    fc_raft_peer_status s;
    AWAIT(fc_raft_host_next_peer(nodes[1].h, 1, &s) && s.last_error && !s.connected);
    CHECK(fc_tls_slot_stats(&incoming).failed > 0 && !is_connected(2, 1));
    host_options.outgoing = host_options.incoming = NULL;
    end();
    fc_tls_slot_set(&outgoing, NULL);
    fc_tls_slot_set(&incoming, NULL);
    free_identity(&authority);
    free_identity(&leaf);
    free_identity(&forged);
}

/* --- snapshots ---------------------------------------------------------------------------------------------------- */

/* Start three voters with compacted logs and add a fourth node as a learner. Returns the leader's ID. */
static uint64_t begin_with_newcomer(void)
{
    host_options.retained_bytes = 1;
    begin(3, 1);
    AWAIT(leader_of(1));
    for (uint64_t i = 0; i < 100; i++)
        CHECK(write_one(1, i));
    AWAIT(have_all(1, 100));
    for (uint64_t id = 1; id <= 3; id++)
        take_snapshot(&nodes[id].owners[1]);
    run_for(50);
    fc_raft_members initial = members_of_all, four = members_of_all;
    members_of_all.len = 0;
    start(4);
    members_of_all = initial;
    four.all[four.len++] = (fc_raft_member){4, FC_RAFT_LEARNER};
    uint64_t leader = leader_of(1);
    CHECK(fc_raft_group_change(nodes[leader].owners[1].g, &four) == 0);
    host_options.retained_bytes = 0;
    return leader;
}

static void interrupted_snapshot_transfer_resumes(void)
{
    host_options.snapshot_bytes_per_s = 1 << 19; /* At this rate, a snapshot takes 250 ms. */
    uint64_t leader = begin_with_newcomer();
    owner *o = &nodes[4].owners[1];
    AWAIT(o->received_bytes > 0);
    CHECK(o->received_bytes < sizeof(applied_state));
    uint64_t connected = fc_raft_host_stats_of(nodes[4].h).connected;
    fc_raft_host_drop_peer(nodes[4].h, leader);
    AWAIT(fc_raft_host_stats_of(nodes[4].h).connected < connected);
    set_peer_addresses();
    AWAIT(have_all(1, 100));
    CHECK(o->snapshots_begun == 1 && o->snapshots_installed == 1 && nodes[leader].owners[1].snapshots_opened == 2);
    host_options.snapshot_bytes_per_s = 0;
    end();
}

/* The receiver is slow to load the snapshot. */
static void slow_snapshot_transfer_is_not_restarted_and_causes_no_leader_change(void)
{
    defer_restore = true;
    uint64_t leader = begin_with_newcomer();
    owner *o = &nodes[4].owners[1];
    AWAIT(o->receive_complete);
    CHECK(write_one(1, 7));
    run_for(400); /* More than two election timeouts. */
    CHECK(o->snapshots_begun == 1 && o->applied_state.count == 0 && leader_of(1) == leader);
    restore(o);
    AWAIT(have_all(1, 101));
    defer_restore = false;
    end();
}

/* --- application messages ----------------------------------------------------------------------------------------- */

static uint64_t senders;
static char received[64];

static void on_message(void *owner, uint64_t from, fc_slice text)
{
    senders = senders * 10 + from;
    strncat(received, text.p, text.n);
}

static void application_messages_reach_one_or_all_peers(void)
{
    host_options.on_message = on_message;
    begin(3, 1);
    AWAIT(fc_raft_host_stats_of(nodes[2].h).connected == 2);
    fc_raft_host_send(nodes[2].h, 3, (fc_slice){"one", 3});
    fc_raft_host_send(nodes[2].h, 7, (fc_slice){"nobody", 6});
    AWAIT(senders == 2);
    fc_raft_host_send(nodes[2].h, 0, (fc_slice){" all", 4});
    AWAIT(senders == 222);
    CHECK(!strcmp(received, "one all all"));
    host_options.on_message = NULL;
    end();
}

/* --- hundreds of groups ------------------------------------------------------------------------------------------- */

static uint64_t cpu_us(void)
{
    struct rusage u;
    getrusage(RUSAGE_SELF, &u);
    return (uint64_t)(u.ru_utime.tv_sec + u.ru_stime.tv_sec) * 1000000 +
           (uint64_t)(u.ru_utime.tv_usec + u.ru_stime.tv_usec);
}

static bool all_led(void)
{
    for (uint64_t number = 1; number <= GROUPS; number++)
        if (!leader_of(number))
            return false;
    return true;
}

static void idle_groups_batch_heartbeats_and_write_nothing(void)
{
    fc_raft_host_options usual = host_options;
    host_options.heartbeat_ms = 100;
    host_options.election_ms = 1000;
    begin(3, GROUPS);
    AWAIT(all_led());
    run_for(200);
    fc_raft_host_stats before = {0}, after = {0};
    uint64_t cpu = cpu_us();
    for (uint64_t id = 1; id <= 3; id++) {
        fc_raft_host_stats s = fc_raft_host_stats_of(nodes[id].h);
        before.messages_out += s.messages_out, before.frames_out += s.frames_out, before.bytes_out += s.bytes_out;
        before.saves += s.saves;
    }
    run_for(1000);
    cpu = cpu_us() - cpu;
    for (uint64_t id = 1; id <= 3; id++) {
        fc_raft_host_stats s = fc_raft_host_stats_of(nodes[id].h);
        after.messages_out += s.messages_out, after.frames_out += s.frames_out, after.bytes_out += s.bytes_out;
        after.saves += s.saves;
    }
    uint64_t messages = after.messages_out - before.messages_out, frames = after.frames_out - before.frames_out;
    printf("raft_host: %u idle groups on three nodes, in a second: %lu messages of %lu bytes in %lu frames, %lu us\n",
           GROUPS, (unsigned long)messages, (unsigned long)((after.bytes_out - before.bytes_out) / (messages + 1)),
           (unsigned long)frames, (unsigned long)cpu);
    CHECK(messages < 12 * 4 * GROUPS);
    CHECK(frames < 400);
    CHECK(after.saves == before.saves);
    host_options = usual;
    end();
}

int main(void)
{
    node_with_wrong_secret_is_rejected();
    node_of_another_cluster_is_refused();
    member_whose_messages_are_ignored_does_not_count_toward_a_quorum();
    keepalives_do_not_depend_on_the_election_timeout();
    restarted_peer_replaces_its_stale_connection();
    reconnecting_does_not_wait_for_a_long_election_timeout();
    node_sends_nothing_derived_from_the_cluster_secret_to_unauthenticated_clients();
    malformed_frames_close_the_connection();
    mutual_tls_accepts_only_certificates_from_the_ca();
    interrupted_snapshot_transfer_resumes();
    slow_snapshot_transfer_is_not_restarted_and_causes_no_leader_change();
    application_messages_reach_one_or_all_peers();
    idle_groups_batch_heartbeats_and_write_nothing();
    return check_done("raft_host_peers");
}

/* Hosts and who connects to them: strangers, garbage, breaks, copies that are interrupted; and what hundreds of groups
 * cost that have nothing to do. */
#include <sys/resource.h>

#include "fc/net/tls.h"
#include "raft/host/internal.h"
#include "raft_hosts.h"
#include "test/support/certificates.h"

/* --- strangers ---------------------------------------------------------------------------------------------------- */

static bool is_connected(uint64_t a, uint64_t b)
{
    fc_raft_peer_status s;
    return fc_raft_host_next_peer(nodes[a].h, b - 1, &s) && s.id == b && s.connected;
}

static uint64_t refused(uint64_t id) { return fc_raft_host_stats_of(nodes[id].h).refused; }

static void another_secret_stays_outside(void)
{
    fc_raft_host_options right = host_options;
    begin(3, 1);
    AWAIT(is_connected(1, 2) && is_connected(1, 3) && is_connected(2, 3));
    stop(3, false);
    strcpy(host_options.secret, "among others");
    start(3);
    host_options = right;
    AWAIT(refused(3) > 2);
    fc_raft_peer_status s;
    CHECK(fc_raft_host_next_peer(nodes[1].h, 2, &s) && !s.connected && s.trouble);
    CHECK(!is_connected(3, 1) && !is_connected(3, 2));
    AWAIT(write_one(1, 1));
    run_for(50);
    CHECK(nodes[3].owners[1].effects.count == 0);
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
    return fc_raft_host_next_peer(nodes[node].h, other - 1, &s) && s.trouble && strstr(s.trouble, reason);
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
    CHECK(!is_connected(3, 1) && !is_connected(3, 2) && nodes[3].owners[1].effects.count == 0);
    fc_raft_host_set_cluster_id(nodes[3].h, OURS);
    AWAIT(have_all(1, 1));
    end();
}

static void excluded_member_neither_votes_nor_leads(void)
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

/* So many bytes of what the node says. False: it has closed. */
static bool hear(int fd, char *p, size_t n)
{
    ssize_t got = -1;
    AWAIT((got = recv(fd, p, n, MSG_DONTWAIT | MSG_PEEK)) >= (ssize_t)n || got == 0 || (got < 0 && errno != EAGAIN));
    return got > 0 && recv(fd, p, n, 0) == (ssize_t)n;
}

/* Node 1 is told that node 4 is here, by somebody who knows the secret, or thinks so. */
static int pretend(const char *secret, handshake *shake)
{
    int fd = dial(1);
    char proof[PROOF];
    CHECK(hello_write(shake->caller, 4, 1, NO_CLUSTER) == 0);
    CHECK(send(fd, shake->caller, HELLO, 0) == HELLO);
    CHECK(hear(fd, shake->called, HELLO));
    CHECK(proof_write(shake, secret, true, proof));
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
    int fd = pretend(host_options.secret, &shake);
    CHECK(hear(fd, text, sizeof text));
    close(fd);
    host_options = usual;
    end();
}

/* After a power cut the old connection is silent, but not closed. */
static void restarted_peer_replaces_its_silent_connection(void)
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
    CHECK(hear(old, shake.caller, HELLO) && hello_write(shake.called, 4, 1, NO_CLUSTER) == 0);
    CHECK(send(old, shake.called, HELLO, 0) == HELLO && hear(old, proof, PROOF));
    CHECK(proof_write(&shake, host_options.secret, false, proof) && send(old, proof, PROOF, 0) == PROOF);
    AWAIT(is_connected(1, 4));

    run_for(1200);
    int fd = pretend(host_options.secret, &shake);
    CHECK(hear(fd, proof, PROOF));
    close(fd);
    close(old);
    close(listener);
    host_options = usual;
    end();
}

/* Node 1 does not know node 2's address, so node 2 has to call after a delay. */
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

static void strangers_learn_nothing(void)
{
    begin(1, 1);
    handshake shake;
    char text[HELLO] = "GET / HTTP/1.1\r\n\r\n", proof[PROOF];
    uint64_t before = refused(1);

    int fd = dial(1);
    CHECK(send(fd, text, sizeof text, 0) == sizeof text);
    CHECK(!hear(fd, text, 1));
    close(fd);

    fd = dial(1); /* who wants somebody else */
    CHECK(hello_write(text, 4, 2, NO_CLUSTER) == 0 && send(fd, text, HELLO, 0) == HELLO);
    CHECK(!hear(fd, text, 1));
    close(fd);

    fd = pretend("among othersss", &shake); /* he gets no proof that he could try secrets on */
    CHECK(!hear(fd, proof, 1));
    close(fd);
    CHECK(refused(1) == before + 3);

    int idle[100]; /* they say nothing, and keep nobody out */
    for (int i = 0; i < 100; i++) {
        idle[i] = dial(1);
        run_for(1);
    }
    fd = pretend(host_options.secret, &shake);
    for (int i = 0; i < 100; i++)
        close(idle[i]);
    CHECK(hear(fd, proof, PROOF) && proof_holds(&shake, host_options.secret, false, proof));
    CHECK(!proof_holds(&shake, host_options.secret, true, proof)); /* nor can one be sent back */
    AWAIT(is_connected(1, 4));
    close(fd);
    AWAIT(!is_connected(1, 4));
    end();
}

/* Somebody who has the secret and has gone mad. */
static void garbage_ends_the_connection(void)
{
    begin(1, 1);
    AWAIT(leader_of(1));
    uint64_t chance = 7;
    for (int round = 0; round < 300; round++) {
        handshake shake;
        char proof[PROOF], content[64];
        int fd = pretend(host_options.secret, &shake);
        CHECK(hear(fd, proof, PROOF));
        fc_grow frame;
        fc_grow_init(&frame, SIZE_MAX);
        size_t at, n = fc_hash_next(&chance) % sizeof content;
        for (size_t i = 0; i < n; i++)
            content[i] = (char)(fc_hash_next(&chance) % (i < 4 ? 4 : 256));
        CHECK(frame_begin(&frame, (uint8_t)(fc_hash_next(&chance) % 7), &at) && fc_grow_add(&frame, content, n));
        frame_end(&frame, at);
        if (round % 10 == 0)
            frame.p[fc_hash_next(&chance) % frame.len] ^= 16;
        CHECK(send(fd, frame.p, frame.len, 0) == (ssize_t)frame.len);
        free(frame.p);
        shutdown(fd, SHUT_WR);
        while (hear(fd, proof, 1))
            ;
        close(fd);
    }
    CHECK(refused(1) > 100);
    uint64_t before = refused(1);
    for (int flipped = 0; flipped < 2; flipped++) { /* a sign of life, and one that was damaged on its way */
        handshake shake;
        char proof[PROOF];
        int fd = pretend(host_options.secret, &shake);
        CHECK(hear(fd, proof, PROOF));
        fc_grow frame;
        fc_grow_init(&frame, SIZE_MAX);
        CHECK(frame_write(&frame, FRAME_MESSAGES, NULL, 0, (fc_slice){0}));
        frame.p[4] ^= (char)flipped;
        CHECK(send(fd, frame.p, frame.len, 0) == (ssize_t)frame.len);
        free(frame.p);
        shutdown(fd, SHUT_WR);
        CHECK(!hear(fd, proof, 1));
        close(fd);
        CHECK(refused(1) == before + (uint64_t)flipped);
    }
    CHECK(write_one(1, 1));
    AWAIT(have_all(1, 1));
    end();
}

/* --- TLS ---------------------------------------------------------------------------------------------------------- */

static fc_tls *tls_of(const identity *authority, const identity *shown, bool server)
{
    char why[FC_TLS_WHY_MAX];
    fc_tls_options options = {.server = server,
                              .verify = FC_TLS_VERIFY_REQUIRED,
                              .authorities = authority->cert_pem,
                              .authorities_len = strlen(authority->cert_pem)};
    fc_tls *tls = fc_tls_new(&options, why);
    CHECK(tls && fc_tls_add_certificate(tls, shown->cert_pem, strlen(shown->cert_pem), shown->key_pem,
                                        strlen(shown->key_pem), why) == 0);
    return tls;
}

/* All nodes show a certificate of one authority; the secret alone is not enough then. */
static void nodes_talk_by_tls(void)
{
    static identity authority, shown, forged;
    make_identity(&authority, "nodes", NULL, NULL, 3600);
    make_identity(&shown, "node", "IP:127.0.0.1", &authority, 3600);
    make_identity(&forged, "node", "IP:127.0.0.1", NULL, 3600);
    fc_tls_slot outgoing, incoming;
    fc_tls_slot_init(&outgoing);
    fc_tls_slot_init(&incoming);
    fc_tls_slot_set(&outgoing, tls_of(&authority, &shown, false));
    fc_tls_slot_set(&incoming, tls_of(&authority, &shown, true));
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
    AWAIT(fc_raft_host_next_peer(nodes[1].h, 1, &s) && s.trouble && !s.connected);
    CHECK(fc_tls_slot_stats(&incoming).failed > 0 && !is_connected(2, 1));
    host_options.outgoing = host_options.incoming = NULL;
    end();
    fc_tls_slot_set(&outgoing, NULL);
    fc_tls_slot_set(&incoming, NULL);
    free_identity(&authority);
    free_identity(&shown);
    free_identity(&forged);
}

/* --- copies ------------------------------------------------------------------------------------------------------- */

/* A group of three whose first entries are gone, and a fourth node that is to learn it. Who leads. */
static uint64_t begin_with_newcomer(void)
{
    host_options.kept_bytes = 1;
    begin(3, 1);
    AWAIT(leader_of(1));
    for (uint64_t i = 0; i < 100; i++)
        CHECK(write_one(1, i));
    AWAIT(have_all(1, 100));
    for (uint64_t id = 1; id <= 3; id++)
        make_copy(&nodes[id].owners[1]);
    run_for(50);
    fc_raft_members founders = members_of_all, four = members_of_all;
    members_of_all.len = 0;
    start(4);
    members_of_all = founders;
    four.all[four.len++] = (fc_raft_member){4, FC_RAFT_LEARNER};
    uint64_t leader = leader_of(1);
    CHECK(fc_raft_group_change(nodes[leader].owners[1].g, &four) == 0);
    host_options.kept_bytes = 0;
    return leader;
}

static void interrupted_copy_goes_on(void)
{
    host_options.copy_bytes_max = 1 << 19; /* a quarter of a second for one */
    uint64_t leader = begin_with_newcomer();
    owner *o = &nodes[4].owners[1];
    AWAIT(o->taken_bytes > 0);
    CHECK(o->taken_bytes < sizeof(effects));
    uint64_t connected = fc_raft_host_stats_of(nodes[4].h).connected;
    fc_raft_host_drop_peer(nodes[4].h, leader);
    AWAIT(fc_raft_host_stats_of(nodes[4].h).connected < connected);
    tell_addresses();
    AWAIT(have_all(1, 100));
    CHECK(o->copies_begun == 1 && o->copies_taken == 1 && nodes[leader].owners[1].copies_given == 2);
    host_options.copy_bytes_max = 0;
    end();
}

/* One has no bytes yet when he is asked, the other needs long to make use of what he got; the group goes on. */
static void owners_take_their_time(void)
{
    owners_are_busy = owners_load_later = true;
    uint64_t leader = begin_with_newcomer();
    owner *o = &nodes[4].owners[1];
    AWAIT(o->copies_begun == 1);
    run_for(100);
    CHECK(o->taken_bytes == 0);
    owners_are_busy = false;
    fc_raft_group_copy_ready(nodes[leader].owners[1].g);
    AWAIT(o->has_whole);
    CHECK(write_one(1, 7));
    run_for(400); /* two elections */
    CHECK(o->copies_begun == 1 && o->effects.count == 0 && leader_of(1) == leader);
    restore(o);
    AWAIT(have_all(1, 101));
    owners_load_later = false;
    end();
}

/* --- what is no group's affair ------------------------------------------------------------------------------------ */

static uint64_t told_by;
static char heard[64];

static void on_told(void *owner, uint64_t from, fc_slice text)
{
    (void)owner;
    told_by = told_by * 10 + from;
    strncat(heard, text.p, text.n);
}

static void nodes_tell_each_other(void)
{
    host_options.told = on_told;
    begin(3, 1);
    AWAIT(fc_raft_host_stats_of(nodes[2].h).connected == 2);
    fc_raft_host_tell(nodes[2].h, 3, (fc_slice){"one", 3});
    fc_raft_host_tell(nodes[2].h, 7, (fc_slice){"nobody", 6});
    AWAIT(told_by == 2);
    fc_raft_host_tell(nodes[2].h, 0, (fc_slice){" all", 4});
    AWAIT(told_by == 222);
    CHECK(!strcmp(heard, "one all all"));
    host_options.told = NULL;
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

static void idle_groups_cost_little(void)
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
    another_secret_stays_outside();
    node_of_another_cluster_is_refused();
    excluded_member_neither_votes_nor_leads();
    keepalives_do_not_depend_on_the_election_timeout();
    restarted_peer_replaces_its_silent_connection();
    reconnecting_does_not_wait_for_a_long_election_timeout();
    strangers_learn_nothing();
    garbage_ends_the_connection();
    nodes_talk_by_tls();
    interrupted_copy_goes_on();
    owners_take_their_time();
    nodes_tell_each_other();
    idle_groups_cost_little();
    return check_done("raft_host_peers");
}

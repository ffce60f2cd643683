/* Tests replicated mode in situations that need exact timing. Each node has its own event loop, so that it can be
 * paused, and time is simulated. */
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "fc/storage/disk_sim.h"
#include "kv/topology/replicated/forward.h"
#include "kv/topology/replicated/relay.h"
#include "test/support/check.h"

#define listener raft_listener /* The server has a type of the same name. */
#include "raft/host/internal.h"

#define NODES 3u
#define ELECTION_MS 800u
#define PATIENCE_MS 60000u
#define CLIENTS_MAX 8u
/* Tests run this script once beforehand, because its first run logs it for the other nodes, which is a write. */
#define READ_SCRIPT "EVAL \"return redis.call('get', 'k')\" 0"
#define MESSAGE(digit) "*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\n" digit "\r\n"

typedef struct node {
    fc_loop *loop;
    fc_disk *disk;
    server *s;
    int client_fd, peer_fd;
    int64_t skew_ms;
    bool paused;
} node;

static node nodes[NODES], *leader, *follower, *other;
static int clients[CLIENTS_MAX];
static uint32_t client_count;

/* --- simulation --------------------------------------------------------------------------------------------------- */

/* Far ahead of the kernel's monotonic clock, so that the log's thread never syncs because of a timer. */
static _Atomic int64_t now_ms = 1700000000000;
static _Thread_local int64_t skew_ms;

int clock_gettime(clockid_t clock, struct timespec *t)
{
    int64_t ms = now_ms + (clock == CLOCK_REALTIME ? skew_ms : 0);
    *t = (struct timespec){ms / 1000, ms % 1000 * 1000000};
    return 0;
}

static void run_node(node *n)
{
    skew_ms = n->skew_ms;
    for (int i = 0; i < 4; i++)
        fc_loop_run(n->loop, 0, 0);
}

static void step(int64_t ms)
{
    now_ms += ms;
    for (node *n = nodes; n < nodes + NODES; n++)
        if (!n->paused)
            run_node(n);
}

/* Runs the nodes until the condition holds. The sleep lets their threads write to the simulated disks. */
#define RUN_UNTIL(condition)                                                                        \
    do {                                                                                            \
        for (int64_t until_ms = now_ms + PATIENCE_MS; !(condition) && now_ms < until_ms; usleep(1)) \
            step(2);                                                                                \
        CHECK(condition);                                                                           \
    } while (0)

static shard *shard_of(const node *n) { return n->s->shards[FC_KV_REPLICATED_GROUP]; }
static uint64_t id_of(const node *n) { return (uint64_t)(n - nodes) + 1; }

static struct sockaddr_in address_of(int fd)
{
    struct sockaddr_in address;
    CHECK(getsockname(fd, (struct sockaddr *)&address, &(socklen_t){sizeof address}) == 0);
    return address;
}

static int listen_on_free_port(void)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    CHECK(bind(fd, (struct sockaddr *)&address, sizeof address) == 0 && listen(fd, 10) == 0);
    return fd;
}

static void link_nodes(node *a, node *b)
{
    struct sockaddr_in address = address_of(b->peer_fd);
    fc_addr addr = fc_addr_from((struct sockaddr *)&address);
    CHECK(fc_kvserver_set_peer(a->s, id_of(b), &addr) == 0);
}

static void heal(void)
{
    for (node *a = nodes; a < nodes + NODES; a++)
        for (node *b = nodes; b < nodes + NODES; b++)
            if (a != b)
                link_nodes(a, b);
}

static void isolate(node *a)
{
    for (node *b = nodes; b < nodes + NODES; b++) {
        fc_raft_host_drop_peer(raft_host(a->s), id_of(b));
        fc_raft_host_drop_peer(raft_host(b->s), id_of(a));
    }
}

static void start_node(node *n, const char *secret)
{
    const fc_kv_placement group = {.number = 1, .last = 16383, .replicas = {1, 2, 3}, .replica_count = NODES};
    fc_kv_settings settings = {.clients_max = 10,
                               .request_bytes = 65536,
                               .output_bytes = 1 << 20,
                               .segment_bytes = 1 << 20,
                               .snapshot_log_bytes = 1 << 20,
                               .slowlog_threshold_us = 1000000,
                               .id = id_of(n),
                               .replicated = true,
                               .stall_ms = PATIENCE_MS,
                               .failover_ms = PATIENCE_MS / 2,
                               .election_ms = ELECTION_MS};
    fc_kv_diagnostic diagnostic;
    strcpy(settings.secret, secret);
    CHECK(fc_kvserver_open(n->disk, &settings, &diagnostic, &n->s) == 0 && fc_kvserver_start(n->s, n->loop) == 0);
    CHECK(fc_kvserver_listen(n->s, n->client_fd, NULL) == 0 && fc_kvserver_listen_peers(n->s, n->peer_fd) == 0);
    CHECK(fc_kvserver_open_group(n->s, group.number, group.replicas, NODES) == 0);
    CHECK(fc_kvserver_set_placement(n->s, &group, 1) == 0);
}

static void stop_node(node *n)
{
    fc_kvserver_stop(n->s);
    run_node(n);
    fc_kvserver_free(n->s);
}

/* Returns whether all nodes serve clients and have applied the same entries, and then assigns their roles. */
static bool is_settled(void)
{
    leader = nodes;
    while (leader < nodes + NODES - 1 && !shard_of(leader)->is_leader)
        leader++;
    follower = &nodes[id_of(leader) % NODES];
    other = &nodes[id_of(follower) % NODES];
    for (node *n = nodes; n < nodes + NODES; n++)
        if (!shard_of(n)->is_synced || replica_of(shard_of(n))->leader != id_of(leader) ||
            shard_of(n)->applied != shard_of(leader)->applied)
            return false;
    return shard_of(leader)->is_leader;
}

static void start_cluster(const char *secret)
{
    for (node *n = nodes; n < nodes + NODES; n++) {
        *n = (node){.loop = fc_loop_new(64 << 20),
                    .disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = id_of(n)}),
                    .client_fd = listen_on_free_port(),
                    .peer_fd = listen_on_free_port()};
        start_node(n, secret);
    }
    heal();
    RUN_UNTIL(is_settled());
}

static void close_clients(void)
{
    while (client_count)
        close(clients[--client_count]);
}

static void stop_cluster(void)
{
    close_clients();
    for (node *n = nodes; n < nodes + NODES; n++) {
        stop_node(n);
        close(n->client_fd);
        close(n->peer_fd);
        fc_disk_close(n->disk);
        fc_loop_free(n->loop);
    }
}

/* --- clients ------------------------------------------------------------------------------------------------------ */

static void send_command(int fd, const char *command) { CHECK(dprintf(fd, "%s\r\n", command) > 0); }

/* Returns the next reply, or an empty string if none arrives. */
static const char *receive(int fd)
{
    static char reply[512];
    RUN_UNTIL(recv(fd, reply, 1, MSG_DONTWAIT | MSG_PEEK) >= 0);
    ssize_t n = recv(fd, reply, sizeof reply - 1, MSG_DONTWAIT);
    reply[n > 0 ? n : 0] = 0;
    return reply;
}

static const char *call(int fd, const char *command)
{
    send_command(fd, command);
    return receive(fd);
}

static bool starts_with(const char *reply, const char *expected)
{
    bool matches = !strncmp(reply, expected, strlen(expected));
    if (!matches)
        fprintf(stderr, "unexpected reply: %s\n", reply);
    return matches;
}

/* Returns whether the next replies, which may arrive in several parts, are `expected`. */
static bool receives(int fd, const char *expected)
{
    char replies[1024] = "";
    for (int part = 0; part < 10 && strlen(replies) < strlen(expected); part++)
        strncat(replies, receive(fd), 511);
    return starts_with(replies, expected);
}

static int connect_to(const node *n)
{
    struct sockaddr_in address = address_of(n->client_fd);
    int fd = clients[client_count++] = socket(AF_INET, SOCK_STREAM, 0);
    CHECK(connect(fd, (struct sockaddr *)&address, sizeof address) == 0 && starts_with(call(fd, "PING"), "+PONG"));
    return fd;
}

static bool is_closed(int fd) { return recv(fd, &(char){0}, 1, MSG_DONTWAIT | MSG_PEEK) == 0; }

static void cut_off(node *n)
{
    isolate(n);
    while (!shard_of(n)->is_cut_off)
        step(50);
}

/* --- tests -------------------------------------------------------------------------------------------------------- */

static void test_script_runs_once_and_gets_its_reply_although_the_response_of_the_leader_is_lost(void)
{
    static const char *const scripts[] = {"EVAL \"return redis.call('incr', 'k')\" 0", READ_SCRIPT};
    int fd = connect_to(follower);
    CHECK(starts_with(call(fd, READ_SCRIPT), "$-1"));
    for (size_t i = 0; i < 2; i++) {
        send_command(fd, scripts[i]);
        run_node(follower);
        CHECK(forwarded_scripts(shard_of(follower)));
        fc_raft_host_drop_peer(raft_host(follower->s), id_of(leader));
        run_node(leader);
        heal();
        CHECK(starts_with(receive(fd), i ? "$1\r\n1" : ":1"));
    }
}

static void test_message_that_did_not_reach_the_leader_is_sent_again_and_delivered_once(void)
{
    int publisher = connect_to(follower), subscriber = connect_to(other);
    CHECK(starts_with(call(subscriber, "SUBSCRIBE c"), "*3"));
    send_command(publisher, "PUBLISH c 1");
    run_node(follower);
    run_node(leader);
    fc_raft_host_drop_peer(raft_host(leader->s), id_of(follower));
    run_node(follower);
    CHECK(relay_of(shard_of(follower))->outbox.len > 0);
    heal();
    CHECK(starts_with(receive(publisher), ":") && receives(subscriber, MESSAGE("1")));
    kvs_relay_resend(shard_of(follower));
    CHECK(starts_with(call(publisher, "PUBLISH c 2"), ":") && receives(subscriber, MESSAGE("2")));
}

static void test_node_that_has_missed_a_message_closes_its_subscribers(void)
{
    int publisher = connect_to(leader), missing = connect_to(other), receiving = connect_to(follower);
    CHECK(starts_with(call(missing, "SUBSCRIBE c"), "*3") && starts_with(call(receiving, "SUBSCRIBE c"), "*3"));
    CHECK(starts_with(call(publisher, "PUBLISH c 1"), ":") && receives(missing, MESSAGE("1")));
    fc_raft_host_drop_peer(raft_host(leader->s), id_of(other));
    fc_raft_host_drop_peer(raft_host(other->s), id_of(leader));
    CHECK(starts_with(call(publisher, "PUBLISH c 2"), ":"));
    heal();
    RUN_UNTIL(is_closed(missing));
    CHECK(receives(receiving, MESSAGE("1") MESSAGE("2")));
}

static void test_requests_of_clients_that_left_are_discarded_when_the_same_leader_returns(void)
{
    int early = connect_to(follower), late = connect_to(follower), staying = connect_to(follower);
    CHECK(starts_with(call(staying, "RPUSH jobs a b"), ":2"));
    isolate(follower);
    send_command(early, "BLPOP jobs 0");
    RUN_UNTIL(!replica_of(shard_of(follower))->leader);
    send_command(late, "LPOP jobs");
    send_command(staying, "INCR n");
    run_node(follower);
    shutdown(early, SHUT_RDWR);
    shutdown(late, SHUT_RDWR);
    heal();
    CHECK(starts_with(receive(staying), ":1"));
    CHECK(starts_with(call(staying, "LLEN jobs"), ":2"));
}

static void test_new_session_does_not_repeat_an_uncommitted_write_of_the_same_term(void)
{
    int fd = connect_to(follower);
    send_command(fd, "INCR n");
    run_node(follower);
    run_node(leader);
    kvs_forward_on_leader_changed(shard_of(follower), false);
    fc_raft_host_flush(raft_host(follower->s));
    run_node(leader);
    CHECK(starts_with(receive(fd), ":1"));
    CHECK(starts_with(call(fd, "INCR n"), ":2"));
}

static void test_script_at_a_weak_read_level_is_refused_on_a_node_that_is_cut_off(void)
{
    int fd = connect_to(follower);
    CHECK(starts_with(call(fd, "CONSISTENCY READ any"), "+OK"));
    cut_off(follower);
    CHECK(starts_with(call(fd, "EVAL_RO 'return 1' 0"), "-LOADING"));
}

static void test_key_that_a_script_saw_expired_stays_expired_on_a_follower_with_a_slow_clock(void)
{
    int fd = connect_to(follower);
    follower->skew_ms = -3000;
    CHECK(starts_with(call(fd, READ_SCRIPT), "$-1") && starts_with(call(fd, "SET k v PX 10"), "+OK"));
    step(20);
    CHECK(starts_with(call(fd, READ_SCRIPT), "$-1"));
    CHECK(starts_with(call(fd, "EXISTS k"), ":0"));
}

static void test_watch_notices_a_deletion_on_a_follower_with_a_fast_clock(void)
{
    int fd = connect_to(follower), writer = connect_to(leader);
    follower->skew_ms = 4500;
    CHECK(starts_with(call(writer, "SET k v PX 4400"), "+OK") && starts_with(call(fd, "WATCH k"), "+OK"));
    bool deleted = !strcmp(call(writer, "DEL k"), ":1\r\n"); /* On a busy machine, the key may expire first. */
    CHECK(starts_with(call(fd, "MULTI"), "+OK") && starts_with(call(fd, "SET k w"), "+QUEUED"));
    CHECK(!deleted || starts_with(call(fd, "EXEC"), "*-1"));
}

static void test_follower_serves_no_stale_read_after_a_majority_lost_entries_that_it_has_applied(void)
{
    node *survivor = follower, *failed[] = {leader, other};
    int reader = connect_to(survivor);
    CHECK(starts_with(call(reader, "SET k old"), "+OK"));
    for (int i = 0; i < 100; i++) /* These entries are committed without a sync. */
        CHECK(starts_with(call(reader, "PUBLISH channel message"), ":0"));
    isolate(survivor);
    for (size_t i = 0; i < FC_ARRAY_LEN(failed); i++) {
        fc_disk_sim_set(failed[i]->disk, &(fc_disk_sim_options){.seed = 1, .crash_at = 1});
        stop_node(failed[i]);
        CHECK(fc_disk_sim_crash(failed[i]->disk) == 0);
        start_node(failed[i], "a test secret");
    }
    link_nodes(leader, other);
    link_nodes(other, leader);
    CHECK(starts_with(call(connect_to(leader), "SET k new"), "+OK"));
    send_command(reader, "GET k");
    heal();
    CHECK(starts_with(receive(reader), "$3\r\nnew"));
}

/* No earlier test may change a setting. In the second round, another change gets the version of the lost one. */
static void test_follower_forgets_a_change_of_users_that_a_majority_lost(void)
{
    for (int replaced = 0; replaced < 2; replaced++) {
        int fd = connect_to(follower);
        isolate(other);
        CHECK(starts_with(call(fd, "CONSISTENCY WRITE quorum"), "+OK"));
        CHECK(starts_with(call(fd, "ACL SETUSER lost on"), "+OK"));
        isolate(follower);
        stop_node(leader);
        fc_disk_close(leader->disk); /* A simulated power failure might keep the entry. */
        leader->disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
        start_node(leader, "a test secret");
        link_nodes(leader, other);
        link_nodes(other, leader);
        CHECK(starts_with(call(connect_to(other), replaced ? "ACL SETUSER kept on" : "SET k v"), "+OK"));
        heal();
        CHECK(starts_with(call(fd, "ACL GETUSER lost"), "$-1"));
        RUN_UNTIL(is_settled());
        for (node *n = nodes; n < nodes + NODES; n++) /* As a leader, it would refuse the other nodes' writes. */
            CHECK(n->s->users_version <= leader->s->settings_version);
    }
}

static void test_acl_load_changes_nothing_on_a_node_that_is_cut_off(void)
{
    char *path = follower->s->settings.acl_file;
    int file = mkstemp(strcpy(path, "/tmp/fastcore-acl-XXXXXX"));
    CHECK(dprintf(file, "user intruder on nopass +@all\n") > 0 && close(file) == 0);
    cut_off(follower);
    CHECK(starts_with(call(connect_to(follower), "ACL LOAD"), "-LOADING"));
    step(1000);
    CHECK(starts_with(call(connect_to(follower), "AUTH intruder x"), "-WRONGPASS"));
    unlink(path);
    path[0] = 0;
}

static void test_snapshot_aborts_only_the_transactions_that_watch_a_missing_key_of_its_group(void)
{
    int admin = connect_to(leader), watchers[] = {connect_to(follower), connect_to(follower), connect_to(other)};
    uint64_t received = follower->s->stats.snapshots_received;
    CHECK(starts_with(call(admin, "SET present 1"), "+OK"));
    CHECK(starts_with(call(watchers[0], "WATCH k"), "+OK") && starts_with(call(watchers[1], "WATCH present"), "+OK"));
    CHECK(starts_with(call(watchers[2], "WATCH untouched"), "+OK"));
    kvs_shard_set_keyspace(kvs_shard_get_or_create(other->s, 2), kvs_keyspace_new(other->s));
    cut_off(follower);
    CHECK(starts_with(call(admin, "SET k 1"), "+OK") && starts_with(call(admin, "DEL k"), ":1"));
    raft_host(leader->s)->o.retained_bytes = 1;
    CHECK(starts_with(call(admin, "SAVE"), "+OK"));
    heal();
    RUN_UNTIL(is_settled());
    CHECK(follower->s->stats.snapshots_received > received);
    for (size_t i = 0; i < FC_ARRAY_LEN(watchers); i++)
        CHECK(starts_with(call(watchers[i], "MULTI"), "+OK") &&
              starts_with(call(watchers[i], "EXEC"), i ? "*0" : "*-1"));
}

static void test_login_under_stale_rules_is_closed_on_a_follower_with_a_slow_clock(void)
{
    int admin = connect_to(leader), early = connect_to(follower);
    follower->skew_ms = -(int64_t)PATIENCE_MS;
    CHECK(starts_with(call(admin, "SET k v"), "+OK"));
    RUN_UNTIL(is_settled() && !shard_is_busy(shard_of(follower)));
    isolate(follower);
    CHECK(starts_with(call(admin, "CONFIG SET requirepass secret"), "+OK"));
    int late = connect_to(follower);
    heal();
    CHECK(starts_with(call(early, "GET k"), "$1"));
    CHECK(is_closed(late));
    CHECK(starts_with(call(admin, "ACL SETUSER default nopass"), "+OK"));
}

static void test_snapshot_closes_the_connections_whose_password_it_does_not_accept(void)
{
    int admin = connect_to(leader), stale = connect_to(follower), deleted = connect_to(follower);
    int kept = connect_to(follower);
    uint64_t received = follower->s->stats.snapshots_received;
    CHECK(starts_with(call(admin, "ACL SETUSER u on >old +@all"), "+OK"));
    CHECK(starts_with(call(admin, "ACL SETUSER v on >old +@all"), "+OK"));
    CHECK(starts_with(call(deleted, "AUTH v old"), "+OK"));
    cut_off(follower);
    CHECK(starts_with(call(admin, "ACL SETUSER u resetpass >new"), "+OK"));
    CHECK(starts_with(call(stale, "AUTH u old"), "+OK"));
    step(10);
    CHECK(starts_with(call(admin, "ACL SETUSER u ~*"), "+OK") && starts_with(call(admin, "ACL DELUSER v"), ":1"));
    CHECK(starts_with(call(admin, "ACL SETUSER v on >new +@all"), "+OK"));
    raft_host(leader->s)->o.retained_bytes = 1;
    CHECK(starts_with(call(admin, "SAVE"), "+OK"));
    heal();
    RUN_UNTIL(is_settled());
    CHECK(follower->s->stats.snapshots_received > received);
    CHECK(is_closed(stale));
    CHECK(is_closed(deleted));
    CHECK(!is_closed(kept));
}

static void test_blocked_client_of_a_lagging_follower_is_not_served_after_losing_its_permission(void)
{
    int admin = connect_to(leader), user = connect_to(follower), producer = connect_to(follower);
    CHECK(starts_with(call(admin, "ACL SETUSER u reset on nopass ~* +@all"), "+OK"));
    CHECK(starts_with(call(user, "AUTH u x"), "+OK"));
    send_command(user, "BLPOP q 0");
    RUN_UNTIL(follower->s->stats.blocked);
    isolate(follower);
    CHECK(starts_with(call(admin, "ACL SETUSER u -blpop"), "+OK"));
    send_command(producer, "RPUSH q secret");
    run_node(follower);
    heal();
    CHECK(starts_with(receive(user), "-NOPERM") && starts_with(call(user, "LLEN q"), ":1"));
}

static void test_request_behind_a_transaction_with_auth_runs_as_the_new_user(void)
{
    int fd = connect_to(follower);
    CHECK(starts_with(call(fd, "ACL SETUSER u reset on nopass +@all"), "+OK"));
    CHECK(starts_with(call(fd, "MULTI"), "+OK") && starts_with(call(fd, "AUTH u x"), "+QUEUED"));
    send_command(fd, "EXEC\r\nSET k v");
    const char *replies = receive(fd);
    CHECK(starts_with(replies, "*1\r\n+OK\r\n") && starts_with(replies[9] ? replies + 9 : receive(fd), "-NOPERM"));
}

static void test_command_that_blocks_just_after_losing_its_permission_is_unblocked(void)
{
    for (node *n = nodes; n < nodes + NODES; n++) {
        int admin = connect_to(n), user = connect_to(n);
        CHECK(starts_with(call(admin, "ACL SETUSER u reset on nopass ~* +@all"), "+OK"));
        CHECK(starts_with(call(user, "AUTH u x"), "+OK"));
        send_command(admin, "ACL SETUSER u -blpop");
        run_node(n);
        const char *replies = call(user, "SET k v\r\nBLPOP q 0");
        CHECK(starts_with(replies, "+OK\r\n") && starts_with(replies[5] ? replies + 5 : receive(user), "-NOPERM"));
    }
}

static void test_transaction_on_a_lagging_follower_runs_no_server_command_that_was_revoked(void)
{
    int admin = connect_to(leader), user = connect_to(follower);
    CHECK(starts_with(call(admin, "ACL SETUSER u reset on nopass +@all"), "+OK"));
    CHECK(starts_with(call(user, "AUTH u x"), "+OK"));
    CHECK(starts_with(call(user, "MULTI"), "+OK") && starts_with(call(user, "ACL LIST"), "+QUEUED"));
    isolate(follower);
    CHECK(starts_with(call(admin, "ACL SETUSER u -acl"), "+OK"));
    send_command(user, "EXEC");
    run_node(follower);
    heal();
    CHECK(strstr(receive(user), "NOPERM") != NULL);
}

static const kv_log_ops *real_log;
static uint32_t refusals;

static int propose_on_full_disk(kv_log *log, fc_slice entry, uint32_t flags, uint64_t *position)
{
    if (flags & PROPOSE_URGENT)
        return real_log->propose(log, entry, flags, position);
    refusals++;
    return -ENOSPC;
}

static void fill_leader_disk(void)
{
    static kv_log_ops ops;
    ops = *(real_log = shard_of(leader)->log->ops);
    ops.propose = propose_on_full_disk;
    shard_of(leader)->log->ops = &ops;
    refusals = 0;
}

static void free_leader_disk(void)
{
    shard_of(leader)->log->ops = real_log;
    for (node *n = nodes; n < nodes + NODES; n++)
        n->s->full_until_ms = 0;
}

static void test_reads_in_the_batch_of_a_refused_write_succeed(void)
{
    for (node *n = nodes; n < nodes + NODES; n++) {
        int writer = connect_to(n), reader = connect_to(n);
        CHECK(starts_with(call(writer, "SET k old"), "+OK"));
        fill_leader_disk();
        send_command(writer, "SET k new");
        send_command(reader, "GET k");
        CHECK(starts_with(receive(writer), "-MISCONF"));
        CHECK(starts_with(receive(reader), "$3\r\nold"));
        free_leader_disk();
    }
}

/* A script makes the whole batch run tentatively before the log refuses it. */
static void test_deletions_in_the_batch_of_a_refused_write_succeed(void)
{
    static const char *const writes[] = {"SET k new", "EVAL \"return redis.call('set', 'k', 'new')\" 0"};
    for (size_t i = 0; i < 2; i++)
        for (node *n = nodes; n < nodes + NODES; n++) {
            int writer = connect_to(n), deleter = connect_to(n);
            CHECK(starts_with(call(writer, "MSET k old deleted 1"), "+OK"));
            fill_leader_disk();
            send_command(writer, writes[i]);
            send_command(deleter, "DEL deleted");
            CHECK(starts_with(receive(writer), "-MISCONF"));
            CHECK(starts_with(receive(deleter), ":1"));
            CHECK(starts_with(call(deleter, "MGET k deleted"), "*2\r\n$3\r\nold\r\n$-1"));
            free_leader_disk();
            close_clients();
        }
}

static void test_follower_never_retries_a_deletion_after_a_later_request(void)
{
    int writer = connect_to(follower), deleter = connect_to(follower);
    CHECK(setsockopt(deleter, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)) == 0);
    CHECK(starts_with(call(writer, "SET deleted 1"), "+OK"));
    fill_leader_disk();
    /* After the first refusal, the follower expects another one, and holds back the later request. */
    for (int expected = 0; expected < 2; expected++) {
        RUN_UNTIL(!is_disk_full(follower->s));
        send_command(writer, "SET k new");
        send_command(deleter, "DEL deleted");
        run_node(follower);
        send_command(deleter, "EXISTS deleted");
        run_node(follower);
        CHECK(starts_with(receive(writer), "-MISCONF"));
        CHECK(receives(deleter, expected ? ":1\r\n:0\r\n" : "-" KV_DISK_FULL "\r\n:1\r\n"));
    }
    free_leader_disk();
}

static void test_retry_keeps_transactions_atomic_and_clients_blocked(void)
{
    for (node *n = nodes; n < nodes + NODES; n++) {
        int fd = connect_to(n), blocked = connect_to(n);
        send_command(blocked, "BLPOP empty 0");
        RUN_UNTIL(n->s->stats.blocked);
        CHECK(starts_with(call(fd, "RPUSH list a b"), ":2"));
        fill_leader_disk();
        send_command(fd, "MULTI\r\nLPOP list\r\nRPUSH empty lost\r\nEXEC\r\nLPOP list\r\nLLEN list");
        CHECK(receives(fd, "+OK\r\n+QUEUED\r\n+QUEUED\r\n-" KV_DISK_FULL "\r\n$1\r\na\r\n:1\r\n"));
        free_leader_disk();
        CHECK(starts_with(call(fd, "RPOPLPUSH list empty"), "$1\r\nb"));
        CHECK(receives(blocked, "*2\r\n$5\r\nempty\r\n$1\r\nb\r\n"));
        close_clients();
    }
}

static void test_held_writes_ignore_client_pause_and_unpause(void)
{
    int writer = connect_to(leader), admin = connect_to(leader);
    fc_kvserver_hold_writes(leader->s, true);
    send_command(writer, "SET k v");
    CHECK(starts_with(call(admin, "CLIENT UNPAUSE"), "+OK"));
    CHECK(starts_with(call(admin, "CLIENT PAUSE 500 ALL"), "+OK"));
    CHECK(starts_with(call(admin, "GET k"), "$-1")); /* The reply arrives when the timed pause ends. */
    fc_kvserver_hold_writes(leader->s, false);
    CHECK(starts_with(receive(writer), "+OK"));
}

static void test_follower_learns_of_a_refusal_that_was_lost(void)
{
    for (int deletes = 0; deletes < 2; deletes++) {
        int writer = connect_to(follower), deleter = connect_to(follower);
        fill_leader_disk();
        send_command(writer, "SET k v");
        run_node(follower);
        fc_raft_host_drop_peer(raft_host(follower->s), id_of(leader));
        RUN_UNTIL(refusals);
        if (deletes)
            send_command(deleter, "DEL k");
        run_node(follower);
        heal();
        CHECK(starts_with(receive(writer), "-MISCONF"));
        free_leader_disk();
    }
}

static void list_keys(char keys[512])
{
    int fd = connect_to(follower);
    CHECK(starts_with(call(fd, "MSET a 1 b 1 c 1 d 1 e 1 f 1 g 1 h 1 i 1 j 1 k 1 l 1 m 1 n 1 o 1 p 1"), "+OK"));
    strcpy(keys, call(fd, "SCAN 0 COUNT 100"));
}

static void test_hash_seed_depends_on_the_peer_secret(void)
{
    char first[512], second[512];
    list_keys(first);
    stop_cluster();
    start_cluster("another secret");
    list_keys(second);
    CHECK(strlen(first) == strlen(second) && strcmp(first, second) != 0);
}

int main(void)
{
    void (*const tests[])(void) = {
        test_script_runs_once_and_gets_its_reply_although_the_response_of_the_leader_is_lost,
        test_message_that_did_not_reach_the_leader_is_sent_again_and_delivered_once,
        test_node_that_has_missed_a_message_closes_its_subscribers,
        test_requests_of_clients_that_left_are_discarded_when_the_same_leader_returns,
        test_new_session_does_not_repeat_an_uncommitted_write_of_the_same_term,
        test_script_at_a_weak_read_level_is_refused_on_a_node_that_is_cut_off,
        test_key_that_a_script_saw_expired_stays_expired_on_a_follower_with_a_slow_clock,
        test_watch_notices_a_deletion_on_a_follower_with_a_fast_clock,
        test_follower_serves_no_stale_read_after_a_majority_lost_entries_that_it_has_applied,
        test_follower_forgets_a_change_of_users_that_a_majority_lost,
        test_acl_load_changes_nothing_on_a_node_that_is_cut_off,
        test_snapshot_aborts_only_the_transactions_that_watch_a_missing_key_of_its_group,
        test_login_under_stale_rules_is_closed_on_a_follower_with_a_slow_clock,
        test_snapshot_closes_the_connections_whose_password_it_does_not_accept,
        test_blocked_client_of_a_lagging_follower_is_not_served_after_losing_its_permission,
        test_request_behind_a_transaction_with_auth_runs_as_the_new_user,
        test_command_that_blocks_just_after_losing_its_permission_is_unblocked,
        test_transaction_on_a_lagging_follower_runs_no_server_command_that_was_revoked,
        test_reads_in_the_batch_of_a_refused_write_succeed,
        test_deletions_in_the_batch_of_a_refused_write_succeed,
        test_follower_never_retries_a_deletion_after_a_later_request,
        test_retry_keeps_transactions_atomic_and_clients_blocked,
        test_held_writes_ignore_client_pause_and_unpause,
        test_follower_learns_of_a_refusal_that_was_lost,
        test_hash_seed_depends_on_the_peer_secret,
    };
    start_cluster("a test secret");
    for (size_t i = 0; i < FC_ARRAY_LEN(tests); i++) {
        tests[i]();
        close_clients();
        follower->skew_ms = 0;
        heal();
        RUN_UNTIL(is_settled());
        CHECK(starts_with(call(connect_to(leader), "FLUSHALL"), "+OK"));
        RUN_UNTIL(is_settled());
    }
    stop_cluster();
    return check_done("kvserver_forwarding");
}

# Declarations of the key-value server (fc/kv/kvserver.h) for other compiled modules.
from libc.stdint cimport int8_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t

from fastcore._internal.cnet cimport fc_addr, fc_addr_parse, fc_loop, fc_securer
from fastcore.disk cimport Disk, fc_disk
from fastcore.reactor cimport Reactor
from fastcore._internal.tls cimport Context
from fastcore.wal cimport fc_wal_report
from fastcore._internal.cbase cimport fc_slice


cdef extern from "fc/kv/keyspace.h" nogil:
    ctypedef struct fc_keyspace_stats:
        uint64_t keys, expires, bytes, hits, misses, expired, evicted
    ctypedef enum fc_eviction_policy:
        FC_NOEVICTION
    ctypedef struct fc_eviction_options:
        fc_eviction_policy policy
        uint32_t samples, lfu_log_factor, lfu_decay_minutes


cdef extern from "fc/base/event.h" nogil:
    enum:
        FC_EVENT_NO_GROUP
        FC_EVENT_QUEUE_MAX

    ctypedef struct fc_event:
        int level
        int64_t group
        uint64_t dropped
        const char *text

    ctypedef struct fc_failed_login:
        const char *credential
        const char *address
        uint64_t count

    bint fc_failed_login_take(fc_failed_login *login)
    bint fc_event_take(fc_event *event)
    void fc_fatal_set_fd(int fd)
    void fc_fatal_set_writer(void (*writer)(int fd, const char *level, const char *message) noexcept nogil)


cdef extern from "fc/raft/raft.h" nogil:
    enum:
        FC_RAFT_EMEMBERS
        FC_RAFT_EUNKNOWN
        FC_RAFT_VOTER
        FC_RAFT_OLD_VOTER
        FC_RAFT_LEARNER

    ctypedef struct fc_raft_member:
        uint64_t id
        uint8_t role

    ctypedef struct fc_raft_members:
        uint32_t len
        fc_raft_member *all


cdef extern from "fc/kv/crdt.h" nogil:
    ctypedef enum fc_crdt_kind:
        FC_CRDT_REGISTER
        FC_CRDT_SIBLINGS
        FC_CRDT_SET
        FC_CRDT_COUNTER


cdef extern from "fc/kv/quorum.h" nogil:
    ctypedef struct fc_quorum:
        uint8_t n, r, w


cdef extern from "fc/kv/leaderless.h" nogil:
    enum:
        FC_LEADERLESS_SPACES
        FC_LEADERLESS_PREFIX
        FC_LEADERLESS_NODES

    ctypedef struct fc_leaderless_space:
        char *prefix
        fc_crdt_kind kind
        fc_quorum quorum
        uint32_t siblings_max

    ctypedef struct fc_leaderless_node:
        uint64_t id
        bint leaves

    ctypedef struct fc_leaderless_stats:
        uint64_t keys, commands, forwarded, hints, hints_delivered, rejected_messages, leaving, joining
        uint64_t write_timeouts "unknown", hints_dropped "hints_missed"
        uint64_t repairs "read_repairs", exchanged "anti_entropy_keys"
        int error


cdef extern from "fc/kv/kvserver.h" nogil:
    enum:
        FC_KV_PASSWORD_MAX
        FC_KV_PATH_MAX
        FC_KV_NOTIFY_MAX
        FC_KV_GROUPS_MAX
        FC_KV_REPLICAS_MAX
        FC_KV_HOST_MAX
        FC_KV_MASTER_NAME_MAX

    ctypedef bint cbool "bool"
    ctypedef struct fc_resp_out:
        char *p
        size_t n
        bint failed
    fc_resp_out fc_resp_out_growing(size_t max, uint8_t protocol)
    void fc_resp_out_free(fc_resp_out *out)

    ctypedef struct fc_kv_ops:
        void (*on_message)(void *owner, uint64_t from_, fc_slice text) noexcept
        cbool (*on_shutdown)(void *owner) noexcept

    ctypedef struct fc_kv_placement:
        uint32_t number
        uint16_t first, last
        uint64_t *replicas
        uint32_t replica_count

    ctypedef struct fc_kv_group:
        uint32_t number
        uint64_t leader, term
        fc_raft_members members
        bint changing
        uint64_t committed, keys, bytes, checksum_index, checksum
        uint32_t up, ready

    ctypedef struct fc_kv_call:
        void (*on_reply)(fc_kv_call *call, fc_slice reply) noexcept

    ctypedef struct fc_kvserver:
        pass

    ctypedef enum fc_kv_write:
        FC_KV_FLUSHED
        FC_KV_QUORUM
        FC_KV_MEMORY

    ctypedef enum fc_kv_read:
        FC_KV_LINEARIZABLE
        FC_KV_LEASE
        FC_KV_ANY

    ctypedef struct fc_kv_rule:
        const char *prefix
        int8_t read, write

    ctypedef struct fc_kv_entry_id:
        uint64_t group, position, term

    ctypedef struct fc_kv_settings:
        fc_kv_entry_id *progress
        fc_kv_write write
        uint32_t clients_max, request_bytes, cpus
        uint64_t output_bytes, memory_bytes, cgroup_bytes
        fc_eviction_options eviction
        uint32_t auth_ms, idle_ms
        uint64_t segment_bytes, snapshot_log_bytes, disk_bytes
        uint32_t snapshot_interval_ms, slowlog_threshold_us, slowlog_max_len
        bint scripting_disabled
        uint32_t script_busy_ms
        uint16_t port
        char *host
        char *master_name
        char *password
        char *alternate_password
        char *acl_file
        char *notify_events
        fc_leaderless_space *spaces
        uint32_t spaces_count
        uint64_t id
        char *secret
        char *alternate_secret
        fc_securer *outgoing
        fc_securer *incoming
        uint32_t linger_ms, stall_ms, election_ms, failover_ms
        bint replicated, followers_are_masters
        char cluster_id[16]
        fc_kv_read read
        const fc_kv_rule *rules
        uint32_t rules_count
        const fc_kv_ops *ops
        void *owner

    # Node.stats() converts this struct and its nested structs to a dict, so the field names declared here are its keys.
    ctypedef struct fc_kv_stats:
        uint64_t connections, refused, too_slow, timed_out, commands, errors, entries, bytes_in, bytes_out
        uint64_t published, snapshots_created, snapshot_bytes
        uint32_t clients, blocked, subscribers
        fc_keyspace_stats keyspace
        uint64_t memory_max, output_max, clients_max, memory_refusals, disk_free, disk_reserved
        bint evicts
        uint64_t log_bytes, syncs, sync_ns, http_requests, slow, clock_jumps, expiry_pause_ms
        uint64_t log_pending_bytes "waiting", peer_pending_bytes "peers_waiting"
        int64_t clock_jump_ms, clock_error_ms
        int error, snapshot_error
        uint32_t groups, led_groups, groups_without_leader, connected, polling_clients
        bint bulk, applying
        uint64_t leader_changes, snapshots_received
        bint full, ready, requires_login, users_unconfirmed
        fc_leaderless_stats leaderless

    ctypedef struct fc_kv_limit:
        const char *origin

    ctypedef struct fc_kv_limits:
        fc_kv_limit memory, output, clients

    ctypedef struct fc_kv_diagnostic:
        char *text

    void fc_kvserver_use_one_heap()
    void fc_kvserver_command_docs(fc_resp_out *out)
    int fc_kvserver_open(fc_disk *disk, const fc_kv_settings *settings, fc_kv_diagnostic *trouble, fc_kvserver **out)
    int fc_kvserver_start(fc_kvserver *s, fc_loop *loop)
    int fc_kvserver_add_client(fc_kvserver *s, int fd)
    int fc_kvserver_listen(fc_kvserver *s, int fd, fc_securer *securer)
    int fc_kvserver_listen_peers(fc_kvserver *s, int fd)
    void fc_kvserver_set_cluster_id(fc_kvserver *s, const char *id)
    void fc_kvserver_set_wrong_cluster(fc_kvserver *s, bint wrong)
    void fc_kvserver_set_decommissioning(fc_kvserver *s, bint is_decommissioning)
    void fc_kvserver_disconnect_subscribers(fc_kvserver *s)
    bint fc_kvserver_receive_datagram(fc_kvserver *s, fc_slice text)
    bint fc_kvserver_is_connected(const fc_kvserver *s, uint64_t id)
    int fc_kvserver_set_peer(fc_kvserver *s, uint64_t id, const fc_addr *addr)
    void fc_kvserver_drop_peer(fc_kvserver *s, uint64_t id)
    void fc_kvserver_send(fc_kvserver *s, uint64_t to, fc_slice text)
    int fc_kvserver_open_group(fc_kvserver *s, uint32_t number, const uint64_t *founders, uint32_t count)
    void fc_kvserver_drop_group(fc_kvserver *s, uint32_t number)
    uint32_t fc_kvserver_next_stored_group(const fc_kvserver *s, uint32_t from_)
    int fc_kvserver_set_next_leader(fc_kvserver *s, uint32_t number, uint64_t id)
    int fc_kvserver_set_placement(fc_kvserver *s, const fc_kv_placement *places, uint32_t count)
    ctypedef struct fc_kv_prefix:
        char prefix[64]
        uint32_t r, w
        char error[512]
    int fc_kvserver_set_prefixes(fc_kvserver *s, const fc_kv_prefix *prefixes, uint32_t count)
    int fc_kvserver_set_leaderless_nodes(fc_kvserver *s, const fc_leaderless_node *nodes, uint32_t count)
    bint fc_kvserver_next_group(fc_kvserver *s, uint32_t from_, fc_kv_group *group)
    int fc_kvserver_change_members(fc_kvserver *s, uint32_t number, const fc_raft_members *members)
    int fc_kvserver_skip_entry(fc_kvserver *s, fc_kv_entry_id entry)
    int fc_kvserver_exclude_member(fc_kvserver *s, uint32_t number, uint64_t id)
    int fc_kvserver_checksum(fc_kvserver *s, uint32_t number)
    int fc_kvserver_transfer_leadership(fc_kvserver *s, uint32_t number, uint64_t to)
    void fc_kvserver_call(fc_kvserver *s, uint32_t number, const fc_slice *args, uint32_t argc, fc_kv_call *call)
    fc_slice fc_kvserver_metadata(fc_kvserver *s)
    void fc_kvserver_hold_writes(fc_kvserver *s, bint hold)
    void fc_kvserver_drain(fc_kvserver *s)
    bint fc_kvserver_is_drained(const fc_kvserver *s)
    int fc_kvserver_stop(fc_kvserver *s)
    void fc_kvserver_free(fc_kvserver *s)
    fc_kv_stats fc_kvserver_stats(fc_kvserver *s)
    fc_kv_limits fc_kvserver_limits(const fc_kvserver *s)
    void fc_kvserver_log_report(const fc_kvserver *s, fc_wal_report *out)
    const uint64_t *fc_kvserver_request_times(const fc_kvserver *s)
    const char *fc_kvserver_node_id(const fc_kvserver *s)


cdef class Node:
    cdef fc_kvserver *s
    cdef Disk disk
    cdef Reactor reactor      # None until the node is started.
    cdef list contexts        # Keeps alive the TLS contexts and buffers that the server points to.
    cdef fc_kv_rule *rules
    cdef list prefixes        # Keeps alive the strings that `rules` points to.
    cdef bint stopped
    cdef object on_message    # The callback for messages from other cluster nodes, or None.
    cdef object shut_down     # The callback for SHUTDOWN, or None.

    cdef fc_kvserver *use(self) except NULL
    cdef fc_kvserver *started(self) except NULL
    cdef int store_rules(self, rules) except -1

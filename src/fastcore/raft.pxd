# Cython interface of fastcore.raft. `Member.r` is the underlying fc_raft (cext/include/fc/raft/raft.h).
from libc.stddef cimport size_t
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t

cimport cython

from fastcore._internal.cbase cimport fc_grow, fc_grow_init, fc_grow_reset


cdef extern from "fc/raft/raft.h" nogil:
    enum:
        FC_RAFT_MEMBERS
        FC_RAFT_VOTER
        FC_RAFT_OLD_VOTER
        FC_RAFT_LEARNER
        FC_RAFT_ENOMEM
        FC_RAFT_ENOTLEADER
        FC_RAFT_EFULL
        FC_RAFT_EBUSY
        FC_RAFT_EMEMBERS
        FC_RAFT_EFORMAT
        FC_RAFT_EUNKNOWN
        FC_RAFT_INSTALL_SNAPSHOT
    ctypedef struct fc_raft:
        pass
    ctypedef struct fc_raft_entry:
        uint64_t term
        const char *p
        uint32_t n
        uint8_t kind
    ctypedef struct fc_raft_member:
        uint64_t id
        uint8_t role
    ctypedef struct fc_raft_members:
        uint32_t len
        fc_raft_member *all
    ctypedef struct fc_raft_state:
        uint64_t current_term
        uint64_t voted_for
        uint64_t commit_index
        uint64_t snapshot_index
        uint64_t snapshot_term
        fc_raft_members members
        uint64_t boot_id
        uint64_t loss_count
        bint recovering
        uint32_t promise_ms
    ctypedef struct fc_raft_options:
        uint64_t id
        uint32_t heartbeat_ms
        uint32_t election_ms
        uint32_t message_bytes
        uint32_t inflight_max
        uint64_t inflight_bytes
        uint64_t uncommitted_max
        bint lease
        uint64_t boot_id
        uint32_t recovery_timeout_ms
        uint64_t seed
    ctypedef struct fc_raft_message:
        uint64_t to
        uint64_t term
        uint64_t index
        uint8_t kind
    ctypedef struct fc_raft_status:
        uint64_t id
        uint64_t term
        uint64_t leader
        uint64_t commit_index
        uint64_t last_log_index
        uint64_t snapshot_index
        uint64_t durable_index
        int role
    ctypedef struct fc_raft_peer:
        uint64_t id
        uint64_t match_index
        uint64_t next_index
        uint64_t since_contact_ms
        bint needs_snapshot
    ctypedef struct fc_raft_read_request:
        uint64_t term
        uint64_t round
        uint64_t index
    ctypedef struct fc_raft_save:
        uint64_t number
        fc_raft_state state
        uint64_t first
        uint64_t last
    fc_raft *fc_raft_new(const fc_raft_options *options, const fc_raft_state *state, uint64_t now_ms)
    int fc_raft_load(fc_raft *r, const fc_raft_entry *entry)
    void fc_raft_free(fc_raft *r)
    void fc_raft_tick(fc_raft *r, uint64_t now_ms)
    int fc_raft_step(fc_raft *r, uint64_t now_ms, const fc_raft_message *m)
    void fc_raft_flush(fc_raft *r)
    fc_raft_status fc_raft_status_of(const fc_raft *r)
    int64_t fc_raft_propose(fc_raft *r, const char *p, size_t n, bint unflushed)
    int fc_raft_read_index(fc_raft *r, fc_raft_read_request *request)
    int fc_raft_read_ready(const fc_raft *r, const fc_raft_read_request *request)
    bint fc_raft_has_lease(const fc_raft *r, uint64_t now_ms)
    int fc_raft_change_membership(fc_raft *r, const fc_raft_members *wanted)
    const fc_raft_members *fc_raft_members_of(const fc_raft *r)
    int fc_raft_transfer_leadership(fc_raft *r, uint64_t to)
    bint fc_raft_peer_of(const fc_raft *r, uint64_t id, fc_raft_peer *peer)
    void fc_raft_unreachable(fc_raft *r, uint64_t id)
    const fc_raft_message *fc_raft_outgoing(fc_raft *r)
    int fc_raft_message_write(const fc_raft *r, const fc_raft_message *m, fc_grow *out)
    int fc_raft_message_read(fc_raft_message *m, const char *p, size_t n)
    bint fc_raft_to_save(fc_raft *r, fc_raft_save *save)
    void fc_raft_saved(fc_raft *r, uint64_t number)
    fc_raft_entry fc_raft_entry_at(const fc_raft *r, uint64_t index)
    void fc_raft_compact(fc_raft *r, uint64_t index)
    void fc_raft_snapshot_meta_at(const fc_raft *r, uint64_t index, uint64_t *term, fc_raft_members *members)
    bint fc_raft_needs_snapshot(const fc_raft *r, uint64_t index, uint64_t term)
    int fc_raft_restore(fc_raft *r, uint64_t index, uint64_t term, const fc_raft_members *members)
    void fc_raft_snapshot_done(fc_raft *r, uint64_t id, uint64_t index)


@cython.final
cdef class Member:
    cdef fc_raft *r
    cdef load(self, entry)
    cdef int check(self, int64_t rc, str subject) except -1
    cdef uint64_t clock(self, double now) except? 0

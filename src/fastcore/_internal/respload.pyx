"""A load generator for a RESP server or cluster. fc/loadgen/respload.h defines how results are counted.

    report = run("127.0.0.1", 6379, clients=64, reads=0.9, duration=10)
    report["rate"], report["reads"]["latency_us"]["p99"], report["errors"]
"""

import os
import socket
import time

from cpython.exc cimport PyErr_CheckSignals
from libc.errno cimport errno
from libc.stdint cimport uint32_t, uint64_t

from fastcore._internal.cbase cimport fc_slice

from fastcore._internal.loadgen import UnreachableError, allow_descriptors
from fastcore.resp import Reader, ReplyError, RespError, pack_command

__all__ = ["UnreachableError", "run"]


cdef extern from "<sys/socket.h>" nogil:
    ctypedef unsigned int socklen_t
    struct sockaddr:
        pass
    struct sockaddr_storage:
        pass
    int getpeername(int fd, sockaddr *addr, socklen_t *len)


cdef extern from "fc/base/hist.h" nogil:
    ctypedef struct fc_hist_layout:
        pass
    enum:
        FC_HIST_SUM
    uint64_t fc_hist_quantile(fc_hist_layout l, const uint64_t *cells, double q)


cdef extern from "fc/loadgen/respload.h" nogil:
    fc_hist_layout FC_RESPLOAD_LATENCY
    enum:
        FC_RESPLOAD_PIPELINE_MAX
        FC_RESPLOAD_VALUE_MAX
        FC_RESPLOAD_ERRORS_MAX
    uint64_t FC_RESPLOAD_KEYS_MAX
    ctypedef enum fc_respload_phase:
        FC_RESPLOAD_FILL

    ctypedef struct fc_respload_options:
        uint32_t clients
        uint32_t pipeline
        double reads
        uint64_t keys
        uint32_t value_bytes
        bint cluster
        bint fill
        fc_slice setup_commands
        uint32_t setup_replies
        uint64_t seed
        uint64_t warmup_ns
        uint64_t duration_ns
        uint64_t timeout_ns

    ctypedef struct fc_respload_error:
        char *word
        uint64_t count

    ctypedef struct fc_respload_status:
        fc_respload_phase phase
        uint64_t begin_ns
        uint64_t end_ns
        uint64_t filled
        uint64_t reads
        uint64_t writes
        uint64_t missing
        uint64_t redirected
        uint64_t connections
        uint64_t failed
        fc_respload_error *errors
        uint64_t *read_latency
        uint64_t *write_latency

    ctypedef struct fc_respload:
        pass
    fc_respload *fc_respload_new(const fc_respload_options *options)
    void fc_respload_free(fc_respload *load)
    int fc_respload_node(fc_respload *load, const sockaddr *addr, uint32_t addr_len)
    void fc_respload_assign_slots(fc_respload *load, uint32_t first_slot, uint32_t last_slot, int node)
    bint fc_respload_run(fc_respload *load, uint64_t slice_ns)
    void fc_respload_stop(fc_respload *load)
    fc_respload_status fc_respload_status_now(const fc_respload *load)


SLICE = 0.1  # Seconds that the load test runs in C before it pauses to handle signals and report progress.
_WAITING = object()
QUANTILES = {"p50": 0.5, "p99": 0.99, "p99.9": 0.999}


cdef int _add_node(fc_respload *load, object connection) except -1:
    cdef sockaddr_storage addr
    cdef socklen_t addr_len = sizeof(addr)
    if getpeername(connection.fileno(), <sockaddr *>&addr, &addr_len) != 0:
        raise UnreachableError(f"the server closed the connection immediately after accepting it: {os.strerror(errno)}")
    return max(0, fc_respload_node(load, <sockaddr *>&addr, addr_len))


def _execute(connection, *command):
    """Send a command and return its reply. Raises UnreachableError on an error reply or a connection failure."""
    reader = Reader(encoding="utf-8", errors="replace", notEnoughData=_WAITING)
    try:
        connection.sendall(pack_command(command))
        while (reply := reader.gets()) is _WAITING:
            if not (data := connection.recv(65536)):
                raise UnreachableError(f"the server closed the connection before it replied to {command[0]}")
            reader.feed(data)
    except (OSError, RespError) as error:
        raise UnreachableError(f"the server sent no valid reply to the {command[0]} command: {error}") from None
    if isinstance(reply, ReplyError):
        raise UnreachableError(f"the server rejected {command[0]}: {reply}")
    return reply


cdef _find_nodes(fc_respload *load, first, timeout):
    """Load the slot map with CLUSTER SLOTS. Slots of unreachable nodes are resolved later by MOVED replies."""
    host = first.getpeername()[0]
    for begin, end, master, *_ in _execute(first, "CLUSTER", "SLOTS"):
        try:
            with socket.create_connection((master[0] or host, master[1]), timeout) as connection:
                fc_respload_assign_slots(load, begin, end, _add_node(load, connection))
        except OSError:
            continue


def run(str host not None, int port, *, bint cluster=False, uint32_t clients=64, uint32_t pipeline=1, double reads=0.9,
        uint64_t keys=100_000, uint32_t value_bytes=100, bint fill=True, double duration=10.0, double warmup=0.5,
        double timeout=10.0, str user="", str password="", progress=None):
    """Run a load test and return its Report. Ctrl-C ends the test early and returns partial results.

    Args:
        pipeline: Requests in flight per client across all nodes, 1 to 4096.
        reads: Fraction of requests that are GET, 0 to 1. The rest are SET.
        keys: Number of distinct keys, chosen uniformly.
        fill: Whether to write every key once before timing starts.
        duration: Seconds to measure.
        warmup: Seconds to run before measuring.
        timeout: Seconds to wait for a connection or a reply.
        progress: Called once per second with (phase, seconds, completed, failed); phase is "fill" or "run".

    Raises:
        ValueError: An option is invalid.
        UnreachableError: The server cannot be reached or rejects a set-up command.
        OSError: The limit on open files is too low.
    """
    if not 1 <= pipeline <= FC_RESPLOAD_PIPELINE_MAX or clients == 0:
        raise ValueError(
            f"clients must be at least 1 (got {clients}), and pipeline must be between 1 and "
            f"{FC_RESPLOAD_PIPELINE_MAX} (got {pipeline})"
        )
    if not 0 <= reads <= 1:
        raise ValueError(f"the fraction of read commands (`reads`) must be between 0 and 1, not {reads}")
    if not 1 <= keys <= FC_RESPLOAD_KEYS_MAX or value_bytes > FC_RESPLOAD_VALUE_MAX:
        raise ValueError(
            f"keys must be between 1 and {FC_RESPLOAD_KEYS_MAX} (got {keys}), and value_bytes must be at most "
            f"{FC_RESPLOAD_VALUE_MAX} (got {value_bytes})"
        )
    if not 0 < duration <= 1e6 or not 0 <= warmup <= 1e6 or not 0 < timeout <= 1e6:
        raise ValueError(
            f"duration ({duration}), timeout ({timeout}) and warmup ({warmup}) must each be between 0 and 1e6 "
            "seconds, and only warmup may be 0"
        )
    login = ("AUTH", *((user,) if user else ()), password) if password else ()
    cdef bytes setup_commands = pack_command(login) if login else b""
    cdef fc_respload_options o
    o.clients, o.pipeline, o.reads, o.keys, o.value_bytes = clients, pipeline, reads, keys, value_bytes
    o.cluster, o.fill, o.seed = cluster, fill, time.time_ns()
    o.setup_commands = fc_slice(setup_commands, len(setup_commands))
    o.setup_replies = 1 if login else 0
    o.warmup_ns, o.duration_ns = <uint64_t>(warmup * 1e9), <uint64_t>(duration * 1e9)
    o.timeout_ns = <uint64_t>(timeout * 1e9)
    allow_descriptors(clients)
    try:
        first = socket.create_connection((host, port), timeout)
    except OSError as error:
        raise UnreachableError(f"cannot reach {host}:{port}: {error.strerror or error}") from None
    cdef fc_respload *load = fc_respload_new(&o)
    if load is NULL:
        first.close()
        raise OSError(errno, os.strerror(errno))
    try:
        with first:
            if login:
                _execute(first, *login)
            _execute(first, "PING")
            _add_node(load, first)
            if cluster:
                _find_nodes(load, first, timeout)
        return _run(load, progress)
    finally:
        fc_respload_free(load)


cdef _run(fc_respload *load, progress):
    cdef uint64_t slice_ns = <uint64_t>(SLICE * 1e9)
    cdef bint done = False
    cdef fc_respload_status st
    reported_at, cpu_start = time.monotonic(), time.process_time()
    try:
        while not done:
            with nogil:
                done = fc_respload_run(load, slice_ns)
            PyErr_CheckSignals()
            if progress is not None and time.monotonic() - reported_at >= 1:
                reported_at = time.monotonic()
                st = fc_respload_status_now(load)
                filling = st.phase == FC_RESPLOAD_FILL
                completed = st.filled if filling else st.reads + st.writes
                progress("fill" if filling else "run", _seconds(&st), completed, st.failed)
    except KeyboardInterrupt:
        fc_respload_stop(load)
    st = fc_respload_status_now(load)
    seconds = _seconds(&st)
    return {
        "seconds": seconds,
        "rate": (st.reads + st.writes) / seconds if seconds else 0.0,
        "reads": {"completed": st.reads, "missing": st.missing, "latency_us": _latency(st.reads, st.read_latency)},
        "writes": {"completed": st.writes, "latency_us": _latency(st.writes, st.write_latency)},
        "failed": st.failed,
        "errors": {st.errors[i].word.decode("latin-1"): st.errors[i].count
                   for i in range(FC_RESPLOAD_ERRORS_MAX) if st.errors[i].count},
        "redirected": st.redirected,
        "connections": st.connections,
        "cpu_seconds": time.process_time() - cpu_start,
        "interrupted": not done,
    }


cdef double _seconds(const fc_respload_status *st) noexcept:
    return <double>(st.end_ns - st.begin_ns) / 1e9 if st.end_ns > st.begin_ns else 0


cdef _latency(uint64_t count, const uint64_t *cells):
    if not count:
        return None
    summary = {"mean": cells[FC_HIST_SUM] / 1e3 / count}
    for name, q in QUANTILES.items():
        summary[name] = fc_hist_quantile(FC_RESPLOAD_LATENCY, cells, q) / 1e3
    return summary

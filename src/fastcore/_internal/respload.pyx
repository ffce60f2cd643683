"""Load from C on a server that speaks RESP, or on a cluster (cext/loadgen/resp; fc/loadgen/respload.h says what counts as what).

    report = run("127.0.0.1", 6379, clients=64, reads=0.9, duration=10)
    report["rate"], report["reads"]["latency_us"]["p99"], report["errors"]
"""

import os
import socket
import time

from libc.errno cimport errno
from libc.stdint cimport uint32_t, uint64_t

from fastcore._internal.loadgen import Unreachable, allow_descriptors
from fastcore.resp import Reader, ReplyError, RespError, pack_command

__all__ = ["Unreachable", "run"]


cdef extern from "<sys/socket.h>" nogil:
    ctypedef unsigned int socklen_t
    struct sockaddr:
        pass
    struct sockaddr_storage:
        pass
    int getpeername(int fd, sockaddr *addr, socklen_t *len)


cdef extern from "fc/base/base.h" nogil:
    ctypedef struct fc_slice:
        const char *p
        size_t n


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
        fc_slice greeting
        uint32_t greetings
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
    void fc_respload_place(fc_respload *load, uint32_t first_slot, uint32_t last_slot, int node)
    bint fc_respload_run(fc_respload *load, uint64_t slice_ns)
    void fc_respload_stop(fc_respload *load)
    fc_respload_status fc_respload_status_now(const fc_respload *load)


cdef extern from "Python.h":
    int PyErr_CheckSignals() except -1


SLICE = 0.1  # seconds in C before Python looks for signals and the time to report progress
_WAITING = object()
QUANTILES = {"p50": 0.5, "p99": 0.99, "p99.9": 0.999}


cdef int _add(fc_respload *load, object connection) except -1:
    cdef sockaddr_storage addr
    cdef socklen_t addr_len = sizeof(addr)
    if getpeername(connection.fileno(), <sockaddr *>&addr, &addr_len) != 0:
        raise Unreachable(f"the connection was closed at once: {os.strerror(errno)}")
    return max(0, fc_respload_node(load, <sockaddr *>&addr, addr_len))


def _ask(connection, *command):
    """The answer. Raises Unreachable when it is an error, or none."""
    reader = Reader(encoding="utf-8", errors="replace", notEnoughData=_WAITING)
    try:
        connection.sendall(pack_command(command))
        while (answer := reader.gets()) is _WAITING:
            if not (data := connection.recv(65536)):
                raise Unreachable("the server closed the connection")
            reader.feed(data)
    except (OSError, RespError) as error:
        raise Unreachable(f"no answer to {command[0]}: {error}") from None
    if isinstance(answer, ReplyError):
        raise Unreachable(f"the server says to {command[0]}: {answer}")
    return answer


cdef _find_nodes(fc_respload *load, first, timeout):
    """Who has which slots. Of a node that cannot be reached others will tell."""
    host = first.getpeername()[0]
    for begin, end, master, *_ in _ask(first, "CLUSTER", "SLOTS"):
        try:
            with socket.create_connection((master[0] or host, master[1]), timeout) as connection:
                fc_respload_place(load, begin, end, _add(load, connection))
        except OSError:
            continue


def run(str host not None, int port, *, bint cluster=False, uint32_t clients=64, uint32_t pipeline=1, double reads=0.9,
        uint64_t keys=100_000, uint32_t value_bytes=100, bint fill=True, double duration=10.0, double warmup=0.5,
        double timeout=10.0, str user="", str password="", progress=None):
    """Run a whole load and return its report (the TypedDict Report).

    clients: how many, each with `pipeline` requests in flight (1 to 4096), in a cluster over all nodes.
    reads: the share of GETs, 0 to 1; the rest are SETs. keys: how many different ones, drawn evenly; fill: each is
    written once before the clock starts. duration, warmup, timeout: seconds.
    progress(phase, seconds, answered, failed) is called once a second; phase is "fill" or "run". Ctrl-C ends the load,
    and what was measured is reported.

    Raises ValueError for options that make no sense, Unreachable when there is no such server, OSError when this
    process may not have the descriptors.
    """
    if not 1 <= pipeline <= FC_RESPLOAD_PIPELINE_MAX or clients == 0:
        raise ValueError(f"clients from 1, pipeline from 1 to {FC_RESPLOAD_PIPELINE_MAX}")
    if not 0 <= reads <= 1:
        raise ValueError(f"reads is {reads}: a share from 0 to 1")
    if not 1 <= keys <= FC_RESPLOAD_KEYS_MAX or value_bytes > FC_RESPLOAD_VALUE_MAX:
        raise ValueError(f"keys from 1 to {FC_RESPLOAD_KEYS_MAX}, values up to {FC_RESPLOAD_VALUE_MAX} bytes")
    if not 0 < duration <= 1e6 or not 0 <= warmup <= 1e6 or not 0 < timeout <= 1e6:
        raise ValueError("duration and timeout are seconds, more than 0; warmup may be 0")
    login = ("AUTH", *((user,) if user else ()), password) if password else ()
    cdef bytes greeting = pack_command(login) if login else b""
    cdef fc_respload_options o
    o.clients, o.pipeline, o.reads, o.keys, o.value_bytes = clients, pipeline, reads, keys, value_bytes
    o.cluster, o.fill, o.seed = cluster, fill, time.time_ns()
    o.greeting = fc_slice(greeting, len(greeting))
    o.greetings = 1 if login else 0
    o.warmup_ns, o.duration_ns = <uint64_t>(warmup * 1e9), <uint64_t>(duration * 1e9)
    o.timeout_ns = <uint64_t>(timeout * 1e9)
    allow_descriptors(clients)
    try:
        first = socket.create_connection((host, port), timeout)
    except OSError as error:
        raise Unreachable(f"cannot reach {host}:{port}: {error.strerror or error}") from None
    cdef fc_respload *load = fc_respload_new(&o)
    if load is NULL:
        first.close()
        raise OSError(errno, os.strerror(errno))
    try:
        with first:
            if login:
                _ask(first, *login)
            _ask(first, "PING")
            _add(load, first)
            if cluster:
                _find_nodes(load, first, timeout)
        return _run(load, progress)
    finally:
        fc_respload_free(load)


cdef _run(fc_respload *load, progress):
    cdef uint64_t slice_ns = <uint64_t>(SLICE * 1e9)
    cdef bint done = False
    cdef fc_respload_status st
    said, used = time.monotonic(), time.process_time()
    try:
        while not done:
            with nogil:
                done = fc_respload_run(load, slice_ns)
            PyErr_CheckSignals()
            if progress is not None and time.monotonic() - said >= 1:
                said = time.monotonic()
                st = fc_respload_status_now(load)
                filling = st.phase == FC_RESPLOAD_FILL
                answered = st.filled if filling else st.reads + st.writes
                progress("fill" if filling else "run", _seconds(&st), answered, st.failed)
    except KeyboardInterrupt:
        fc_respload_stop(load)
    st = fc_respload_status_now(load)
    seconds = _seconds(&st)
    return {
        "seconds": seconds,
        "rate": (st.reads + st.writes) / seconds if seconds else 0.0,
        "reads": {"answered": st.reads, "missing": st.missing, "latency_us": _latency(st.reads, st.read_latency)},
        "writes": {"answered": st.writes, "latency_us": _latency(st.writes, st.write_latency)},
        "failed": st.failed,
        "errors": {st.errors[i].word.decode("latin-1"): st.errors[i].count
                   for i in range(FC_RESPLOAD_ERRORS_MAX) if st.errors[i].count},
        "redirected": st.redirected,
        "connections": st.connections,
        "cpu_seconds": time.process_time() - used,
        "interrupted": not done,
    }


cdef double _seconds(const fc_respload_status *st) noexcept:
    return <double>(st.end_ns - st.begin_ns) / 1e9 if st.end_ns > st.begin_ns else 0


cdef _latency(uint64_t count, const uint64_t *cells):
    if not count:
        return None
    found = {"mean": cells[FC_HIST_SUM] / 1e3 / count}
    for name, q in QUANTILES.items():
        found[name] = fc_hist_quantile(FC_RESPLOAD_LATENCY, cells, q) / 1e3
    return found

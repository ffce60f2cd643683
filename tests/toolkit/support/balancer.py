"""A ctypes binding of the load balancer in cext/include/fc/proxy/balance.h. The product calls it only from C."""

import ctypes
import functools
import subprocess
import tempfile
from ctypes import byref, c_bool, c_double, c_int, c_uint32, c_uint64, c_void_p

from fastcore._internal.proxy import BALANCE
from fastcore.hashing import hash64
from tests.support.processes import ROOT

TARGETS_MAX = 1024
SOURCES = ("proxy/upstream/balance.c", "ds/maglev.c", "ds/rendezvous.c", "base/hash.c")


class _Target(ctypes.Structure):
    _fields_ = (("weight", c_uint32), ("id", c_uint64))


class _Options(ctypes.Structure):
    _fields_ = (("policy", c_int), ("load_factor", c_double), *((name, c_uint64) for name in ("tau", "failed", "seed")))


@functools.cache
def _library() -> ctypes.CDLL:
    with tempfile.TemporaryDirectory() as directory:
        path = f"{directory}/balance.so"
        command = ["cc", "-O1", "-shared", "-fPIC", "-D_GNU_SOURCE", "-Iinclude", *SOURCES, "-lm", "-o", path]
        subprocess.run(command, cwd=ROOT / "cext", check=True)
        library = ctypes.CDLL(path)
    library.fc_balancer_new.restype = c_void_p
    library.fc_balancer_latency_ns.restype = c_double
    return library


class Balancer:
    """Selects among `targets`, which maps names to weights. The methods identify a target by its position."""

    def __init__(
        self, policy: str, targets: dict[str, int], *, load_factor: float | None = None, tau: float = 10, seed: int = 1
    ) -> None:
        options = _Options(BALANCE[policy], load_factor or 0, int(tau * 1e9), 10**9, seed)
        items = (_Target * len(targets))(*((weight, hash64(name.encode())) for name, weight in targets.items()))
        self._c = _library()
        self._handle = c_void_p(self._c.fc_balancer_new(byref(options), items, len(targets)))
        assert self._handle

    def __del__(self) -> None:
        self._c.fc_balancer_free(self._handle)

    def pick(self, *, now_ns: int = 0, key_hash: int = 0, available: int | None = None) -> int | None:
        """Select a target among those whose bit is set in `available`, or return None."""
        words = None if available is None else available.to_bytes(TARGETS_MAX // 8, "little")
        picked: int = self._c.fc_balancer_pick(self._handle, c_uint64(now_ns), c_uint64(key_hash), words)
        return None if picked < 0 else picked

    def started(self, target: int) -> None:
        self._c.fc_balancer_started(self._handle, target)

    def finished(self, target: int, *, now_ns: int = 0, latency_ns: int = 0, failed: bool = False) -> None:
        self._c.fc_balancer_finished(self._handle, target, c_uint64(now_ns), c_uint64(latency_ns), c_bool(failed))

    def active(self, target: int) -> int:
        return int(self._c.fc_balancer_active(self._handle, target))

    def latency_ns(self, target: int, *, now_ns: int = 0) -> float:
        return float(self._c.fc_balancer_latency_ns(self._handle, target, c_uint64(now_ns)))

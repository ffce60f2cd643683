"""Load balancing. The policies are described in cext/include/fc/proxy/balance.h."""

cimport cython
from libc.stdlib cimport calloc, free

POLICIES = {
    "round_robin": FC_BALANCE_ROUND_ROBIN,
    "least_connections": FC_BALANCE_LEAST_CONN,
    "p2c_ewma": FC_BALANCE_P2C_EWMA,
    "consistent_hash": FC_BALANCE_HASH,
}
TARGETS_MAX = FC_BALANCE_TARGETS_MAX
WEIGHT_MAX = FC_BALANCE_WEIGHT_MAX


@cython.final
cdef class Balancer:
    """Selects among weighted targets, which are identified by their position in `targets`.

    Args:
        policy: A key of POLICIES.
        targets: Maps each name to a weight from 0 (never selected) to WEIGHT_MAX.
        load_factor: Load bound for consistent hashing, at least 1. None disables the bound.
        tau: Decay time constant of the latency average, in seconds.
        failed: Latency penalty for a failed request, in seconds.

    Raises:
        ValueError: The policy is unknown, or a value is out of range.
    """

    def __cinit__(
        self,
        str policy not None,
        targets,
        *,
        load_factor=None,
        double tau=10.0,
        double failed=1.0,
        uint64_t seed=1,
        bytes key=bytes(16),
    ):
        cdef fc_balance_options options = FC_BALANCE_OPTIONS
        cdef fc_hash_key words = key_of(key)
        cdef bytes text
        if policy not in POLICIES:
            raise ValueError(f"policy must be one of {', '.join(POLICIES)}, not {policy!r}")
        if not 1 <= len(targets) <= TARGETS_MAX:
            raise ValueError(f"the number of targets must be between 1 and {TARGETS_MAX}, not {len(targets)}")
        if load_factor is not None and not load_factor >= 1:
            raise ValueError(f"load_factor must be at least 1, not {load_factor}")
        if not (tau >= 1e-9 and failed >= 0):
            raise ValueError(
                "tau (the latency average's decay time) must be positive, and failed (the latency penalty for a failed "
                f"request) must not be negative; got tau={tau}, failed={failed}"
            )
        options.policy = <fc_balance_policy><int>POLICIES[policy]
        options.load_factor = load_factor or 0
        options.tau_ns = <uint64_t>(tau * 1e9)
        options.failed_ns = <uint64_t>(failed * 1e9)
        options.seed = seed
        cdef fc_balance_target *items = <fc_balance_target *>calloc(len(targets), sizeof(fc_balance_target))
        if items == NULL:
            raise MemoryError
        try:
            for i, (name, weight) in enumerate(targets.items()):
                if not 0 <= weight <= WEIGHT_MAX:
                    raise ValueError(f"the weight of {name!r} must be between 0 and {WEIGHT_MAX}, not {weight}")
                text = name.encode()
                items[i] = fc_balance_target(weight, fc_hash(&words, <const char *>text, len(text)))
            self.balancer = fc_balancer_new(&options, items, len(targets))
        finally:
            free(items)
        if self.balancer == NULL:
            raise MemoryError
        self.length = len(targets)

    def __dealloc__(self):
        fc_balancer_free(self.balancer)

    cdef int check(self, object target) except -1:
        if not 0 <= target < self.length:
            raise IndexError(f"target index {target} is out of range for {self.length} targets")
        return 0

    def __len__(self):
        return self.length

    def pick(self, *, uint64_t now_ns=0, uint64_t key_hash=0, available=None):
        """Select a target and return its index, or None if none is available.

        Args:
            key_hash: Hash of the request's key, such as its client IP. Only consistent hashing uses it.
            available: Bitmask in which bit i is set if target i may be selected. None allows all targets.
        """
        cdef uint64_t[FC_BALANCE_WORDS_MAX] words
        cdef int picked
        if available is None:
            picked = fc_balancer_pick(self.balancer, now_ns, key_hash, NULL)
        else:
            for i in range(FC_BALANCE_WORDS_MAX):
                words[i] = available >> (64 * i) & 0xFFFFFFFFFFFFFFFF
            picked = fc_balancer_pick(self.balancer, now_ns, key_hash, words)
        return None if picked < 0 else picked

    def started(self, target):
        """Record that a request was sent to `target`."""
        self.check(target)
        fc_balancer_started(self.balancer, target)

    def finished(self, target, *, uint64_t now_ns=0, uint64_t latency_ns=0, bint failed=False):
        """Record that a request to the target with index `target` has ended.

        `latency_ns` is the time that the request took to receive its first response byte, or to fail.
        """
        self.check(target)
        fc_balancer_finished(self.balancer, target, now_ns, latency_ns, failed)

    def active(self, target):
        """Return the number of requests in flight to `target`."""
        self.check(target)
        return fc_balancer_active(self.balancer, target)

    def latency_ns(self, target, *, uint64_t now_ns=0):
        """Return the latency estimate of `target` in nanoseconds, or 0.0 if it has never been measured.

        The estimate is a moving average that rises immediately on a slow response and then decays (peak EWMA).
        """
        self.check(target)
        return fc_balancer_latency_ns(self.balancer, target, now_ns)

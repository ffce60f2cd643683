"""The KV target with its clusters in sharded mode, and with leaderless keys."""

from collections.abc import Iterator

from tests.support.fuzz.conversation import steps
from tests.support.fuzz.target import Seed
from tests.support.fuzz.targets.kv import Kv

KINDS = ", ".join(f"{{prefix: '{kind}:', kind: {kind}, n: $N}}" for kind in ("register", "siblings", "set", "counter"))


class Sharded(Kv):
    cluster_settings = f"mode: sharded\nleaderless: [{KINDS}]\n"
    groups = 2

    def seeds(self) -> Iterator[Seed]:
        yield steps("s", "MSET\ta\t1\tb\t2\rGET\ta\rSCAN\t0\rCLUSTER\tSHARDS\rCLUSTER\tNODES"), b"myself"
        for words in ("SLOTS", "INFO", "MYID", "KEYSLOT\ta", "COUNTKEYSINSLOT\t1", "GETKEYSINSLOT\t15495\t9"):
            yield steps("s", f"SET\ta\t1\rCLUSTER\t{words}\rPING"), b"PONG"
        listing = "return {redis.call('keys', ARGV[1]), redis.call('scan', 0, 'match', ARGV[1])}"
        yield steps("s", f"EVAL\t{listing}\t1\t{{a}}\t{{a}}*\rDBSIZE\rKEYS\t*\rSCAN\t1\rSCAN\t3073\rPING"), b"PONG"
        yield steps("s", "SET\tregister:a\t1\rSET\tsiblings:a\t1\rSIBLINGS\tsiblings:a\rDEL\tregister:a"), b":1"
        yield steps("s", "INCRBY\tcounter:a\t2\rSADD\tset:a\tone\ttwo\rSREM\tset:a\tone\rSMEMBERS\tset:a"), b"two"
        for node, other in ("rq", "qr"):  # An election may fail these commands, so only the last reply is certain.
            for text in (
                "WATCH\ta\rMULTI\rINCR\ta\rEXEC\rGET\ta\rONCE\tt\t99\tINCR\ta\rEVAL\treturn 1\t1\ta\rPUBLISH\ta\tb",
                "SET\tsiblings:a\t1\rSADD\tset:a\tb\rINCR\tcounter:a\rGET\tcounter:a\rSCAN\t0",
            ):
                waiting = steps(other, "BLPOP\tl\t0") + steps(other.upper(), "SUBSCRIBE\ta")
                yield waiting + steps(node, f"{text}\rRPUSH\tl\t1\rPING"), b"PONG"
        yield from self._peer_seeds()

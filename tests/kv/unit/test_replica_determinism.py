"""Replicas that apply the same commands reach the same state, whatever their hash seeds. Log replication relies on
this.
"""

import random

from tests.kv.support.collection_commands import CollectionCommands
from tests.kv.support.key_commands import KeyCommands
from tests.kv.support.keyspace import Keyspace
from tests.support.seeds import SEED

COMMANDS = 20_000
IN_TABLE_ORDER = {"KEYS", "SCAN"}


def test_same_commands_produce_the_same_keyspace_on_all_replicas() -> None:
    seed = SEED
    keys = KeyCommands(seed)
    collections = CollectionCommands(seed)
    rng = random.Random(seed)
    draws = [keys.string_command, keys.generic_command, keys.sort_command, collections.command, collections.command]
    replicas = [Keyspace(seed=bytes([n]) * 16) for n in range(2)]
    now = 1_000_000_000_000
    for index in range(1, COMMANDS):
        words = [w if isinstance(w, bytes | int) else str(w) for w in rng.choice(draws)()]
        now += rng.randrange(2000)
        number = rng.getrandbits(64)
        replies = [replica.run(*words, now=now, index=index, seed=number) for replica in replicas]
        if words[0] not in IN_TABLE_ORDER:
            assert replies[0] == replies[1], f"seed {seed}: {words}"
        if index % 100 == 0:
            replicas[index // 100 % 2].sweep()  # The replicas free expired keys at different times.
        if index % 5000 == 0:  # A replica that starts from a snapshot must behave like the others.
            restored = Keyspace()
            for chunk in replicas[0].snapshot():
                restored.load(chunk)
            assert restored.index == replicas[0].index
            replicas[1] = restored
    assert sorted(replicas[0].run("KEYS", "*", now=now) or b"") == sorted(replicas[1].run("KEYS", "*", now=now) or b"")

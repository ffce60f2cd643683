"""Copies of a keyspace that hear the same commands are the same, whatever their hash tables are like: what a replicated log
stands on."""

import random

from fastcore.keyspace import Keyspace
from tests.support.kv.collection_commands import CollectionCommands
from tests.support.kv.key_commands import KeyCommands
from tests.support.seeds import SEED

COMMANDS = 20_000
IN_TABLE_ORDER = {"KEYS", "SCAN"}


def test_the_same_commands_make_the_same_keyspace() -> None:
    seed = SEED
    keys, collections, chance = KeyCommands(seed), CollectionCommands(seed), random.Random(seed)
    draws = [keys.of_strings, keys.of_any, keys.of_sort, collections.command, collections.command]
    copies = [Keyspace(seed=bytes([n]) * 16) for n in range(2)]
    now = 1_000_000_000_000
    for index in range(1, COMMANDS):
        words = [w if isinstance(w, bytes | int) else str(w) for w in chance.choice(draws)()]
        now += chance.randrange(2000)
        number = chance.getrandbits(64)
        replies = [copy.run(*words, now=now, index=index, chance=number) for copy in copies]
        if words[0] not in IN_TABLE_ORDER:
            assert replies[0] == replies[1], f"seed {seed}: {words}"
        if index % 100 == 0:
            copies[index // 100 % 2].sweep()  # one has given back what the other has not
        if index % 5000 == 0:  # who comes later gets a copy, and goes on like the others
            late = Keyspace()
            for piece in copies[0].copy():
                late.load(piece)
            assert late.index == copies[0].index
            copies[1] = late
    assert sorted(copies[0].run("KEYS", "*", now=now) or b"") == sorted(copies[1].run("KEYS", "*", now=now) or b"")

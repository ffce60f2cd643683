"""No single command can crash the keyspace, or make it allocate or work without bound."""

import pytest

from tests.kv.support.keyspace import Keyspace

INT64_MAX = 2**63 - 1


@pytest.mark.parametrize("reverse", [[], ["REV"]], ids=["forward", "reverse"])
@pytest.mark.parametrize("ranks", [(INT64_MAX, -10), (INT64_MAX, -INT64_MAX - 1), (2**32, -(2**32))], ids=str)
def test_sorted_set_range_commands_with_extreme_ranks_select_no_members(
    ranks: tuple[int, int], reverse: list[str]
) -> None:
    keyspace = Keyspace()
    keyspace.run("ZADD", "z", 1, "a", 2, "b")
    assert keyspace.run("ZRANGESTORE", "d", "z", *ranks, *reverse) == b":0\r\n"
    assert keyspace.run("ZRANGE", "z", *ranks, *reverse) == b"*0\r\n"
    assert keyspace.run("ZREVRANGE", "z", *ranks) == b"*0\r\n"
    assert keyspace.run("ZREMRANGEBYRANK", "z", *ranks) == b":0\r\n"


def test_sort_may_refer_to_any_amount_of_data() -> None:
    keyspace = Keyspace()
    keyspace.run("RPUSH", "list", *[1] * 1100)
    keyspace.run("SETRANGE", "big1", 1 << 20, "x")
    assert keyspace.run("SORT", "list", "BY", "big*", "ALPHA", "STORE", "d") == b":1100\r\n"


@pytest.mark.parametrize("command", [["SDIFFSTORE", "d"], ["ZDIFFSTORE", "d", 51]], ids=str)
def test_subtracting_many_small_sets_from_a_large_set_is_not_rejected_as_too_expensive(command: list[str]) -> None:
    keyspace = Keyspace()
    keyspace.run("SADD", "large", *range(1000))
    for i in range(50):
        keyspace.run("SADD", i, i, "other")
    assert keyspace.run(*command, "large", *range(50)) == b":950\r\n"


def test_expired_keys_stay_expired_when_time_moves_back() -> None:
    keyspace = Keyspace()
    keyspace.run("SET", "short", 1, "PX", 10, now=1000)
    keyspace.run("SET", "long", 1, "PX", 10**9, now=1000)
    keyspace.run("SET", "ahead", 1, now=10**8)
    keyspace.run("SET", "new", 1, "PX", 10, now=1005)
    assert keyspace.run("MGET", "short", "long", "new", now=1006) == b"*3\r\n$-1\r\n$1\r\n1\r\n$1\r\n1\r\n"
    assert keyspace.sweep(1015) == 1


@pytest.mark.parametrize("command", [["SORT_RO", "stream"], ["SORT", "stream", "STORE", "d"]], ids=str)
def test_sort_command_rejects_a_key_of_type_stream(command: list[str]) -> None:
    keyspace = Keyspace()
    keyspace.run("XADD", "stream", 1, "field", "value")
    assert (keyspace.run(*command) or b"").startswith(b"-WRONGTYPE")


def test_reverse_range_can_start_at_the_largest_stream_id() -> None:
    keyspace = Keyspace()
    largest = f"{2**64 - 1}-{2**64 - 1}"
    keyspace.run("XADD", "stream", largest, "field", "value")
    assert keyspace.run("XREVRANGE", "stream", "+", largest) == keyspace.run("XRANGE", "stream", "-", "+") != b"*0\r\n"

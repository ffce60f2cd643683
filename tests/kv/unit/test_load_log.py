"""The log's summary of slow syncs and requests."""

from fastcore_services.kv.load_log import describe_slow


def test_only_new_slow_operations_are_described() -> None:
    before = {0.001: 10, 0.14: 1, 8.9: 1}
    after = {0.001: 900, 0.14: 3, 0.56: 1, 8.9: 1}
    assert describe_slow(before, after, "request(s)") == "3 request(s) took more than 0.1 s, the slowest about 0.6 s"


def test_fast_operations_and_a_reset_are_not_described() -> None:
    assert describe_slow({0.001: 10, 8.9: 1}, {0.001: 900, 8.9: 1}, "request(s)") == ""
    assert describe_slow({8.9: 1}, {}, "request(s)") == ""

"""The output relay finds the tracebacks that Python prints, and matches them to requests without guessing."""

import itertools
import traceback
from collections.abc import Callable
from datetime import UTC, datetime

import pytest

from fastcore_services.cli.exception_records import parse_json_record
from fastcore_services.cli.tracebacks import BYTES_MAX, Traceback, TracebackFinder
from fastcore_services.gateway.statistics.app_exceptions import AppException, ExceptionFile, match_requests
from fastcore_services.gateway.statistics.recent_requests import KEPT, RecentRequest


def caught(error: BaseException, cause: BaseException | None = None) -> BaseException:
    try:
        raise error from cause
    except BaseException as raised:
        return raised


def group() -> BaseException:
    return caught(BaseExceptionGroup("two", [caught(KeyError(1), caught(OSError())), ValueError("a\nb")]))


def syntax_error() -> BaseException:
    return caught(SyntaxError("invalid", ("shop.py", 1, 3, "a b")))


ERRORS: dict[str, Callable[[], BaseException]] = {
    "plain": lambda: caught(KeyError("a")),
    "lines": lambda: caught(ValueError("2 errors\nname\n  Field required\n\n[SQL: SELECT 1]")),
    "chained": lambda: caught(KeyError("a"), caught(ValueError("b\nc"))),
    "cause never raised": lambda: caught(KeyError("a"), ValueError("b")),
    "group": group,
    "after a group": lambda: caught(KeyError("a"), group()),
    "syntax": syntax_error,
}


def printed(name: str) -> str:
    return "".join(traceback.format_exception(ERRORS[name]())).rstrip()


def find(*writes: str) -> list[str | tuple[str, str]]:
    finder = TracebackFinder()
    found = [item for text in writes for item in finder.feed(text.encode().split(b"\n"))] + finder.close()
    return [(item.heading.decode(), item.text) if isinstance(item, Traceback) else item.decode() for item in found]


@pytest.mark.parametrize("name", ERRORS)
def test_traceback_is_one_item_between_its_neighbours(name: str) -> None:
    expected = ["before", ("failed", printed(name)), "INFO: after"]
    assert find(f"before\nfailed\n{printed(name)}\nINFO: after") == expected
    assert find(f"failed\n{printed(name)}", "any text") == [expected[1], "any text"]


def test_tracebacks_that_arrive_together_stay_apart() -> None:
    for first, second in itertools.product(ERRORS, ERRORS.keys() - {"cause never raised"}):
        found = find(f"one\n{printed(first)}\ntwo\n{printed(second)}")
        assert found == [("one", printed(first)), ("two", printed(second))]


@pytest.mark.parametrize("name", ["plain", "group", "after a group"])
def test_traceback_that_is_printed_line_by_line_is_one_item(name: str) -> None:
    assert find(*printed(name).split("\n")) == [("", printed(name))]


def test_endless_traceback_is_split_and_loses_no_line() -> None:
    (_, text), *rest = find("Traceback (most recent call last):" + "\n  frame" * BYTES_MAX)
    assert len(text) < BYTES_MAX + 100
    assert text.count("frame") + len(rest) == BYTES_MAX


def test_traceback_is_found_in_any_field_of_a_json_record() -> None:
    parsed = parse_json_record(b'{"event": "failed", "n": 1, "exc": "Traceback (most recent call last):\\nKeyError"}')
    assert parsed is not None
    assert parsed[1:] == ("failed", "Traceback (most recent call last):\nKeyError")
    assert parse_json_record(b"{Traceback (most recent call last):") is None


def request(request_id: str, start: float, end: float, path: str = "/", upstream: str = "web/a:1") -> RecentRequest:
    time = datetime.fromtimestamp(end, UTC).isoformat()
    return RecentRequest(time, "GET", path, 500, int((end - start) * 1e6), request_id, upstream=upstream)


def match(requests: list[RecentRequest], *times: float, message: str = "", text: str = "") -> list[str]:
    file = ExceptionFile(["web"], [AppException(time, message, text) for time in times])
    return [" ".join([found.basis, *found.request_ids]) for found in match_requests(file, requests)]


def test_exception_matches_by_time_only_a_request_to_the_application_that_ran_then() -> None:
    requests = [request("a", 10, 11), request("other", 10, 11, upstream="api/b:1")]
    assert match(requests, 9, 10.5, 20) == ["ambiguous", "time a", "ambiguous"]


def test_concurrent_requests_are_ambiguous_unless_the_message_has_a_path() -> None:
    requests = [request("a", 10, 11, "/v1/a%20b"), request("b", 10, 11, "/b")]
    assert match(requests, 10.5, 10.6) == ["ambiguous a b"] * 2
    assert match(requests, 10.5, message="ERROR in app: Exception on /a b [GET]") == ["time a"]
    assert match(requests, 10.5, message="Internal Server Error: /c") == ["ambiguous"]


def test_consecutive_requests_are_told_apart_only_if_each_has_one_exception() -> None:
    requests = [request("a", 10, 10.1), request("b", 10.2, 10.3), request("c", 10.4, 10.5)]
    assert match(requests, 10.11, 10.31, 10.51) == ["time a", "time b", "time c"]
    assert match(requests[:2], 10.05, 10.21, 10.31) == ["time a", "ambiguous a b", "ambiguous a b"]


def test_match_is_ambiguous_if_the_gateway_may_have_dropped_other_candidates() -> None:
    requests = [request("a", 10, 11), *(request(str(n), 20, 21) for n in range(KEPT - 1))]
    assert match(requests, 10.5) == ["ambiguous a"]


def test_id_in_a_note_or_in_the_log_message_decides() -> None:
    long_id = "0123456789abcdef"
    requests = [request("a", 10, 11), request(long_id, 10, 11)]
    assert match(requests, 10.5, text="KeyError\nfastcore request ID: forged\n  | fastcore request ID: z") == ["id z"]
    assert match(requests, 10.5, message=f"a [{long_id}] failed") == [f"id {long_id}"]

"""JSON body transforms (project, remove, rename and set), addressed by JSON Pointer."""

import cProfile
import gzip
import itertools
import json
import operator
import threading
from typing import Any
from unittest.mock import Mock

import gevent
import pytest
from hypothesis import given
from hypothesis import strategies as st

from fastcore.hooks import Request, Response
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.json_transforms import JsonTransforms
from fastcore_services.gateway.data.json_body import JsonEditor
from fastcore_services.gateway.data.json_threads import JsonThreads
from tests.support.waiting import SECONDS


def edited(value: Any, **changes: Any) -> Any:
    return json.loads(transformed(json.dumps(value).encode(), **changes))


def transformed(document: bytes, **changes: Any) -> bytes:
    response = Response(b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n\r\n", document)
    JsonEditor(JsonTransforms.model_validate(changes)).response(response)
    return response.body


def forwarded(document: str, **changes: Any) -> str | int:
    """Return the transformed request body, or the status that refuses it."""
    request = encoded_request(document.encode(), "identity")
    refusal = JsonEditor(JsonTransforms.model_validate(changes)).request(request)
    return request.body.decode() if refusal is None else refusal.status


USER = {"id": 7, "name": "Ann", "mail": "a@x", "tags": ["a", "b"], "home": {"city": "Rome", "zip": "1"}}


def user() -> Any:
    return json.loads(json.dumps(USER))


def test_projection_keeps_only_the_listed_json_members() -> None:
    assert edited(user(), project=["/id", "/home/city", "/missing", "/name/deeper"]) == {
        "id": 7,
        "home": {"city": "Rome"},
    }
    assert edited(user(), project=["/tags/1"]) == {"tags": ["b"]}
    assert edited([user(), None, "x"], project=["/id", "/0/mail"]) == [{"id": 7, "mail": "a@x"}, None]
    assert edited([user(), user()], project=["/id"]) == [{"id": 7}, {"id": 7}]
    assert edited({"items": [{"a": 1, "b": 2}, {"a": 3}]}, project=["/items/a"]) == {"items": [{"a": 1}, {"a": 3}]}
    assert edited(user(), project=["/home", "/home/city"])["home"] == USER["home"]
    assert edited(user(), project=["/home/city", "/home"])["home"] == USER["home"]


def test_remove_deletes_listed_members_and_ignores_missing_ones() -> None:
    assert edited(user(), remove=["/mail", "/home/zip", "/tags/0", "/no/where", "/tags/9", "/name/x"]) == {
        "id": 7,
        "name": "Ann",
        "tags": ["b"],
        "home": {"city": "Rome"},
    }


def test_rename_changes_member_names_and_overwrites_existing_ones() -> None:
    result = edited(user(), rename={"/mail": "email", "/home/zip": "code", "/missing": "x", "/tags/0": "x"})
    assert (result["email"], result["home"]["code"], result["tags"]) == ("a@x", "1", ["a", "b"])
    assert "mail" not in result and "x" not in result
    assert edited({"a": 1, "b": 2}, rename={"/a": "b"}) == {"b": 1}


def test_setting_a_json_value_succeeds_unless_its_path_leads_past_the_end_of_an_array_or_into_a_string() -> None:
    result = edited(user(), set={"/id": 8, "/new/deep": [1], "/tags/-": "c", "/tags/0": None, "/a~1b/~0": True})
    assert (result["id"], result["new"], result["tags"], result["a/b"]) == (
        8,
        {"deep": [1]},
        [None, "b", "c"],
        {"~": True},
    )
    with pytest.raises(ValueError, match="nothing can be set there"):
        edited(user(), set={"/tags/7": 1})
    with pytest.raises(ValueError, match="cannot be created"):
        edited(user(), set={"/name/first/x": 1})


def test_json_transform_first_selects_then_removes_then_renames_then_sets_members() -> None:
    result = edited(user(), project=["/id", "/mail"], remove=["/id"], rename={"/mail": "id"}, set={"/x": 1})
    assert result == {"id": "a@x", "x": 1}


def test_set_operation_gives_each_array_element_its_own_copy_of_the_value() -> None:
    assert edited([{}, {}], set={"/list": [], "/0/list/-": 1}) == [{"list": [1]}, {"list": []}]


@pytest.mark.parametrize("shape", ["X", "[X]", "[[X],X]"])
@pytest.mark.parametrize(
    ("changes", "result"),
    [
        ({"project": "/items/a"}, '{"a":1}'),
        ({"remove": "/items/b"}, '{"a":1}'),
        ({"rename": {"/items/b": 'c"'}}, r'{"a":1,"c\"":2}'),
        ({"set": {"/items/b": "\n"}}, r'{"a":1,"b":"\n"}'),
    ],
)
def test_every_operation_descends_into_arrays(shape: str, changes: dict[str, Any], result: str) -> None:
    document = shape.replace("X", '{"items":%s}' % shape)  # noqa: UP031
    assert forwarded(document.replace("X", r'{"a":1,"b":2}'), **changes) == document.replace("X", result)


def test_untouched_values_keep_their_original_json_text() -> None:
    kept = r'"n":[1234567890.123456789012,1e400,-0,1.10,1E+2,%s],"\u00e9\/":"\ud83d\\\"\\u0041é\t"' % ("9" * 5000)
    assert forwarded(rf'{{"p\u0061ssword":1,{kept}}}', remove="/password") == f"{{{kept}}}"


@given(
    st.recursive(st.floats(allow_nan=False, allow_infinity=False) | st.text(), lambda x: st.dictionaries(st.text(), x))
)
def test_removing_a_nonexistent_member_leaves_the_json_document_unchanged(value: Any) -> None:
    for ensure_ascii in (False, True):
        document = json.dumps(value, ensure_ascii=ensure_ascii, separators=(",", ":")).encode()
        assert transformed(document, remove="/no such member") == document


FRAGMENTS = [*'[]{},:" \n\0\f\\-+.e01é', "null", "true", "fals", '"a"', '"b":', r"\u00e9", r"\ud83d", r"\u12", r"\n"]


@given(
    st.lists(st.sampled_from(FRAGMENTS), min_size=1, max_size=8).map("".join), st.sampled_from(["%s", "[%s]", '"%s"'])
)
def test_parser_accepts_the_same_json_as_the_standard_library(text: str, frame: str) -> None:
    try:
        expected = json.loads(frame % text)
    except ValueError:
        assert forwarded(frame % text, remove="/x") == 400
    else:
        assert json.loads(str(forwarded(frame % text, remove="/x"))) == expected


@pytest.mark.parametrize(
    "document",
    [
        "[1,]",
        '{"a":1,}',
        "[,1]",
        "01",
        "1.",
        "1e+",
        "-",
        '"\\',
        r'"\u',
        "{}\0",
        "{1:2}",
        r'{"😀":1,"b":1,"\ud83d\ude00":2}',
    ],
)
def test_invalid_document_is_refused(document: str) -> None:
    assert forwarded(document, remove="/x") == 400


def test_nesting_is_limited_to_512_levels() -> None:
    assert forwarded("[" * 512 + '"a"' + "]" * 512, project="/x") == "[" * 512 + "]" * 512
    assert forwarded("[" * 513 + "]" * 513, project="/x") == 400


@pytest.mark.parametrize(
    "changes", [{"set": {"/a": "x" * 1000}}, {"rename": {"/b": "x" * 1000}}], ids=["set", "rename"]
)
def test_request_gets_413_if_the_json_transform_would_make_its_body_too_large(changes: dict[str, Any]) -> None:
    assert "x" * 1000 in str(forwarded('[{"b":0}]', max_bytes=10, **changes))
    assert forwarded("[" + '{"b":0},' * 10_000 + "{}]", **changes) == 413


def test_amount_of_python_code_executed_does_not_grow_with_document_size() -> None:
    """Python code holds the GIL, and so delays the worker's other clients."""

    def count_calls(elements: int) -> int:
        document = "[" + r'[[{"\n":1}]],' * elements + "{}]"
        with cProfile.Profile() as profile:
            assert forwarded(document, project="/a", remove="/b", rename={"/c": "d"}, set={"/e": 1}) != 400
        return sum(entry.callcount for entry in profile.getstats())

    assert count_calls(1) + 1000 > count_calls(10_000)


@pytest.mark.parametrize(
    ("changes", "document"),
    [
        ({"remove": "/admin"}, '{"Admin":true}'),
        ({"remove": "/admin"}, r'[{"admin":false,"\u0041DMIN":true}]'),
        ({"remove": "/admin"}, r'{"adm\u0131n":true}'),
        ({"remove": "/task"}, r'{"ta\u017f\u212a":1}'),
        ({"remove": "/user/admin"}, '{"User":{"admin":true}}'),
        ({"remove": ["/admin", "/Admin"]}, '{"ADMIN":true}'),
        ({"remove": ["/admin", "/meta/Admin"]}, '{"Admin":true}'),
        ({"rename": {"/admin": "claimed"}}, '{"Admin":true}'),
        ({"set": {"/role": "guest"}}, '{"role":"","Role":"admin"}'),
    ],
)
def test_request_gets_400_if_a_json_key_differs_only_in_letter_case_from_a_key_named_in_the_transform(
    changes: dict[str, Any], document: str
) -> None:
    assert forwarded(document, **changes) == 400
    assert json.loads(transformed(document.encode(), **changes)), "a response keeps the key"


@pytest.mark.parametrize(
    ("changes", "document", "result"),
    [
        ({"remove": "/admin"}, '{"a":{"Admin":1},"b":1,"B":1,"admin":1}', '{"a":{"Admin":1},"b":1,"B":1}'),
        ({"remove": ["/admin", "/Admin"]}, '{"Admin":1}', "{}"),
        ({"rename": {"/userid": "userId"}}, '[{"userId":1},{"userid":2}]', '[{"userId":1},{"userId":2}]'),
        ({"project": "/id", "set": {"/role": 0}}, '{"ID":1,"Role":1}', '{"role":0}'),
    ],
)
def test_json_key_in_another_letter_case_is_accepted_if_it_is_removed_a_rename_target_or_at_another_path(
    changes: dict[str, Any], document: str, result: str
) -> None:
    assert forwarded(document, **changes) == result


def test_transform_of_a_small_document_is_not_queued_behind_a_large_one() -> None:
    threads = JsonThreads()
    released = threading.Event()
    # Greenlets start in the order in which they were spawned.
    large = gevent.spawn(threads.run, lambda _: b"%d" % released.wait(SECONDS), bytes(1 << 20))
    small = gevent.spawn(threads.run, bytes.upper, b"a" * 2000)
    assert small.get() == b"A" * 2000
    released.set()
    assert large.get() == b"1"


HEADER_LINES = [
    *(f"Content-Type: application/{rest}" for rest in ("a+JSON; charset=utf-8", "json; charset=utf-7", "xml")),
    "Content-Type: application/x-www-form-urlencoded+json",
    *("content_type: text/plain", "-Content.Type-: a", "Content-Encoding: br", "_content_encoding: br", "X-Empty: "),
    *("Content-Digest: a", "digest: a", "Repr-Digest: a", "Content-MD5: a", "TE: trailers", "Trailer: a"),
]
ORDINARY_LINES = ['ETag: "é"', "X-Content-Type-Options: nosniff", "Content-Security-Policy: a", "Host: a"]


@pytest.mark.parametrize("framing", ["Content-Length: 9", "Transfer-Encoding: chunked\r\nExpect: 100-continue"])
@pytest.mark.parametrize("start", ["HTTP/1.1 200 OK", "HTTP/1.1 206 ", "POST /a?b HTTP/1.1", "POST /é HTTP/1.1"])
def test_inline_transform_gives_the_result_of_the_general_one_or_none(start: str, framing: str) -> None:
    editor = JsonEditor(JsonTransforms.model_validate({"remove": "/a"}))
    is_response = start.startswith("HTTP")
    bodies = [b'{"a":1, "b":2}', b'\xef\xbb\xbf{"a":1}', b"[]", b"", b'{"A": 1}', b'{"a":1,"a":1}', b'["\xff"]']
    for lines in itertools.product(["", "content-type: application/json", *HEADER_LINES], repeat=2):
        head = "\r\n".join([start, *filter(None, lines), *ORDINARY_LINES, framing, "", ""]).encode("latin-1")
        for body in bodies:
            inline = editor.edit_inline(head, body, is_response)
            if lines == ("content-type: application/json", "") and body == bodies[0]:
                assert (inline is None) == ("206" in start or "é" in start)
            if inline is not None:
                message = Response(head, body) if is_response else Request(head, body)
                assert (editor.response if is_response else editor.request)(message) is None
                assert (None if inline[1] == body else inline) == (
                    (message.text(), message.body) if message.changed else None
                )


@pytest.mark.parametrize(
    ("changes", "elements", "is_inline"),
    [
        ({"remove": "/a"}, 2000, True),
        ({"remove": "/a"}, 3000, False),
        ({"remove": [f"/{number}" for number in range(1000)]}, 100, False),
        ({"set": {"/a": [0] * 100}}, 10, True),
        ({"set": {"/a": [0] * 100}}, 100, False),
    ],
)
def test_transform_leaves_the_event_loop_if_the_document_is_large_grows_or_needs_many_passes(
    changes: dict[str, Any], elements: int, is_inline: bool
) -> None:
    run = Mock(side_effect=operator.call)
    editor = JsonEditor(JsonTransforms.model_validate(changes), run)
    body = b"[%b{}]" % (b"{}," * elements)
    head = b"POST / HTTP/1.1\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n" % len(body)
    assert editor.request(Request(head, body)) is None
    assert (editor.edit_inline(head, body, False) is not None, not run.called) == (is_inline, is_inline)


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=5),
    lambda inner: (
        st.lists(inner, max_size=4) | st.dictionaries(st.text(alphabet="ab01", max_size=2), inner, max_size=4)
    ),
    max_leaves=20,
)
PATHS = st.lists(st.sampled_from(["a", "b", "ab", "0", "1"]), min_size=1, max_size=3)


def lookup(value: Any, parts: list[str]) -> list[Any]:
    """Return a list that contains the value at the path `parts`, or an empty list if there is none."""
    for part in parts:
        if isinstance(value, dict) and part in value:
            value = value[part]
        elif isinstance(value, list) and part.isdigit() and int(part) < len(value):
            value = value[int(part)]
        else:
            return []
    return [value]


@given(JSON, PATHS)
def test_remove_deletes_exactly_the_addressed_value(value: Any, parts: list[str]) -> None:
    before = json.loads(json.dumps(value))
    after = edited(value, remove=["/" + "/".join(parts)])
    if not lookup(before, parts):
        assert after == before or "[" in json.dumps(before), "only an array lets a pointer match more"
        return
    (parent,) = lookup(before, parts[:-1])
    (shorter,) = lookup(after, parts[:-1])
    assert len(shorter) == len(parent) - 1
    if isinstance(parent, list):
        del parent[int(parts[-1])]
    else:
        del parent[parts[-1]]
    assert after == before


@given(JSON, PATHS)
def test_set_operation_stores_the_value_at_the_json_pointer(value: Any, parts: list[str]) -> None:
    try:
        after = edited(value, set={"/" + "/".join(parts): "new"})
        assert lookup(after, parts) == ["new"] or (not lookup(value, parts) and "[" in json.dumps(value))
    except ValueError:
        assert not lookup(value, parts)


@given(JSON, PATHS)
def test_json_projection_does_not_change_the_value_that_it_selects(value: Any, parts: list[str]) -> None:
    original = lookup(value, parts)
    ancestors = [lookup(value, parts[:n]) for n in range(len(parts))]
    if original and all(isinstance(step[0], dict) for step in ancestors):
        assert lookup(edited(value, project=["/" + "/".join(parts)]), parts) == original


def encoded_request(body: bytes, coding: str) -> Request:
    return Request(
        f"POST /a HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\nContent-Encoding: {coding}\r\n"
        f"Content-Length: {len(body)}\r\n\r\n".encode(),
        body,
    )


@pytest.mark.parametrize("coding", ["gzip", "X-GZIP"])
@pytest.mark.parametrize("at", [0, 4, 10])
def test_gzip_body_is_decompressed_before_transform(coding: str, at: int) -> None:
    editor = JsonEditor(JsonTransforms.model_validate({"remove": "/a"}))
    text = b'{"a":1,"b":2}'
    request = encoded_request(gzip.compress(text[:at]) + gzip.compress(text[at:]), coding)
    assert editor.request(request) is None
    assert (request.body, "content-encoding" in request.headers) == (b'{"b":2}', False)
    response = Response(
        b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Encoding: gzip\r\n\r\n", gzip.compress(text)
    )
    editor.response(response)
    assert (response.body, "content-encoding" in response.headers) == (b'{"b":2}', False)


@pytest.mark.parametrize(
    ("body", "coding", "status"),
    [
        (gzip.compress(b"{}")[:-1], "gzip", 400),
        (gzip.compress(b"{}") + b"x", "gzip", 400),
        (b"{}", "gzip", 400),
        (b"{}", "br", 415),
        (gzip.compress(gzip.compress(b"{}")), "gzip, gzip", 415),
        (gzip.compress(b"[%b]" % (b"1," * 500 + b"1")), "gzip", 413),
        (gzip.compress(b" " * 50_000_000), "gzip", 413),
        (gzip.compress(b" " * 60 + b"{}") + gzip.compress(b" " * 60), "gzip", 413),
        (gzip.compress(b" " * 98 + b"{}"), "gzip", 0),
    ],
    ids=["torn", "trailing data", "plain", "br", "twice", "large", "bomb", "large in two members", "just fits"],
)
def test_corrupt_oversized_or_unsupported_compressed_body_is_rejected(body: bytes, coding: str, status: int) -> None:
    editor = JsonEditor(JsonTransforms.model_validate({"set": {"/b": 1}, "max_bytes": 100}))
    rejection = editor.request(encoded_request(body, coding))
    assert (rejection.status if rejection else 0) == status
    head = f"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Encoding: {coding}\r\n\r\n".encode()
    if status:
        with pytest.raises(ValueError, match=r"gzip|Content-Encoding|decompressed body must not exceed"):
            editor.response(Response(head, body))


@pytest.mark.parametrize(
    ("route", "message"),
    [
        ("request_json: {}", "must have at least one of"),
        ("request_json: {remove: a}", "must start with a slash"),
        ("request_json: {remove: /a~2}", "use ~0 for ~"),
        ("request_json: {set: {/a: 1.0e+999}}", "must be a JSON value"),
        ("response_json: {remove: /a}, cache: {default_ttl: 1m}", "cannot be combined with `cache`"),
    ],
)
def test_invalid_json_transform_settings_are_rejected(route: str, message: str) -> None:
    text = (
        "cache: {memory: 16MB}\nupstreams: {u: {targets: ['127.0.0.1:1']}}\n"
        f"routes: [{{path: /, upstream: u, {route}}}]\n"
    )
    problems = [str(problem) for problem in load_settings("x.yaml", text=text, environ={}).problems]
    assert len(problems) == 1 and message in problems[0], problems

"""How the gateway routes HTTP/1 requests, and rewrites their headers and targets."""

import pytest

from tests.gateway.support.exchange import exchange
from tests.gateway.support.process import Gateway
from tests.support.http1 import EndOfStreamError, Wire, build_response, get
from tests.support.upstream import RawUpstream

TRUSTED = "127.0.0.2"

# --- Hop-by-hop headers -----------------------------------------------------------------------------------------------


def test_hop_by_hop_headers_are_removed_both_ways(client: Wire, upstream: RawUpstream) -> None:
    request = get(
        "/", "Connection: X-Mine, close-it", "X-Mine: 1", "Keep-Alive: timeout=5", "Proxy-Connection: keep-alive",
        "TE: gzip", "Upgrade-Insecure-Requests: 1", "X-Other: 2",
    )  # fmt: skip
    reply = build_response(
        b"ok", "Connection: X-Theirs", "X-Theirs: 1", "Keep-Alive: timeout=9", "Proxy-Connection: x", "Upgrade: h2c",
        "X-Kept: 3", "Set-Cookie: a=1", "Set-Cookie: b=2",
    )  # fmt: skip
    forwarded, response = exchange(client, upstream, request, reply)
    for name in ("connection", "x-mine", "keep-alive", "proxy-connection", "te"):
        assert forwarded[name] is None, name
    assert (forwarded["x-other"], forwarded["upgrade-insecure-requests"]) == ("2", "1")
    for name in ("connection", "x-theirs", "keep-alive", "proxy-connection", "upgrade"):
        assert response[name] is None, name
    assert response["x-kept"] == "3"
    assert response.fields.all("set-cookie") == ["a=1", "b=2"]


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("Authorization", "Bearer x"), ("Cookie", "a=1"), ("Content-Type", "text/plain"), ("Host", "a.test"),
        ("Via", "1.1 other"), ("X-Forwarded-For", "10.0.0.9"), ("Forwarded", "for=10.0.0.9"),
        ("X-Forwarded-Port", "444"), ("X-Real-IP", "10.0.0.9"),
    ],
)  # fmt: skip
def test_connection_header_cannot_remove_host_credential_content_type_or_forwarding_headers(
    gateway: Gateway, upstream: RawUpstream, name: str, value: str
) -> None:
    lines = [f"Connection: {name}"] + ([f"{name}: {value}"] if name != "Host" else [])
    with gateway.connect(TRUSTED) as client:
        forwarded, _ = exchange(client, upstream, get("/", *lines))
    assert any(value in found for found in forwarded.fields.all(name)), forwarded.fields


def test_via_header_is_added_to_request_and_response(client: Wire, upstream: RawUpstream) -> None:
    forwarded, response = exchange(client, upstream, get("/", "Via: 1.0 first"), build_response(b"ok", "Via: 1.1 last"))
    assert forwarded.fields.all("via") == ["1.0 first", "1.1 gw1"]
    assert response.fields.all("via") == ["1.1 last", "1.1 gw1"]


def test_forwarding_loop_gets_508(client: Wire) -> None:
    client.send(get("/", *["Via: 1.1 gw1, 1.0 other"] * 9, "Via: 1.1 gw1"))
    response = client.read_response()
    assert response.status == 508
    assert response.problem["type"] == "urn:fastcore:problem:loop"


def test_date_header_is_added_when_missing(client: Wire, upstream: RawUpstream) -> None:
    assert exchange(client, upstream, get())[1]["date"].endswith(" GMT")
    assert exchange(client, upstream, get(), build_response(b"ok", "Date: then"))[1]["date"] == "then"


# --- Forwarding headers -----------------------------------------------------------------------------------------------

FORGED = (
    "X-Forwarded-For: 6.6.6.6", "X-Forwarded-Proto: https", "X-Forwarded-Host: evil", "X-Forwarded-Port: 1",
    "Forwarded: for=6.6.6.6", "X-Real-IP: 6.6.6.6", "X-Request-Id: forged",
)  # fmt: skip


def scheme(gateway: Gateway) -> str:
    """Return the scheme that the clients of this module's gateway use."""
    return "https" if "\ntls:" in gateway.file.read_text() else "http"


def test_forwarding_headers_from_untrusted_client_are_replaced(
    client: Wire, upstream: RawUpstream, gateway: Gateway
) -> None:
    shadows = ("X_Forwarded_For: 6.6.6.6", "X-Forwarded_For: 6.6.6.6", "x_real_ip: 6.6.6.6", "X_Forwarded_Proto: https")
    forwarded, _ = exchange(client, upstream, get("/untrusted", *FORGED, *shadows))
    assert forwarded["x-forwarded-for"] == "127.0.0.1"
    assert forwarded["x-forwarded-proto"] == scheme(gateway)
    assert forwarded["x-forwarded-host"] == "a.test"
    assert forwarded["forwarded"] == f'for=127.0.0.1;proto={scheme(gateway)};host="a.test"'
    assert "6.6.6.6" not in str(forwarded.fields)
    assert "_" not in "".join(name for name, _ in forwarded.fields)
    assert forwarded["x-forwarded-port"] is None
    line = gateway.access_of("/untrusted")
    assert line["client"] == "127.0.0.1"
    assert line["request_id"] == forwarded["x-request-id"] != "forged"


def test_forwarding_headers_from_trusted_proxy_are_extended(gateway: Gateway, upstream: RawUpstream) -> None:
    lines = [
        "X-Forwarded-For: 6.6.6.6, 192.0.2.1",
        "X-Forwarded-For: 127.0.0.2",
        *FORGED[1:5],
        "X-Request-Id: theirs-1",
    ]
    with gateway.connect(TRUSTED) as client:
        forwarded, _ = exchange(client, upstream, get("/trusted", *lines))
    assert forwarded["x-forwarded-for"] == "6.6.6.6, 192.0.2.1, 127.0.0.2, 127.0.0.2"
    assert forwarded["x-forwarded-proto"] == "https"
    assert forwarded["x-forwarded-host"] == "evil"
    assert forwarded.fields.all("forwarded") == ["for=6.6.6.6", f'for=127.0.0.2;proto={scheme(gateway)};host="a.test"']
    assert forwarded["x-request-id"] == "theirs-1"
    line = gateway.access_of("/trusted")
    assert line["client"] == "192.0.2.1", "the client must be the rightmost untrusted address"
    assert line["request_id"] == "theirs-1"


@pytest.mark.parametrize("bad", ['a"b', "a\\b", "x" * 65, "", "sp ace"])
def test_invalid_request_id_is_replaced(gateway: Gateway, upstream: RawUpstream, bad: str) -> None:
    with gateway.connect(TRUSTED) as client:
        forwarded, _ = exchange(client, upstream, get("/", f"X-Request-Id: {bad}"))
    assert forwarded["x-request-id"] != bad
    assert len(forwarded["x-request-id"]) == 16


# --- Request targets and routing --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("sent", "seen"),
    [
        ("/", "/"),
        ("/a/./b/../c?x=/../y", "/a/c?x=/../y"),
        ("/../../etc/passwd", "/etc/passwd"),
        ("/strip/../only-x", "/only-x"),
        ("/%7Euser/%41", "/%7Euser/%41"),
        ("/a%2fb", "/a%2fb"),
        ("/?", "/?"),
        ("/strip/x?q", "/new/x?q"),
        ("/strip", "/new"),
        ("/bare", "/"),
        ("/bare/x", "/x"),
        ("/users/7/to/a/b?q=1", "/u/a/b/of/7?q=1"),
        ("http://other.test/abs?x", "/abs?x"),
        ("http://other.test", "/"),
    ],
)
def test_forwarded_path_is_normalized_and_rewritten(client: Wire, upstream: RawUpstream, sent: str, seen: str) -> None:
    assert exchange(client, upstream, get(sent))[0].target == seen


@pytest.mark.parametrize("sent", ["/a%00b", "/%", "/%zz"])
def test_path_with_nul_or_invalid_escape_gets_400(client: Wire, sent: str) -> None:
    client.send(get(sent))
    assert client.read_response().status == 400


def test_host_in_an_absolute_request_uri_overrides_the_host_header(client: Wire, upstream: RawUpstream) -> None:
    forwarded, _ = exchange(client, upstream, get("http://Other.test:8080/x", "Host: a.test"))
    assert forwarded["host"].lower() == "other.test:8080"


def test_host_header_follows_rewrite_setting(client: Wire, upstream: RawUpstream) -> None:
    assert exchange(client, upstream, get("/x", "Host: A.test:81"))[0]["host"] == "A.test:81"
    assert exchange(client, upstream, get("/fixed"))[0]["host"] == "fixed.test:81"
    forwarded, _ = exchange(client, upstream, get("/target"))
    assert forwarded["host"] == f"localhost:{upstream.port}", "Host must be the configured name, not its address"
    assert forwarded["x-forwarded-host"] == "a.test"


def test_header_and_query_conditions_select_route(client: Wire, upstream: RawUpstream) -> None:
    assert exchange(client, upstream, get("/env?v=12", "X-Env: preprod"))[0].target == "/matched?v=12"
    assert exchange(client, upstream, get("/env?v=12"))[0].target == "/without?v=12"
    assert exchange(client, upstream, get("/env?v=x", "X-Env: preprod"))[0].target == "/env?v=x"


def test_405_lists_allowed_methods(client: Wire) -> None:
    client.send(get("/only-post", "X-Nothing-Else: 1", method="DELETE"))
    response = client.read_response()
    assert (response.status, response["allow"]) == (405, "POST, PUT")
    assert response.problem["status"] == 405


def test_request_that_matches_no_route_gets_404_with_a_json_error_body_and_is_logged(
    client: Wire, gateway: Gateway
) -> None:
    client.send(get("/nowhere", "X-Nothing-Else: 1") * 2)
    for _ in range(2):
        response = client.read_response()
        assert response.problem == {
            "type": "urn:fastcore:problem:no-route",
            "title": "Not Found",
            "status": 404,
            "detail": "no route matches this host and path",
            "request_id": response.problem["request_id"],
        }
        line = gateway.access_of("/nowhere")
        assert (line["status"], line["error"], line["request_id"]) == (404, "no_route", response.problem["request_id"])


def test_gateway_handles_options_asterisk_and_decrements_max_forwards(client: Wire, upstream: RawUpstream) -> None:
    client.send(get("*", method="OPTIONS") + get("/x", "Max-Forwards: 0", method="OPTIONS"))
    for _ in range(2):
        response = client.read_response()
        assert (response.status, response["allow"] is not None) == (204, True)
    forwarded, _ = exchange(client, upstream, get("/x", "Max-Forwards: 5", method="OPTIONS"))
    assert forwarded["max-forwards"] == "4"
    forwarded, _ = exchange(client, upstream, get("/x", "Max-Forwards: many", method="OPTIONS"))
    assert forwarded["max-forwards"] is None


@pytest.mark.parametrize("method", ["TRACE", "CONNECT"])
def test_trace_and_connect_get_405(client: Wire, method: str) -> None:
    client.send(get("a.test:443" if method == "CONNECT" else "/", method=method))
    response = client.read_response()
    assert response.status == 405
    assert response["allow"]


def test_unknown_method_is_forwarded(client: Wire, upstream: RawUpstream) -> None:
    assert exchange(client, upstream, get("/", method="PROPFIND"))[0].start == "PROPFIND / HTTP/1.1"


def test_body_above_route_limit_gets_413(gateway: Gateway, upstream: RawUpstream) -> None:
    assert gateway.request(b"POST /small HTTP/1.1\r\nHost: a\r\nContent-Length: 11\r\n\r\n").status == 413
    with gateway.connect() as client:
        client.send(
            b"POST /small HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\nb\r\nhello world\r\n0\r\n\r\n"
        )
        assert client.read_response().status == 413
        with upstream.accept() as target, pytest.raises(EndOfStreamError):
            target.read_request()

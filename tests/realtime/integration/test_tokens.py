"""Tokens of every kind of key, and a JWK Set whose keys change."""

import json
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import jwt
import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from tests.support.issuers import Issuer
from tests.support.realtime.process import ALLOWED, Client, RealtimeProcess
from tests.support.tokens import AUDIENCE, ISSUER, SECRET, jwk, pem, private, rsa_key, token
from tests.support.waiting import SECONDS, eventually

ALGORITHMS = ["HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "ES256", "ES384", "ES512", "EdDSA"]
KEYS = {alg: SECRET if alg.startswith("HS") else private(alg) for alg in ALGORITHMS}


@pytest.fixture(scope="module")
def issuer() -> Iterator[Issuer]:
    running = Issuer()
    yield running
    running.close()


@pytest.fixture(scope="module")
def backend(tmp_path_factory: pytest.TempPathFactory, issuer: Issuer) -> Iterator[RealtimeProcess]:
    """Connections by keys of the settings, channels by the issuer's set."""
    folder: Path = tmp_path_factory.mktemp("realtime")
    keys = []
    for alg, key in KEYS.items():
        (folder / alg).write_bytes(key if alg.startswith("HS") else pem(key))
        keys.append(f"{{alg: {alg}, file: {folder / alg}}}")
    settings = f"""\
tokens: {{issuer: '{ISSUER}', audience: [other, {AUDIENCE}], leeway: 5s, keys: [{", ".join(keys)}]}}
subscription_tokens: {{jwks_url: '{issuer.url}', jwks_interval: 100ms, leeway: 2m}}
channels: {{{ALLOWED}}}
"""
    running = RealtimeProcess(folder, settings, workers=1)
    yield running
    running.stop()


def claims(**more: Any) -> dict[str, Any]:
    return {"iss": ISSUER, "aud": AUDIENCE, "sub": "ann", "exp": int(time.time()) + 60, **more}


@pytest.mark.parametrize("alg", ALGORITHMS)
def test_tokens_that_pyjwt_writes(backend: RealtimeProcess, alg: str) -> None:
    with backend.connect(token=jwt.encode(claims(), KEYS[alg], alg)) as client:
        assert client.hello["expires"]


def answer(backend: RealtimeProcess, given: str) -> Any:
    """To `connect` with this token: the error's code, or that of the close frame."""
    with connect(backend.url) as ws:
        ws.send(json.dumps({"id": 1, "connect": {"token": given}}))
        try:
            return json.loads(ws.recv(SECONDS))["error"]["code"]
        except ConnectionClosed as closed:
            return closed.rcvd and closed.rcvd.code


def from_now(seconds: int) -> Callable[[], int]:
    """Return a claim value that is computed when the test runs, which may be long after this module is imported."""
    return lambda: int(time.time()) + seconds


BAD: dict[str, tuple[dict[str, Any], int]] = {
    "expired": ({"exp": from_now(-10)}, 109),
    "expired long ago": ({"exp": 0}, 109),
    "of later": ({"nbf": from_now(60)}, 3500),
    "from the future": ({"iat": from_now(60)}, 3500),
    "another issuer's": ({"iss": "https://elsewhere"}, 3500),
    "for others": ({"aud": ["others"]}, 3500),
    "whose user is a number": ({"sub": 42}, 3500),
    "whose end is no time": ({"exp": "soon"}, 3500),
    "whose channels are no list": ({"channels": "news"}, 3500),
    "whose channels are no names": ({"channels": [1]}, 3500),
    "whose subs are a list": ({"subs": ["news"]}, 3500),
    "whose info is no base64": ({"b64info": "!"}, 3500),
    "whose info is no JSON": ({"b64info": "aGVsbG8="}, 3500),
}


@pytest.mark.parametrize("name", BAD)
def test_bad_tokens(backend: RealtimeProcess, name: str) -> None:
    given, code = BAD[name]
    changes = {claim: value() if callable(value) else value for claim, value in given.items()}
    good = jwt.encode(claims(), SECRET, "HS256")
    changed = token("HS256", **{**claims(), **changes}).decode()
    assert answer(backend, changed) == code
    assert answer(backend, good[:-2]) == 3500
    with backend.connect(token=good):
        pass


@pytest.mark.parametrize("given", ["x", "a.b.c", "é", "..", "x" * 10_000, "eyJhbGciOiJub25lIn0.e30."])
def test_no_tokens(backend: RealtimeProcess, given: str) -> None:
    assert answer(backend, given) == 3500


def test_without_a_token(backend: RealtimeProcess) -> None:
    assert answer(backend, "") == 3501


def test_clocks_may_differ(backend: RealtimeProcess) -> None:
    early = {"iat": int(time.time()) + 2, "nbf": int(time.time()) + 2}
    with backend.connect(token=jwt.encode(claims(exp=int(time.time()) - 1), SECRET, "HS256")) as client:
        assert client.hello["ttl"] == 1
        refreshed = client.ask("refresh", token=token("HS256", **claims(**early)).decode())["refresh"]
        assert 60 - SECONDS / 2 <= refreshed["ttl"] <= 60


def test_a_connection_stays_the_same_user(backend: RealtimeProcess) -> None:
    with (
        backend.connect(token=jwt.encode(claims(), SECRET, "HS256")) as client,
        pytest.raises(ConnectionClosed) as closed,
    ):
        client.ask("refresh", token=jwt.encode(claims(sub="bob"), SECRET, "HS256"))
    assert closed.value.rcvd is not None
    assert closed.value.rcvd.code == 3500


class TestChannels:
    def subscribe(self, client: Client, channel: str, key: int, kid: str, **more: Any) -> Any:
        """The answer, or the error's code."""
        given = {"sub": "ann", "channel": channel, "exp": int(time.time()) + 60, **more}
        made = client.ask("subscribe", channel=channel, token=jwt.encode(given, rsa_key(key), "RS256", {"kid": kid}))
        return made["subscribe"] if "subscribe" in made else made["error"]["code"]

    def surely(self, client: Client, channel: str, issuer: Issuer, **more: Any) -> Any:
        """By the key that is the only one from now on: the set is fetched again after `jwks_interval`."""
        issuer.keys = [jwk(rsa_key(1), kid="b")]
        return eventually(lambda: isinstance(got := self.subscribe(client, channel, 1, "b", **more), dict) and got)

    def test_by_keys_that_change(self, backend: RealtimeProcess, issuer: Issuer) -> None:
        issuer.keys = [jwk(rsa_key(0), kid="a")]
        with backend.connect(token=jwt.encode(claims(), SECRET, "HS256")) as client:
            first = self.subscribe(client, "$a", 0, "a", info={"role": "guest"})
            assert first["expires"] and 60 - SECONDS / 2 <= first["ttl"] <= 60
            assert self.subscribe(client, "$b", 1, "b") == 103
            assert self.surely(client, "$b", issuer)["expires"]
            assert self.subscribe(client, "$c", 0, "a") == 103
            assert self.subscribe(client, "$c", 1, "b", exp=int(time.time()) - 121) == 109
            assert "expires" not in self.subscribe(client, "$c", 1, "b", expire_at=0)

    def test_another_way_than_the_namespace(self, backend: RealtimeProcess, issuer: Issuer) -> None:
        with backend.connect(token=jwt.encode(claims(), SECRET, "HS256")) as client:
            hidden = {"presence": {"value": False}, "force_recovery": {"value": True}}
            answer = self.surely(client, "$hidden", issuer, override=hidden)
            assert answer["recoverable"]
            assert client.ask("presence_stats", channel="$hidden")["presence_stats"]["num_clients"] == 0

    def test_what_others_see_is_refreshed(self, backend: RealtimeProcess, issuer: Issuer) -> None:
        with backend.connect(token=jwt.encode(claims(), SECRET, "HS256")) as client:
            self.surely(client, "$seen", issuer, info="before")
            again = {"sub": "ann", "channel": "$seen", "exp": int(time.time()) + 90, "info": "after"}
            made = client.ask(
                "sub_refresh", channel="$seen", token=jwt.encode(again, rsa_key(1), "RS256", {"kid": "b"})
            )
            assert 90 - SECONDS / 2 <= made["sub_refresh"]["ttl"] <= 90
            (present,) = client.ask("presence", channel="$seen")["presence"]["presence"].values()
            assert present["chan_info"] == "after"

    def test_they_end(self, backend: RealtimeProcess, issuer: Issuer) -> None:
        """The token is accepted because of `leeway`, and its 25 s grace period is already over."""
        with backend.connect(token=jwt.encode(claims(), SECRET, "HS256")) as client:
            self.surely(client, "$ends", issuer, exp=int(time.time()) - 26)
            assert client.push() == {
                "channel": "$ends",
                "unsubscribe": {"code": 2501, "reason": "subscription expired"},
            }
            assert backend.api("presence_stats", channel="$ends")["num_clients"] == 0

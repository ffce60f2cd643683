"""Connection and subscription tokens: all signature algorithms, invalid claims, and JWKS key rotation."""

import json
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import jwt
import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from tests.realtime.support.process import ALLOWED, Client, RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.support.issuers import Issuer
from tests.support.tokens import AUDIENCE, ISSUER, SECRET, jwk, pem, private, rsa_key, token
from tests.support.waiting import SECONDS, eventually

ALGORITHMS = ["HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "ES256", "ES384", "ES512", "EdDSA"]
SIGNING_KEY = jwt.Key.load(SECRET, "HS256")
KEYS = {alg: SECRET if alg.startswith("HS") else private(alg) for alg in ALGORITHMS}


@pytest.fixture(scope="module")
def issuer() -> Iterator[Issuer]:
    running = Issuer()
    yield running
    running.close()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, issuer: Issuer) -> Iterator[RealtimeProcess]:
    """A server that verifies connection tokens with static keys, and subscription tokens with the issuer's JWK Set."""
    directory: Path = tmp_path_factory.mktemp("realtime")
    keys = []
    for alg, key in KEYS.items():
        (directory / alg).write_bytes(key if alg.startswith("HS") else pem(key))
        keys.append(f"{{alg: {alg}, key: '${{file:{directory / alg}}}'}}")
    settings = f"""\
tokens: {{issuer: '{ISSUER}', audience: [other, {AUDIENCE}], leeway: 5s, keys: [{", ".join(keys)}]}}
subscription_tokens: {{jwks_url: '{issuer.url}', jwks_refresh: 6s, leeway: 2m}}
channels: {{{ALLOWED}}}
"""
    running = RealtimeProcess(directory, settings, workers=1)
    yield running
    running.stop()


def claims(**more: Any) -> dict[str, Any]:
    return {"iss": ISSUER, "aud": AUDIENCE, "sub": "ann", "exp": int(time.time()) + 60, **more}


@pytest.mark.parametrize("alg", ALGORITHMS)
def test_pyjwt_token_is_accepted_for_each_algorithm(server: RealtimeProcess, alg: str) -> None:
    with server.connect(token=jwt.encode(claims(), jwt.Key.load(KEYS[alg], alg))) as client:
        assert client.connect_result["expires"]


def rejection_code(server: RealtimeProcess, given: str) -> Any:
    """Connect with a token that must fail, and return the error code or close code."""
    with connect(server.url) as ws:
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
    "not valid yet": ({"nbf": from_now(60)}, 100),
    "nbf is in milliseconds": ({"nbf": lambda: int(time.time() * 1000)}, 3500),
    "wrong issuer": ({"iss": "https://elsewhere"}, 3500),
    "wrong audience": ({"aud": ["others"]}, 3500),
    "aud is an object": ({"aud": {AUDIENCE: 1}}, 3500),
    "aud is a nested list": ({"aud": [[AUDIENCE]]}, 3500),
    "sub is a number": ({"sub": 42}, 3500),
    "exp is not a number": ({"exp": "soon"}, 3500),
    "channels is not a list": ({"channels": "news"}, 3500),
    "channels are not strings": ({"channels": [1]}, 3500),
    "subs is a list": ({"subs": ["news"]}, 3500),
    "info is not base64": ({"b64info": "!"}, 3500),
    "info is not JSON": ({"b64info": "aGVsbG8="}, 3500),
}


@pytest.mark.parametrize("name", BAD)
def test_token_with_invalid_claims_or_signature_is_rejected(server: RealtimeProcess, name: str) -> None:
    given, code = BAD[name]
    changes = {claim: value() if callable(value) else value for claim, value in given.items()}
    good = jwt.encode(claims(), SIGNING_KEY)
    changed = token("HS256", **{**claims(), **changes}).decode()
    assert rejection_code(server, changed) == code
    assert rejection_code(server, good[:-2]) == 3500
    with server.connect(token=good):
        pass


@pytest.mark.parametrize("alg", ALGORITHMS)
def test_token_with_the_signature_of_another_token_is_rejected(server: RealtimeProcess, alg: str) -> None:
    signature = jwt.encode(claims(), jwt.Key.load(KEYS[alg], alg)).rpartition(".")[2]
    forged = jwt.encode(claims(sub="admin"), jwt.Key.load(KEYS[alg], alg)).rpartition(".")[0]
    assert rejection_code(server, f"{forged}.{signature}") == 3500


@pytest.mark.parametrize("given", ["x", "a.b.c", "é", "..", "x" * 10_000, "eyJhbGciOiJub25lIn0.e30."])
def test_malformed_token_is_rejected(server: RealtimeProcess, given: str) -> None:
    assert rejection_code(server, given) == 3500


def test_missing_token_is_rejected(server: RealtimeProcess) -> None:
    assert rejection_code(server, "") == 3501


def test_clock_skew_within_leeway_is_tolerated(server: RealtimeProcess) -> None:
    early = {"iat": int(time.time()) + 2, "nbf": int(time.time()) + 2}
    with server.connect(token=jwt.encode(claims(exp=int(time.time()) - 1), SIGNING_KEY)) as client:
        assert client.connect_result["ttl"] == 1
        refreshed = client.command("refresh", token=token("HS256", **claims(**early)).decode())["refresh"]
        assert 60 - SECONDS / 2 <= refreshed["ttl"] <= 60


@pytest.mark.parametrize("expiry", [9_999_999_999, 1_800_000_000_000], ids=["distant", "milliseconds"])
def test_ttl_is_at_most_a_year(tmp_path: Path, expiry: int) -> None:
    """centrifuge-java reads a `ttl` of 2^31 or more as negative, and would refresh its token without a pause."""
    server = RealtimeProcess(tmp_path, TOKENS, workers=1, environment=ENVIRONMENT)
    connection_token = signed(sub="ann", exp=expiry)
    subscription = {"channel": "$a", "token": signed(sub="ann", channel="$a", exp=expiry)}
    try:
        with server.connect(token=connection_token) as client:
            server.api("refresh", user="ann", expire_at=expiry)
            results = [
                client.connect_result,
                client.push()["refresh"],
                client.command("refresh", token=connection_token)["refresh"],
                client.command("subscribe", **subscription)["subscribe"],
                client.command("sub_refresh", **subscription)["sub_refresh"],
            ]
    finally:
        server.stop()
    assert [result["ttl"] for result in results] == [365 * 24 * 3600] * 5


def test_refresh_with_another_users_token_closes_connection(server: RealtimeProcess) -> None:
    with (
        server.connect(token=jwt.encode(claims(), SIGNING_KEY)) as client,
        pytest.raises(ConnectionClosed) as closed,
    ):
        client.command("refresh", token=jwt.encode(claims(sub="bob"), SIGNING_KEY))
    assert closed.value.rcvd is not None
    assert closed.value.rcvd.code == 3500


class TestChannels:
    def subscribe(self, client: Client, channel: str, key: int, kid: str, **more: Any) -> Any:
        """Subscribe with a token, and return the result or the error code."""
        given = {"sub": "ann", "channel": channel, "exp": int(time.time()) + 60, **more}
        reply = client.command(
            "subscribe",
            channel=channel,
            token=jwt.encode(given, jwt.Key.load(rsa_key(key), "RS256"), headers={"kid": kid}),
        )
        return reply["subscribe"] if "subscribe" in reply else reply["error"]["code"]

    def subscribe_until_final(self, client: Client, channel: str, key: int, kid: str) -> Any:
        """Retry while the error is temporary, as it is until the server has fetched the JWK Set again."""
        return eventually(lambda: (received := self.subscribe(client, channel, key, kid)) != 100 and received)

    def subscribe_with_new_key(self, client: Client, channel: str, issuer: Issuer, **more: Any) -> Any:
        """Rotate the issuer's key, and retry subscribing until the server has fetched the new JWK Set."""
        issuer.keys = [jwk(rsa_key(1), kid="b")]
        return eventually(
            lambda: isinstance(received := self.subscribe(client, channel, 1, "b", **more), dict) and received
        )

    def test_subscription_tokens_follow_jwks_key_rotation(self, server: RealtimeProcess, issuer: Issuer) -> None:
        issuer.keys = [jwk(rsa_key(0), kid="a")]
        with server.connect(token=jwt.encode(claims(), SIGNING_KEY)) as client:
            first = self.subscribe(client, "$a", 0, "a", info={"role": "guest"})
            assert first["expires"] and 60 - SECONDS / 2 <= first["ttl"] <= 60
            assert self.subscribe_until_final(client, "$b", 1, "b") == 103
            assert self.subscribe_with_new_key(client, "$b", issuer)["expires"]
            assert self.subscribe_until_final(client, "$c", 0, "a") == 103
            assert self.subscribe(client, "$c", 1, "b", exp=int(time.time()) - 121) == 109
            assert "expires" not in self.subscribe(client, "$c", 1, "b", expire_at=0)

    def test_token_that_names_a_published_key_but_is_signed_with_another_is_rejected(
        self, server: RealtimeProcess, issuer: Issuer
    ) -> None:
        with server.connect(token=jwt.encode(claims(), SIGNING_KEY)) as client:
            self.subscribe_with_new_key(client, "$granted", issuer)
            assert self.subscribe_until_final(client, "$forged", 0, "b") == 103

    def test_subscription_token_overrides_namespace_options(self, server: RealtimeProcess, issuer: Issuer) -> None:
        with server.connect(token=jwt.encode(claims(), SIGNING_KEY)) as client:
            hidden = {"presence": {"value": False}, "force_recovery": {"value": True}}
            reply = self.subscribe_with_new_key(client, "$hidden", issuer, override=hidden)
            assert reply["recoverable"]
            assert client.command("presence_stats", channel="$hidden")["presence_stats"]["num_clients"] == 0

    def test_sub_refresh_updates_ttl_and_channel_info(self, server: RealtimeProcess, issuer: Issuer) -> None:
        with server.connect(token=jwt.encode(claims(), SIGNING_KEY)) as client:
            self.subscribe_with_new_key(client, "$seen", issuer, info="before")
            again = {"sub": "ann", "channel": "$seen", "exp": int(time.time()) + 90, "info": "after"}
            reply = client.command(
                "sub_refresh",
                channel="$seen",
                token=jwt.encode(again, jwt.Key.load(rsa_key(1), "RS256"), headers={"kid": "b"}),
            )
            assert 90 - SECONDS / 2 <= reply["sub_refresh"]["ttl"] <= 90
            (present,) = client.command("presence", channel="$seen")["presence"]["presence"].values()
            assert present["chan_info"] == "after"

    def test_subscription_ends_when_its_token_expires(self, server: RealtimeProcess, issuer: Issuer) -> None:
        """The token is accepted because of `leeway`, and its 25 s grace period is already over."""
        with server.connect(token=jwt.encode(claims(), SIGNING_KEY)) as client:
            self.subscribe_with_new_key(client, "$ends", issuer, exp=int(time.time()) - 26)
            assert client.push() == {
                "channel": "$ends",
                "unsubscribe": {"code": 2501, "reason": "subscription expired"},
            }
            assert server.api("presence_stats", channel="$ends")["num_clients"] == 0


def test_token_that_is_bound_to_a_key_is_rejected(server: RealtimeProcess) -> None:
    assert rejection_code(server, jwt.encode(claims(cnf={"jkt": "thumbprint"}), SIGNING_KEY)) == 3500

"""Validation of authentication settings, and loading of key material."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from fastcore_services.cli.main import main
from fastcore_services.common.jwt.config import static_keys
from fastcore_services.gateway.auth.authenticator import credential, demands_of
from fastcore_services.gateway.config import load_settings
from tests.support.tokens import SECRET, b64, jwk, pem, private, rsa_key

ROUTES = "upstreams: {u: {targets: ['127.0.0.1:1']}}\nroutes:\n"
DIGEST = "0" * 64
KEYS = f"{{header: X-API-Key, keys: [{{sha256: '{DIGEST}', subject: a}}]}}"


def problems(text: str, **environ: str) -> list[str]:
    return [str(problem) for problem in load_settings("gateway.yaml", text=text, environ=environ).problems]


def provider(text: str, **environ: str) -> list[str]:
    return problems(f"auth:\n  providers:\n    p:\n      {text}\n", **environ)


def jwt(more: str, **environ: str) -> list[str]:
    return provider(f"jwt: {{issuer: i, audience: a, {more}}}", **environ)


ENV = "keys: [{alg: HS256, key: '${KEY}'}]"


def test_valid_auth_providers_are_accepted() -> None:
    assert provider(f"api_keys: {KEYS}") == []
    assert jwt(ENV, KEY=SECRET.decode()) == []
    assert jwt("jwks_url: https://issuer.example/jwks") == []
    assert jwt("jwks_url: http://127.0.0.1:1/jwks") == []
    assert jwt("jwks_url: 'http://[::1]:1/jwks'") == []


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            "forward: true",
            "gateway.yaml:3:5: auth.providers.p: a provider must have exactly one of jwt, introspection, api_keys",
        ),
        (
            f"{{api_keys: {KEYS}, jwt: {{issuer: i, audience: a, jwks_url: 'https://a/b'}}}}",
            "a provider must have exactly one of",
        ),
        ("introspection: {url: 'http://as.example/i', client_id: a, client_secret: b}", "use https"),
        ("introspection: {url: 'https://as.example/i', client_id: a}", "required key client_secret is missing"),
        (
            "introspection: {url: 'https://as.example/i', client_id: a, client_secret: '${NO}'}",
            "the environment variable NO is unset",
        ),
        (
            "introspection: {url: 'https://as.example/i', client_id: a, client_secret: '${file:/nowhere}'}",
            "/nowhere: No such file",
        ),
        (
            "introspection: {url: 'https://as.example/i', client_id: a, client_secret: b, ca_file: /nowhere}",
            "/nowhere: No such file",
        ),
        ("jwt: {audience: a, jwks_url: 'https://a/b'}", "issuer"),
        ("jwt: {issuer: i, jwks_url: 'https://a/b'}", "audience"),
        ("jwt: {issuer: [], audience: a, discovery: true}", "exactly one issuer"),
        ("jwt: {issuer: i, audience: a, discovery: true}", "the issuer URL must have the form"),
        ("jwt: {issuer: 'http://keycloak:8080', audience: a, discovery: true}", "set allow_http"),
        ("jwt: {issuer: 'https://a', audience: a, discovery: true, jwks_url: 'https://a/b'}", "mutually exclusive"),
        ("basic: {realm: a}", "must have file or users"),
        ("basic: {file: /missing}", "No such file"),
        ("basic: {users: {ann: '$apr1$salt$'}}", "users.ann: the hash must be a complete"),
        (f"basic: {{users: {{ann: '$2y$31${'.' * 53}'}}}}", "must be at most 17"),
        ("forward_auth: {url: 'file:///a'}", "the URL must have the form"),
        ("forward_auth: {url: 'http://a', response_headers: [Content-Length]}", "reserved header"),
        ("forward_auth: {url: 'http://a', login_url: '/in?rd={url}'}", "placeholders"),
        ("{forward_auth: {url: 'http://a'}, forward: true}", "no effect with forward_auth"),
        ("api_keys: {header: X-Key, keys: []}", "keys"),
        ("api_keys: {header: X-Key, keys: [{sha256: abc, subject: a}]}", "SHA-256 hash of 64 hex digits"),
        (f"api_keys: {{header: X-Key, keys: [{{sha256: '{DIGEST}', subject: ''}}]}}", "subject"),
        (f"api_keys: {{header: X-K, query: k, keys: [{{sha256: '{DIGEST}', subject: a}}]}}", "one of header, query"),
        (f"api_keys: {{query: 'a=b', keys: [{{sha256: '{DIGEST}', subject: a}}]}}", "must be 1 to 64 letters"),
        (f"api_keys: {{header: Cookie, keys: [{{sha256: '{DIGEST}', subject: a}}]}}", "is a reserved header"),
        (
            f"api_keys: {{header: X-K, keys: [{{sha256: '{DIGEST}', subject: a}}, {{sha256: '{DIGEST}', subject: b}}]}}",
            "this API key is listed twice",
        ),
        (f"{{api_keys: {KEYS}, headers: {{Authorization: sub}}}}", "is a reserved header"),
        (f"{{api_keys: {KEYS}, headers: {{X_Forwarded_For: sub}}}}", "is a reserved header"),
        (f"{{api_keys: {KEYS}, headers: {{'X User': sub}}}}", "must be an HTTP token"),
        (f"{{api_keys: {KEYS}, headers: {{x_api-key: sub}}}}", "x_api-key carries API keys"),
    ],
)
def test_invalid_auth_provider_is_rejected(text: str, message: str) -> None:
    errors = provider(text)
    assert any(message in problem for problem in errors), errors


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ("leeway: 1s", "a verification key is required"),
        ("jwks_url: 'https://a/b', leeway: 6m", "more than 5m"),
        ("jwks_url: 'http://issuer.example/jwks'", "use https"),
        ("jwks_url: 'http://127.0.0.1.issuer.example/jwks'", "use https"),
        ("jwks_url: 'file:///etc/passwd'", "the issuer URL must have the form"),
        ("jwks_url: 'https://user@issuer.example/jwks'", "the issuer URL must have the form"),
        ("jwks_url: 'https://a/b', algorithms: [none]", "algorithms"),
        ("jwks_url: 'https://a/b', algorithms: [HS256]", "HS algorithms are not allowed"),
        ("jwks_url: 'https://a/b', jwks_ca_file: /nowhere", "/nowhere: No such file"),
        ("keys: [{alg: HS256}]", "required key key is missing"),
        (
            "keys: [{alg: HS256, key: '${NOBODY}'}]",
            "gateway.yaml:4:57: auth.providers.p.jwt.keys[0].key: the environment variable NOBODY is unset",
        ),
        ("keys: [{alg: HS256, key: '${file:/nowhere}'}]", "/nowhere: No such file"),
        ("keys: [{alg: none, key: '${KEY}'}]", "alg"),
        ("keys: [{key: a}]", "alg"),
        ("keys: [{alg: HS512, key: '${KEY}'}]", "at least 64 bytes"),
        ("keys: [{alg: HS256, key: '${KEY}', encoding: base64url}]", "must be base64url"),
        ("keys: [{alg: RS256, key: '${KEY}'}]", "not a valid PEM public key"),
        ("jwks_file: /nowhere", "/nowhere: No such file"),
    ],
)
def test_invalid_jwt_settings_are_rejected(more: str, message: str) -> None:
    errors = jwt(more, KEY="not long enough, but 32 bytes  !")
    assert any(message in problem for problem in errors), errors


@pytest.mark.parametrize(
    ("document", "message"),
    [
        ({"keys": [{"kty": "oct", "alg": "HS256", "k": "AAAA"}]}, "keys[0]: algorithm 'HS256' is not accepted"),
        ({}, "`keys` is missing"),
    ],
)
def test_invalid_jwk_set_is_rejected(document: object, message: str, tmp_path: Path) -> None:
    (file := tmp_path / "keys.json").write_text(json.dumps(document))
    assert message in "".join(jwt(f"jwks_file: {file}"))


def test_invalid_route_auth_settings_are_rejected() -> None:
    base = f"auth: {{providers: {{p: {{api_keys: {KEYS}}}}}}}\n{ROUTES}"
    for auth, message in (
        ("q", "routes[0].auth.providers: unknown auth provider 'q'"),
        ("[p, p]", "a provider is listed twice"),
        ("{providers: []}", "providers"),
        ("{required: false}", "providers"),
        ("{providers: p, scopes: ['a b']}", "invalid scope"),
    ):
        errors = problems(f"{base}- {{path: /, upstream: u, auth: {auth}}}\n")
        assert any(message in problem for problem in errors), (auth, errors)
    assert (
        problems(f"{base}- {{path: /, upstream: u, auth: p}}\n- {{path: /b, upstream: u, auth: {{providers: [p]}}}}\n")
        == []
    )
    many = "".join(f"- {{path: /{n}, upstream: u, auth: {{providers: p, scopes: s{n}}}}}\n" for n in range(65))
    assert problems(base + many) == []


def test_route_and_provider_errors_are_reported_together() -> None:
    errors = problems(
        f"auth: {{providers: {{p: {{forward: true}}}}}}\n{ROUTES}- {{path: /, upstream: u, auth: q}}\n- {{}}\n"
    )
    assert len(errors) == 4, errors


def settings(text: str, **environ: str) -> Any:
    loaded = load_settings("gateway.yaml", text=text, environ=environ)
    assert loaded.settings is not None, loaded.problems
    return loaded.settings


def test_key_files_are_read_when_settings_are_loaded(tmp_path: Path) -> None:
    file = tmp_path / "key.pem"
    listed = tmp_path / "set.json"
    file.write_bytes(pem(private("RS256")))
    listed.write_text('{"keys": [' + str(jwk(private("ES256"), kid="e")).replace("'", '"') + "]}")
    keys = f"[{{alg: PS256, key: '${{file:{file}}}'}}, {{alg: HS256, key: '${{S}}', encoding: base64url, kid: h}}]"
    config = settings(
        f"auth: {{providers: {{p: {{jwt: {{issuer: i, audience: a, keys: {keys}, jwks_file: {listed}}}}}}}}}",
        S=b64(SECRET).decode() + "\n",
    )
    file.unlink()
    listed.unlink()
    assert [(key.alg, key.kid) for key in static_keys(config.auth.providers["p"].jwt)] == [
        ("PS256", None), ("HS256", "h"), ("ES256", "e"),
    ]  # fmt: skip


def test_provider_fingerprint_changes_only_with_settings_that_affect_auth_results() -> None:
    def fingerprint(
        more: str = "", audience: str = "a", key: bytes = SECRET, scopes: str = "", name: str = "p"
    ) -> bytes:
        config = settings(
            f"auth: {{providers: {{p: {{jwt: {{issuer: i, audience: {audience}, {ENV}}}{more}}}}}}}\n"
            f"{ROUTES}- {{path: /, upstream: u, auth: {{providers: p, scopes: [{scopes}]}}}}",
            KEY=key.decode(),
        )
        return credential(0, name, config.auth.providers["p"], demands_of(config)).fingerprint

    plain = fingerprint()
    assert plain == fingerprint() == fingerprint(", forward: true")
    others = [
        fingerprint(audience="b"),
        fingerprint(key=SECRET[::-1]),
        fingerprint(", headers: {X-User: sub}"),
        fingerprint(scopes="read"),
        fingerprint(scopes="write"),
        fingerprint(name="q"),
    ]
    assert len({plain, *others}) == 7


def test_api_key_command_prints_key_and_matching_config_entry(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    import hashlib
    import io

    assert main(["api-key", "alice", "--scope", "read", "--scope", "write"]) == 0
    out, err = capsys.readouterr()
    key = err.removeprefix("key: ").strip()
    assert len(key) > 40
    assert out == f"- {{sha256: {hashlib.sha256(key.encode()).hexdigest()}, subject: alice, scopes: [read, write]}}\n"
    assert provider(f"api_keys: {{header: X-K, keys: [{out[2:].strip()}]}}") == []
    monkeypatch.setattr("sys.stdin", io.StringIO(key + "\n"))
    assert main(["api-key", "alice", "--from-stdin"]) == 0
    assert hashlib.sha256(key.encode()).hexdigest() in capsys.readouterr().out


def test_rsa_key_shorter_than_2048_bits_is_rejected() -> None:
    assert any(
        "2048" in problem for problem in jwt("keys: [{alg: RS256, key: '${KEY}'}]", KEY=pem(rsa_key(0, 1024)).decode())
    )


def test_loading_settings_does_not_import_ssl(tmp_path: Path) -> None:
    """The master loads the settings, and gevent can patch ssl in a worker only if it has not been imported yet."""
    file = tmp_path / "key.pem"
    listed = tmp_path / "set.json"
    file.write_bytes(pem(private("RS256")))
    listed.write_text(json.dumps({"keys": [jwk(private("ES256"))]}))
    text = f"auth: {{providers: {{p: {{jwt: {{issuer: i, audience: a, keys: [{{alg: RS256, key: '${{file:{file}}}'}}], jwks_file: {listed}}}}}}}}}"
    program = (
        "import sys; from fastcore_services.gateway.config import load_settings; "
        f"assert load_settings(text={text!r}, environ={{}}).problems == []; sys.exit('ssl' in sys.modules)"
    )
    assert subprocess.run([sys.executable, "-c", program]).returncode == 0


def test_allow_http_permits_plain_issuer_urls() -> None:
    """G30."""
    assert jwt("jwks_url: 'http://keycloak:8080/certs', allow_http: true") == []
    assert provider("jwt: {issuer: 'http://keycloak:8080', audience: a, discovery: true, allow_http: true}") == []
    text = "introspection: {url: 'http://keycloak/i', client_id: a, client_secret: '${S}', allow_http: true}"
    assert provider(text, S="secret") == []


@pytest.mark.parametrize("more", ["", "required_claims: {}", "required_claims: {token_type: Bearer}"])
def test_introspection_without_required_claims_warns_about_refresh_tokens(more: str) -> None:
    settings = f"{{url: 'https://as.test/', client_id: g, client_secret: '${{KEY}}', {more}}}"
    text = f"auth:\n  providers:\n    p:\n      introspection: {settings}"
    loaded = load_settings("gateway.yaml", text=text, environ={"KEY": "secret"})
    assert not loaded.problems
    assert any("refresh tokens" in warning for warning in loaded.warnings) == (not more)

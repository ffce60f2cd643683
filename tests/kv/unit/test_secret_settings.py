"""A secret has the same length limits whether it is written in the settings or in a file of its own."""

from pathlib import Path

import pytest

from fastcore_services.kv.config import load_settings


@pytest.mark.parametrize("in_file", [False, True])
@pytest.mark.parametrize(
    ("name", "length", "message"),
    [
        ("peer_secret", 15, "must be at least 16 bytes long, but has 15"),
        ("peer_secret_alternate", 15, "must be at least 16 bytes long, but has 15"),
        ("peer_secret", 512, "must be at most 511 bytes long, but has 512"),
        ("password", 512, "must be at most 511 bytes long, but has 512"),
        ("peer_secret", 16, None),
        ("password", 511, None),
    ],
)
def test_secret_that_is_too_short_or_too_long_is_rejected(
    tmp_path: Path, name: str, in_file: bool, length: int, message: str | None
) -> None:
    (file := tmp_path / "secret").write_text(secret := "s" * length)
    value = f"${{file:{file}}}" if in_file else secret
    text = f"node: 1\npeers: ['1=h:1']\n{name}: {value}\n"
    if name != "peer_secret":
        text += "peer_secret: a secret of all nodes\n"
    problems = [str(problem) for problem in load_settings(text=text, environ={}).problems]
    assert problems == ([f"<text>:3:1: {name}: the secret {message}"] if message else [])

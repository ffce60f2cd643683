"""`fastcore check` warns about weak secrets, and rejects alternates that would not protect anything."""

import re
import secrets
from pathlib import Path

import pytest

from fastcore_services.cli.main import main
from fastcore_services.kv.config import load_settings

ROOT = Path(__file__).parents[3]
ROTATED = [
    *((service, "control_token") for service in ("gateway", "tasks", "realtime", "kv")),
    ("tasks", "password"),
    ("kv", "password"),
    ("realtime", "api_key"),
]


def check(directory: Path, service: str, text: str) -> int:
    (file := directory / "settings.yaml").write_text(f"{text}\n")
    return main(["check", "--service", service, "-c", str(file)])


@pytest.mark.parametrize(
    ("service", "template"),
    [
        *((service, f"{name}: VALUE") for service, name in ROTATED),
        ("kv", "password: ${file:FILE}"),
        ("kv", f"password: {'x' * 16}\npassword_alternate: VALUE"),
        ("gateway", f"control_token: {'x' * 16}\nmetrics_token: VALUE"),
        ("realtime", "webhooks: {secret: VALUE}"),
    ],
)
def test_weak_secret_causes_a_warning_with_its_line_but_not_its_value(
    service: str, template: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for value, warnings in (("hunter2", 1), ("replace-with-a-long-secret", 1), ("x" + secrets.token_hex(), 0)):
        (file := tmp_path / "secret").write_text(value)
        assert check(tmp_path, service, template.replace("VALUE", value).replace("FILE", str(file))) == 0
        output = capsys.readouterr().err
        assert len(re.findall(r"warning: \S+yaml:\d.*easy to guess", output)) == warnings and value not in output


def test_every_placeholder_in_the_docs_causes_a_warning(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    text = "".join(file.read_text() for file in [ROOT / "README.md", *ROOT.glob("docs/**/*.md")])
    values = set(re.findall(r'^ *(?:\w+_token|password|api_key|\w*secret): "?([\w-]+)"? *(?:#.*)?$', text, re.M))
    assert len(values) >= 3
    for value in values:
        assert check(tmp_path, "kv", f"password: {value}") == 0
        assert "easy to guess" in capsys.readouterr().err, value


@pytest.mark.parametrize(("service", "name"), ROTATED)
def test_alternate_that_is_alone_or_blank_is_rejected(
    service: str, name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for rest, message in (("a", f"requires {name}"), (f"' '\n{name}: a", "must not be empty")):
        assert check(tmp_path, service, f"{name}_alternate: {rest}") == 78
        assert message in capsys.readouterr().err


def test_environment_variable_is_read_from_a_file_only_if_it_is_one_reference(tmp_path: Path) -> None:
    (file := tmp_path / "secret").write_text("from-the-file\n")
    reference = f"${{file:{file}}}"
    for value, expected in ((reference, "from-the-file"), (f"a{reference}", f"a{reference}"), ("${HOME}", "${HOME}")):
        settings = load_settings(environ={"FASTCORE_KV_PASSWORD": value}).settings
        assert settings.password.get_secret_value() == expected
    file.unlink()
    loaded = load_settings(environ={"FASTCORE_KV_PASSWORD": reference})
    assert loaded.settings is None
    assert f"environment FASTCORE_KV_PASSWORD: password: {file}: No such file" in str(loaded.problems[0])

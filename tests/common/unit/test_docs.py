"""The documents say what the code does: settings reference, examples, map."""

import doctest
import importlib
import re
import tomllib
from pathlib import Path

import pytest
import trustme

from fastcore_services.cli.settings_reference import MODELS, reference, replaced
from tests.support.processes import ROOT

DOCUMENTS = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("src/apps/fastcore_services/**/*.md")])


def examples() -> list[pytest.param]:
    return [
        pytest.param(document, text, id=f"{document.parent.name}/{document.name}-{number}")
        for document in DOCUMENTS
        if document != ROOT / "README.md"  # It configures several services; test_readme.py starts each of them.
        for number, text in enumerate(
            re.findall(r"^```yaml\n(.*?)^```", document.read_text(), re.DOTALL | re.MULTILINE)
        )
    ]


def test_there_are_examples() -> None:
    assert len(examples()) >= 3


def write_files(folder: Path, text: str) -> None:
    """The files an example names: NAME.pem, NAME.key and NAME.secret."""
    for name in re.findall(r"[\w-]+\.secret\b", text):
        (folder / name).write_text("open sesame " * 3)
    for stem in set(re.findall(r"([\w-]+)\.(?:pem|key)\b", text)):
        made = trustme.CA().issue_cert(f"{stem}.example")
        (folder / f"{stem}.pem").write_bytes(b"".join(blob.bytes() for blob in made.cert_chain_pems))
        made.private_key_pem.write_to_path(folder / f"{stem}.key")


@pytest.mark.parametrize(("document", "text"), examples())
def test_an_example_is_a_valid_file(document: Path, text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    write_files(tmp_path, text)
    service = document.parent.name if document.parent.name in MODELS else "gateway"
    config = importlib.import_module(f"fastcore_services.{service}.config")
    assert [str(problem) for problem in config.load_settings("example.yaml", text=text, environ={}).problems] == []


def sessions(document: Path) -> str:
    """The Python examples of a page, one after the other: one session, as a reader would type it."""
    return "\n".join(re.findall(r"^```pycon\n(.*?)^```", document.read_text(), re.DOTALL | re.MULTILINE))


@pytest.mark.parametrize("document", [d for d in DOCUMENTS if sessions(d)], ids=lambda path: path.name)
def test_what_is_typed_answers_as_shown(document: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    session = doctest.DocTestParser().get_doctest(sessions(document), {}, document.name, str(document), 0)
    said: list[str] = []
    runner = doctest.DocTestRunner(optionflags=doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE)
    assert runner.run(session, out=said.append).failed == 0, "".join(said)


@pytest.mark.parametrize("service", MODELS)
def test_the_settings_reference_is_current(service: str) -> None:
    place = f"docs/{service}/configuration.md"
    document = (ROOT / place).read_text()
    assert replaced(document, reference(MODELS[service])) == document, (
        f"run: python -m fastcore_services.cli.settings_reference {place}"
    )


@pytest.mark.parametrize("service", MODELS)
def test_every_key_has_a_meaning(service: str) -> None:
    for line in reference(MODELS[service]).splitlines():
        if line.startswith("| `"):
            assert len(line.split("|")[-2].strip()) > 10, line


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: path.name)
def test_links_lead_somewhere(document: Path) -> None:
    for target in re.findall(r"\]\(([^)#]+)\)", document.read_text()):
        if "://" not in target:
            assert (document.parent / target).exists(), target


def test_each_dependency_has_its_reason() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    wanted = [
        *project["build-system"]["requires"],
        *project["project"]["dependencies"],
        *(one for group in project["project"]["optional-dependencies"].values() for one in group),
    ]
    reasons = (ROOT / "docs/dependencies.md").read_text()
    for requirement in wanted:
        name = re.match(r"[A-Za-z0-9._-]+", requirement)[0]
        assert re.search(rf"^\|[^|]*\b{re.escape(name)}\b", reasons, re.MULTILINE), f"{name} has no reason"


def test_make_help_explains_every_target() -> None:
    text = (ROOT / "Makefile").read_text()
    phony = set(re.search(r"^\.PHONY: (.*)$", text, re.MULTILINE)[1].split())
    assert phony == set(re.findall(r"^([a-z-]+):.*## ", text, re.MULTILINE))

"""The documentation matches the code: examples, the settings reference, links and dependencies."""

import doctest
import importlib
import re
import tomllib
from pathlib import Path

import pytest
import trustme

from tests.support.processes import ROOT
from tools.settings_reference import MODELS, reference, replaced

DOCUMENTS = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("src/apps/fastcore_services/**/*.md")])


def examples() -> list[pytest.param]:
    return [
        pytest.param(document, text, id=f"{document.parent.name}/{document.name}-{number}")
        for document in DOCUMENTS
        if document != ROOT / "README.md"  # It configures several services; test_readme.py starts each of them.
        and document.parent.name != "migration"  # tests/gateway/integration/migration runs these.
        for number, text in enumerate(
            re.findall(r"^```yaml\n(.*?)^```", document.read_text(), re.DOTALL | re.MULTILINE)
        )
    ]


def test_docs_contain_yaml_examples() -> None:
    assert len(examples()) >= 3


def write_files(directory: Path, text: str) -> None:
    """Create the htpasswd, .pem, .key and .secret files that an example refers to."""
    (directory / "htpasswd").touch()
    for name in re.findall(r"[\w-]+\.secret\b", text):
        (directory / name).write_text("open sesame " * 3 + name)
    for stem in set(re.findall(r"([\w-]+)\.(?:pem|key)\b", text)):
        certificate = trustme.CA().issue_cert(f"{stem}.example")
        (directory / f"{stem}.pem").write_bytes(b"".join(blob.bytes() for blob in certificate.cert_chain_pems))
        certificate.private_key_pem.write_to_path(directory / f"{stem}.key")


@pytest.mark.parametrize(("document", "text"), examples())
def test_yaml_example_is_a_valid_config(
    document: Path, text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    write_files(tmp_path, text)
    text = text.replace("/var/lib/", f"{tmp_path}/")  # Only root could create the directories there.
    has_routes = re.search(r"^routes:", text, re.MULTILINE)  # Another service's guide may show the gateway's part.
    service = document.parent.name if document.parent.name in MODELS and not has_routes else "gateway"
    config = importlib.import_module(f"fastcore_services.{service}.config")
    loaded = config.load_settings("example.yaml", text=text, environ={"DATABASE_URL": "postgresql://db/app"})
    assert [str(problem) for problem in loaded.problems] == []


def sessions(document: Path) -> str:
    """Return all pycon examples of a document, joined into one doctest session."""
    return "\n".join(re.findall(r"^```pycon\n(.*?)^```", document.read_text(), re.DOTALL | re.MULTILINE))


@pytest.mark.parametrize("document", [d for d in DOCUMENTS if sessions(d)], ids=lambda path: path.name)
def test_python_examples_print_the_documented_output(
    document: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if "demo.windows" in sessions(document):
        pytest.importorskip("datasketches", reason="it has no wheel, so it is not installed by default")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    session = doctest.DocTestParser().get_doctest(sessions(document), {}, document.name, str(document), 0)
    output: list[str] = []
    runner = doctest.DocTestRunner(optionflags=doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE)
    assert runner.run(session, out=output.append).failed == 0, "".join(output)


@pytest.mark.parametrize("service", MODELS)
def test_the_settings_reference_is_current(service: str) -> None:
    path = f"docs/{service}/configuration.md"
    document = (ROOT / path).read_text()
    assert replaced(document, reference(MODELS[service])) == document, f"run: python -m tools.settings_reference {path}"


@pytest.mark.parametrize("service", MODELS)
def test_every_setting_has_a_description(service: str) -> None:
    for line in reference(MODELS[service]).splitlines():
        if line.startswith("| `"):
            assert len(line.split("|")[-2].strip()) > 10, line


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: path.name)
def test_relative_links_point_to_existing_files(document: Path) -> None:
    for target in re.findall(r"\]\(([^)#]+)\)", document.read_text()):
        if "://" not in target:
            assert (document.parent / target).exists(), target


def test_messages_on_the_troubleshooting_page_occur_in_the_source() -> None:
    """The page sets our messages in bold code."""
    messages = re.findall(r"\*\*`([^`]+)`\*\*", (ROOT / "docs/troubleshooting.md").read_text())
    files = [ROOT / "setup.py", *ROOT.glob("src/**/*.py"), *ROOT.glob("src/**/*.pxi"), *ROOT.glob("cext/**/*.[ch]")]
    source = "".join(file.read_text() for file in files if not file.is_relative_to(ROOT / "cext/test"))
    assert messages
    assert [message for message in messages if message not in source] == []


def test_every_dependency_is_documented() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    requirements = [
        *project["build-system"]["requires"],
        *project["project"]["dependencies"],
        *(item for group in project["project"]["optional-dependencies"].values() for item in group),
    ]
    reasons = (ROOT / "docs/dependencies.md").read_text()
    for requirement in requirements:
        name = re.match(r"[A-Za-z0-9._-]+", requirement)[0]
        assert re.search(rf"^\|[^|]*\b{re.escape(name)}\b", reasons, re.MULTILINE), (
            f"{name} is missing from docs/dependencies.md"
        )


def test_make_help_explains_every_target() -> None:
    text = (ROOT / "Makefile").read_text()
    phony = set(re.search(r"^\.PHONY: (.*)$", text, re.MULTILINE)[1].split())
    assert phony == set(re.findall(r"^([a-z0-9-]+):.*## ", text, re.MULTILINE))

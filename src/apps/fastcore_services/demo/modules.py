"""Third-party JavaScript that the pages import.

It is served from a local directory (see `download.py`) or loaded from a CDN. `modules.json` pins the versions and
checksums. To regenerate it: `python -m fastcore_services.demo.modules NODE_MODULES`.
"""

import base64
import hashlib
import json
import os
import re
import sys
from importlib import resources
from pathlib import Path
from typing import Any, NamedTuple

ENTRIES = {
    "@codemirror/commands": "",
    "@codemirror/state": "",
    "@codemirror/view": "",
    # Use the browser bundle, because the package's ES module imports CommonJS code that browsers cannot load.
    "centrifuge": "dist/centrifuge.js",
    "y-codemirror.next": "",
    "y-websocket": "",
    "yjs": "",
}
"""The packages that the demo scripts import, each with its entry file. Empty means the package's default."""
CDN = "https://cdn.jsdelivr.net/npm/"
LOCAL = "/modules/"
CONDITIONS = "browser", "module", "import", "default"
IMPORTS = re.compile(r"""^\s*(?:import|export)\s(?:[^'"`;]*?from\s*)?['"]([^'"]+)['"]""", re.MULTILINE)


class Modules(NamedTuple):
    """The resolved npm packages, as stored in `modules.json`."""

    versions: dict[str, str]
    """The version of each package."""
    imports: dict[str, str]
    """Maps each import specifier to its file, as PACKAGE/FILE."""
    integrity: dict[str, str]
    """The Subresource Integrity hash of each file."""


def pinned() -> Modules:
    """Return the contents of `modules.json`."""
    file = resources.files("fastcore_services.demo") / "modules.json"
    return Modules(**json.loads(file.read_text()))


def default_directory() -> Path:
    """Return the directory in which downloaded packages are installed by default."""
    return Path(sys.prefix, "share/fastcore/demo-modules")


def is_current(directory: Path) -> bool:
    """Return whether `directory` has all pinned packages, with the pinned versions and checksums."""
    try:
        return read(directory) == pinned()
    except OSError, ValueError, LookupError:
        return False


def checksum(data: bytes) -> str:
    """Return the Subresource Integrity hash of `data`."""
    digest = hashlib.sha384(data).digest()
    return f"sha384-{base64.b64encode(digest).decode()}"


def read(directory: Path) -> Modules:
    """Find the JavaScript modules that the demo pages need in the node_modules `directory`.

    These are the modules listed in ENTRIES and everything that they import. Raises OSError if a file is missing.
    """
    resolved = Modules({}, {}, {})
    for name, file in ENTRIES.items():
        _resolve_import(directory, resolved, name, Path(name, file) if file else None)
    return resolved


def _resolve_import(directory: Path, resolved: Modules, imported: str, file: Path | None) -> None:
    """Add the bare import specifier `imported` to `resolved`, with its package and all that it imports.

    `file` is its entry file, or None to look that up in the package's manifest.
    """
    if imported in resolved.imports:
        return
    package = _package(imported)
    manifest = json.loads((directory / package / "package.json").read_text())
    resolved.versions[package] = manifest["version"]
    if not file:
        subpath = "." + imported.removeprefix(package)
        file = Path(package, _exported(manifest, subpath))
    resolved.imports[imported] = str(file)
    _scan_file(directory, resolved, file)


def _scan_file(directory: Path, resolved: Modules, file: Path) -> None:
    """Add the checksum of `file` to `resolved`, and follow its imports. Each file is visited once."""
    if str(file) in resolved.integrity:
        return
    data = (directory / file).read_bytes()
    resolved.integrity[str(file)] = checksum(data)
    for imported in IMPORTS.findall(data.decode()):
        if imported.startswith("."):
            _scan_file(directory, resolved, Path(os.path.normpath(file.parent / imported)))
        else:
            _resolve_import(directory, resolved, imported, None)


def _package(path: str) -> str:
    """Return the package of an import path. The name of a scoped package, such as @scope/name, has two segments."""
    segments = path.split("/")
    count = 2 if path.startswith("@") else 1
    return "/".join(segments[:count])


def _exported(manifest: Any, path: str) -> str:
    """Return the file that a package exports for browsers. See https://nodejs.org/api/packages.html#exports."""
    # Packages without `exports` name their entry point in one of the two older fields.
    target = manifest.get("exports", manifest.get("module", manifest.get("main")))
    if isinstance(target, dict) and path in target:
        target = target[path]
    # Conditional exports can be nested. At each level, the first condition that applies wins.
    while isinstance(target, dict):
        target = next(value for condition, value in target.items() if condition in CONDITIONS)
    return str(target).removeprefix("./")


def import_map(directory: Path | None) -> tuple[dict[str, dict[str, str]], list[str]]:
    """Return the import map for the pages, and the external script sources that their CSP must allow.

    Args:
        directory: A local node_modules directory, or None to use the CDN.
    """
    if directory is not None:
        return {"imports": {name: LOCAL + file for name, file in read(directory).imports.items()}}, []
    known = pinned()

    def url(file: str) -> str:
        package = _package(file)
        return f"{CDN}{package}@{known.versions[package]}{file.removeprefix(package)}"

    cdn_map = {
        "imports": {name: url(file) for name, file in known.imports.items()},
        "integrity": {url(file): digest for file, digest in known.integrity.items()},
    }
    script_sources = [f"{CDN}{package}@{version}/" for package, version in known.versions.items()]
    return cdn_map, script_sources


if __name__ == "__main__":
    text = json.dumps(read(Path(sys.argv[1]))._asdict(), indent=2, sort_keys=True)
    # Not durable: a developer can rerun this script after a crash, so the generated file needs no fsync.
    Path(__file__).with_suffix(".json").write_text(text + "\n")

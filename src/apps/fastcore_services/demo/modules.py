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
    "centrifuge": "dist/centrifuge.js",  # for browsers: its ES module leans on a CommonJS one
    "y-codemirror.next": "",
    "y-websocket": "",
    "yjs": "",
}
"""What our scripts import, and the file, if it is not the one that the package names."""
CDN = "https://cdn.jsdelivr.net/npm/"
LOCAL = "/modules/"
CONDITIONS = "browser", "module", "import", "default"
IMPORTS = re.compile(r"""^\s*(?:import|export)\s(?:[^'"`;]*?from\s*)?['"]([^'"]+)['"]""", re.MULTILINE)


class Modules(NamedTuple):
    versions: dict[str, str]
    """Of each package."""
    imports: dict[str, str]
    """By what scripts write behind `from`: PACKAGE/FILE."""
    integrity: dict[str, str]
    """Checksums of all files, as browsers compare them."""


def pinned() -> Modules:
    """Return the contents of `modules.json`."""
    return Modules(**json.loads(resources.files("fastcore_services.demo").joinpath("modules.json").read_text()))


def default_directory() -> Path:
    """Return the directory in which downloaded packages are installed by default."""
    return Path(sys.prefix, "share/fastcore/demo-modules")


def is_current(directory: Path) -> bool:
    """Return whether `directory` has all pinned packages, with the pinned versions and checksums."""
    try:
        return read(directory) == pinned()
    except (OSError, ValueError, LookupError):
        return False


def checksum(data: bytes) -> str:
    """Return the Subresource Integrity hash of `data`."""
    return f"sha384-{base64.b64encode(hashlib.sha384(data).digest()).decode()}"


def read(folder: Path) -> Modules:
    """What the entries lead to in a node_modules folder. Raises OSError for what is not there."""
    found = Modules({}, {}, {})
    for name, file in ENTRIES.items():
        _follow(folder, found, name, Path(name, file) if file else None)
    return found


def _follow(folder: Path, found: Modules, imported: str, file: Path | None) -> None:
    if imported in found.imports:
        return
    package = _package(imported)
    about = json.loads((folder / package / "package.json").read_text())
    found.versions[package] = about["version"]
    file = file or Path(package, _exported(about, "." + imported.removeprefix(package)))
    found.imports[imported] = str(file)
    _look_into(folder, found, file)


def _look_into(folder: Path, found: Modules, file: Path) -> None:
    if str(file) in found.integrity:
        return
    data = (folder / file).read_bytes()
    found.integrity[str(file)] = checksum(data)
    for imported in IMPORTS.findall(data.decode()):
        if imported.startswith("."):
            _look_into(folder, found, Path(os.path.normpath(file.parent / imported)))
        else:
            _follow(folder, found, imported, None)


def _package(path: str) -> str:
    return "/".join(path.split("/")[: 2 if path.startswith("@") else 1])


def _exported(about: Any, path: str) -> str:
    """The file for browsers: https://nodejs.org/api/packages.html#exports"""
    exports = about.get("exports", about.get("module", about.get("main")))
    target = exports[path] if isinstance(exports, dict) and path in exports else exports
    while isinstance(target, dict):
        target = next(value for condition, value in target.items() if condition in CONDITIONS)
    return str(target).removeprefix("./")


def import_map(folder: Path | None) -> tuple[dict[str, dict[str, str]], list[str]]:
    """For pages, and the places besides our own address that their scripts come from. folder: node_modules; without it
    they come from the CDN."""
    if folder is not None:
        return {"imports": {name: LOCAL + file for name, file in read(folder).imports.items()}}, []
    known = pinned()

    def url(file: str) -> str:
        package = _package(file)
        return f"{CDN}{package}@{known.versions[package]}{file.removeprefix(package)}"

    return {
        "imports": {name: url(file) for name, file in known.imports.items()},
        "integrity": {url(file): digest for file, digest in known.integrity.items()},
    }, [f"{CDN}{package}@{version}/" for package, version in known.versions.items()]


if __name__ == "__main__":
    text = json.dumps(read(Path(sys.argv[1]))._asdict(), indent=2, sort_keys=True)
    Path(__file__).with_suffix(".json").write_text(text + "\n")  # Not durable: a source file, under version control.

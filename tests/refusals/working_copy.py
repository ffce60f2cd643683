"""A built copy of the repository in which the access checks have switches. It is kept, so that later builds are short."""

import shutil
import site
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

from tests.refusals.catalog import Check, with_switches
from tests.support.processes import ROOT

COPY = ROOT / "build/refusals/copy"
PYTHON = COPY / ".venv/bin/python"
PACKAGE_DIRECTORIES = ("src", "src/apps", "src/client")
COMPILER_OUTPUT = ("build/cext/release", "build/cython")


def prepare(checks: list[Check]) -> None:
    """Bring the copy up to date with the repository, add the switches and compile it."""
    files = _git_files("--cached", "--others")
    if not PYTHON.exists():
        _copy_with_build(files)
        _create_environment()
    _remove_deleted(files)
    for name in files:
        contents = (ROOT / name).read_bytes()
        if own := [check for check in checks if check.file == name]:
            contents = with_switches(contents.decode(), own).encode()
        _update(name, contents)
    build = [sys.executable, "setup.py", "-q", "build_ext", "--inplace", "--build-temp", "build/cext/release"]
    subprocess.run(build, cwd=COPY, check=True)


def _git_files(*selection: str) -> list[str]:
    listed = subprocess.check_output(["git", "ls-files", "-z", "--exclude-standard", *selection], cwd=ROOT, text=True)
    return [name for name in listed.split("\0") if (ROOT / name).is_file()]


def _copy_with_build(files: list[str]) -> None:
    """Copy the sources and the compiler's output with their times, so that only files with switches are compiled."""
    generated = _git_files("--others", "--ignored", "src")
    for name in [*files, *generated]:
        if not name.endswith(".pyc"):
            (COPY / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, COPY / name)
    for name in COMPILER_OUTPUT:
        shutil.copytree(ROOT / name, COPY / name, dirs_exist_ok=True)


def _create_environment() -> None:
    """Create a virtual environment that has our packages from the copy, and all others from the current one."""
    home = PYTHON.parents[1]
    venv.create(home, symlinks=True)
    lines = [str(COPY / name) for name in PACKAGE_DIRECTORIES]
    lines.append(f"import site; site.addsitedir({site.getsitepackages()[0]!r})")
    packages = Path(sysconfig.get_path("purelib", vars={"base": home}))
    (packages / "copy.pth").write_text("\n".join(lines) + "\n")
    for name in ("fastcore", "gunicorn", "uvicorn"):
        script = Path(sys.executable).with_name(name).read_text()
        PYTHON.with_name(name).write_text(f"#!{PYTHON}\n{script}")
        PYTHON.with_name(name).chmod(0o755)


def _remove_deleted(files: list[str]) -> None:
    listing = COPY / "copied-files"
    earlier = listing.read_text().splitlines() if listing.exists() else []
    for name in set(earlier).difference(files):
        (COPY / name).unlink(missing_ok=True)
    listing.write_text("\n".join(files))


def _update(name: str, contents: bytes) -> None:
    path = COPY / name
    if path.exists() and path.read_bytes() == contents:
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(contents)
    shutil.copymode(ROOT / name, path)

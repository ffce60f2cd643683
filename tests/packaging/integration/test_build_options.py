"""setup.py rejects invalid options and missing headers before it compiles anything."""

import json
import re
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.support.installation import build_environ, hide_headers, run_checked
from tests.support.processes import ROOT

pytestmark = pytest.mark.full


def fail_to_build(directory: Path, **variables: str) -> str:
    """Run a build that must fail before it compiles a file, and return its error output."""
    command = [sys.executable, "setup.py", "-q", "build", "-b", directory / "build"]
    done = subprocess.run(command, cwd=ROOT, env=build_environ(**variables), capture_output=True, text=True)
    assert done.returncode == 1 and "Traceback" not in done.stderr, done.stderr
    assert not list(directory.rglob("*.o"))
    return done.stderr


def test_build_error_lists_the_missing_c_headers_and_the_apt_packages_that_provide_them(tmp_path: Path) -> None:
    error = fail_to_build(
        tmp_path, CPATH=hide_headers(tmp_path, "brotli/encode.h", "nghttp2/nghttp2.h", "luajit-2.1/lua.h")
    )
    assert "missing C headers: nghttp2/nghttp2.h, brotli/encode.h." in error
    assert "apt-get install libnghttp2-dev libbrotli-dev\n" in error
    assert "FASTCORE_BUILD=toolkit" in error


def test_partial_build_requires_only_the_headers_of_its_modules(tmp_path: Path) -> None:
    hidden = hide_headers(tmp_path, "brotli/encode.h", "zlib.h")
    assert "apt-get install zlib1g-dev\n" in fail_to_build(tmp_path, CPATH=hidden, FASTCORE_MODULES="websocket")


def test_missing_compiler_is_reported(tmp_path: Path) -> None:
    assert "cannot run the C compiler /nonexistent" in fail_to_build(tmp_path, CC="/nonexistent")


def test_selecting_an_unknown_module_fails_the_build(tmp_path: Path) -> None:
    assert "does not have: cahce. Each name" in fail_to_build(tmp_path, FASTCORE_MODULES="shm,cahce")


def test_unknown_build_type_is_an_error(tmp_path: Path) -> None:
    assert "must be 'full' or 'toolkit', not 'tools'" in fail_to_build(tmp_path, FASTCORE_BUILD="tools")


def test_setup_py_lists_exactly_the_modules_that_link_to_each_system_library() -> None:
    """A partial build links only the libraries that SYSTEM_LIBRARIES in setup.py lists for its modules."""
    script = (
        "import json, runpy\n"
        "libraries = runpy.run_path('setup.py')['SYSTEM_LIBRARIES']\n"
        "print(json.dumps([(library.link_names, sorted(library.modules)) for library in libraries]))"
    )
    declared = json.loads(run_checked(sys.executable, "-c", script, cwd=ROOT, env=build_environ()))
    suffix = sysconfig.get_config_var("EXT_SUFFIX")
    linked = {
        pyx.stem.lstrip("_"): set(re.findall(r"\[lib(\S+?)\.so", run_checked("readelf", "-d", pyx.with_suffix(suffix))))
        for pyx in ROOT.glob("src/**/*.pyx")
    }
    for link_names, modules in declared:
        assert sorted(name for name in linked if linked[name].intersection(link_names)) == modules, link_names

"""setup.py rejects unsupported systems, invalid options and missing libraries before it compiles anything."""

import os
import re
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.support.installation import build_environ, hide_libraries, run_checked
from tests.support.processes import ROOT

pytestmark = pytest.mark.full


def fail_to_build(directory: Path, **variables: str) -> str:
    """Run a build that must fail before it compiles a file, and return its error output."""
    command = [sys.executable, "setup.py", "-q", "build", "-b", directory / "build"]
    done = subprocess.run(command, cwd=ROOT, env=build_environ(**variables), capture_output=True, text=True)
    assert done.returncode == 1 and "Traceback" not in done.stderr, done.stderr
    assert not list(directory.rglob("*.o"))
    return done.stderr


def test_build_error_lists_the_missing_libraries_and_the_packages_that_provide_them(tmp_path: Path) -> None:
    hidden = hide_libraries(tmp_path, "libbrotlienc", "libnghttp2", "lua-5.1")
    error = fail_to_build(tmp_path, PKG_CONFIG=hidden)
    assert "cannot find libnghttp2, libbrotlienc." in error
    assert "apt-get install libnghttp2-dev libbrotli-dev\n" in error
    assert "dnf install libnghttp2-devel brotli-devel\n" in error
    assert "FASTCORE_BUILD=toolkit" in error


def test_partial_build_requires_only_the_libraries_of_its_modules(tmp_path: Path) -> None:
    hidden = hide_libraries(tmp_path, "libbrotlienc", "zlib")
    assert "apt-get install zlib1g-dev\n" in fail_to_build(tmp_path, PKG_CONFIG=hidden, FASTCORE_MODULES="websocket")


@pytest.mark.parametrize(
    ("variable", "name"), [("CC", "the C compiler /nonexistent"), ("PKG_CONFIG", "/nonexistent"), ("AR", "ar.")]
)
def test_missing_build_tool_is_reported(tmp_path: Path, variable: str, name: str) -> None:
    assert f"cannot find {name}" in fail_to_build(tmp_path, **{variable: "/nonexistent"})


def test_compiler_without_c23_is_reported_before_anything_is_compiled(tmp_path: Path) -> None:
    compiler = tmp_path / "old-gcc"
    compiler.write_text('#!/bin/sh\ncase "$*" in *-std=gnu23*) exit 1;; esac\nexec gcc "$@"\n')
    compiler.chmod(0o755)
    assert f"{compiler} is too old, because it does not know C23" in fail_to_build(tmp_path, CC=str(compiler))


@pytest.mark.parametrize(
    ("disguise", "name"),
    [
        ("sys.platform = 'darwin'; del os.sched_getaffinity", "macOS"),
        ("sys.platform = 'win32'; del os.sched_getaffinity", "Windows"),
        ("platform.libc_ver = lambda: ('', '')", "Linux without glibc"),
        ("sys.maxsize = 2**31 - 1", "32-bit systems"),
        ("platform.machine = lambda: 's390x'", "s390x"),
        ("platform.python_implementation = lambda: 'PyPy'", "PyPy"),
        ("sysconfig.get_config_vars()['Py_GIL_DISABLED'] = 1", "free-threaded CPython"),
        ("sys.version_info = 3, 13, 0", "CPython"),
    ],
)
def test_build_on_an_unsupported_platform_stops_with_one_sentence_that_names_the_alternative(
    tmp_path: Path, disguise: str, name: str
) -> None:
    python = tmp_path / "python"
    python.write_text(
        f"#!{sys.executable}\n"
        "import os, platform, runpy, sys, sysconfig, setuptools.command.build_ext, setuptools.command.build_py\n"
        f"{disguise}\n"
        "runpy.run_path(sys.argv[1])\n"
    )
    python.chmod(0o755)
    for command in [python, "setup.py"], ["make", "-n", "run", f"PYTHON={python}", f"VENV={tmp_path / 'venv'}"]:
        done = subprocess.run(command, cwd=ROOT, env={"PATH": os.environ["PATH"]}, capture_output=True, text=True)
        (line,) = (done.stdout + done.stderr).splitlines()
        assert done.returncode and f"do not run on {name}" in line and "the container image" in line


def test_c_library_is_compiled_and_linked_with_the_libraries_in_pkg_config_path(tmp_path: Path) -> None:
    (tmp_path / "lua-5.1.pc").write_text(
        "Name: Lua\nDescription: -\nVersion: 5.1\nCflags: -I/opt/lua/include\nLibs: -L/opt/lua/lib -lmoon\n"
    )
    command = "make", "-n", "-C", ROOT / "cext", f"OUT={tmp_path}", tmp_path / "kv_node"
    commands = run_checked(*command, env=build_environ(PKG_CONFIG_PATH=str(tmp_path)))
    assert re.search("-I/opt/lua/include .* kv/features/scripting/sandbox.c", commands)
    assert "-lmoon" in commands and "-rpath,/opt/lua/lib" in commands


def test_selecting_an_unknown_module_fails_the_build(tmp_path: Path) -> None:
    assert "does not have: cahce. Each name" in fail_to_build(tmp_path, FASTCORE_MODULES="shm,cahce")


def test_unknown_build_type_is_an_error(tmp_path: Path) -> None:
    assert "must be 'full' or 'toolkit', not 'tools'" in fail_to_build(tmp_path, FASTCORE_BUILD="tools")


def test_table_of_libraries_lists_exactly_the_modules_that_link_to_each() -> None:
    """A partial build links only the libraries that cext/libraries lists for its modules."""
    suffix = sysconfig.get_config_var("EXT_SUFFIX")
    linked = {
        pyx.stem.lstrip("_"): set(re.findall(r"\[lib(\S+?)\.so", run_checked("readelf", "-d", pyx.with_suffix(suffix))))
        for pyx in ROOT.glob("src/**/*.pyx")
    }
    for name, _, _, _, *modules in map(str.split, re.findall("^[a-z].*", (ROOT / "cext/libraries").read_text(), re.M)):
        link_names = [flag[2:] for flag in run_checked("pkg-config", "--libs-only-l", name).split()]
        assert sorted(module for module in linked if linked[module].intersection(link_names)) == modules, name

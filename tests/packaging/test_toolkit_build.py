"""The toolkit builds, installs and runs on a machine without the headers of zlib, OpenSSL, nghttp2, Brotli, RE2 and Lua."""

import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest
import redis

from fastcore_client._shared.exits import UNAVAILABLE
from tests.kv.support.process import KvProcess
from tests.support.installation import (
    BUILD_SECONDS,
    Installation,
    build_environ,
    hide_headers,
    hide_libraries,
    run_build,
)
from tests.support.processes import ROOT

pytestmark = pytest.mark.timeout(BUILD_SECONDS)

IMPORT = "import importlib, sys\nfor name in sys.argv[1:]: importlib.import_module(f'fastcore.{name}')"
USE_CACHE = "from fastcore.cache import LRUCache\ncache = LRUCache(1)\ncache['a'] = 7\nprint(cache['a'])"


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Copy the sources. The builds share the copy, so that the C library is compiled once."""
    source = tmp_path_factory.mktemp("source")
    shutil.copytree(ROOT / "cext", source / "cext", ignore=shutil.ignore_patterns("test", "fuzz"))
    shutil.copytree(ROOT / "src", source / "src", ignore=shutil.ignore_patterns("*.c", "*.so", "__pycache__"))
    shutil.copytree(ROOT / "tools", source / "tools")
    for name in ("setup.py", "pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, source)
    # The last -O option wins. Optimisation is irrelevant here and would triple the time.
    (source / "cc").write_text('#!/bin/sh\nexec cc "$@" -O0\n')
    (source / "cc").chmod(0o755)
    return source


def install_without_headers(source: Path, directory: Path, **variables: str) -> Installation:
    headers = "zlib.h openssl/ssl.h openssl/evp.h nghttp2/nghttp2.h brotli/encode.h brotli/decode.h re2/re2.h"
    hidden = hide_headers(source, *headers.split())
    environ = build_environ(CC=str(source / "cc"), CPATH=hidden, PKG_CONFIG="/nonexistent", **variables)
    run_build(sys.executable, "-m", "build", "--wheel", "--no-isolation", "--outdir", directory, source, env=environ)
    installation = Installation(directory / "venv")
    installation.install(*directory.glob("*.whl"))
    return installation


def compiled_modules(installation: Installation) -> set[str]:
    """Return the dotted names of the installed extensions. The main extension of a package counts as that package."""
    files = installation.site.glob("fastcore*/**/*.so")
    paths = (file.relative_to(installation.site).with_name(file.name.partition(".")[0]) for file in files)
    return {".".join(path.parts[1:]).removesuffix(f"._{path.parent.name}") for path in paths}


def test_selecting_one_module_to_build_also_builds_the_modules_it_imports(source: Path, tmp_path: Path) -> None:
    stale = source / f"build/lib.{sysconfig.get_platform()}-{sys.implementation.cache_tag}/stale.py"
    stale.parent.mkdir(parents=True, exist_ok=True)
    stale.touch()
    installation = install_without_headers(source, tmp_path, FASTCORE_MODULES="cache")
    assert (stale.parent / "fastcore").is_dir() and not (installation.site / stale.name).exists()
    assert compiled_modules(installation) == {"_cython_support", "cache", "cache.singleflight", "sharedcache", "shm"}
    assert installation.run("-c", USE_CACHE) == "7\n"


def test_library_only_build_has_working_modules_and_refuses_to_start_services(source: Path, tmp_path: Path) -> None:
    installation = install_without_headers(source, tmp_path, FASTCORE_BUILD="toolkit")
    modules = compiled_modules(installation)
    assert {"cache", "hashing", "http", "limiter", "lsm", "resp", "skiplist", "wal"} <= modules
    assert not {"proxy", "reactor", "tls", "websocket"} & modules
    installation.run("-c", IMPORT, *modules)
    assert installation.run("-c", USE_CACHE) == "7\n"
    assert installation.fastcore("--help").startswith("usage: fastcore")
    assert installation.fastcore("store", "--help").startswith("usage: fastcore store")

    for service in ("gateway", "tasks", "realtime", "kv", "up"):
        command = [installation.command, service]
        done = subprocess.run(
            command, env=installation.environ, cwd=tmp_path, capture_output=True, text=True, timeout=60
        )
        assert done.returncode == UNAVAILABLE and "Traceback" not in done.stderr, done.stderr
        assert "needs a full build" in done.stderr


def test_server_built_without_lua_refuses_scripts_and_runs_transactions(source: Path, tmp_path: Path) -> None:
    hidden = hide_libraries(tmp_path, "lua5.1-bitop")
    environ = build_environ(CC=str(source / "cc"), PKG_CONFIG=hidden, FASTCORE_MODULES="kvserver")
    run_build(sys.executable, "setup.py", "build_ext", "-b", tmp_path, "-t", tmp_path, cwd=source, env=environ)
    (module,) = tmp_path.glob("fastcore/_internal/kvserver.*.so")
    assert b"liblua" not in module.read_bytes()

    class WithoutLua(KvProcess):
        def command_line(self) -> list[str]:
            main = f"import runpy, fastcore._internal as package; package.__path__.insert(0, '{module.parent}')\n"
            main += "runpy.run_module('fastcore_services.cli.main', run_name='__main__')"
            return [sys.executable, "-c", main, *super().command_line()[3:]]

    node = WithoutLua(tmp_path)
    try:
        with node.client() as client:
            for command in ("EVAL x 0", "FCALL f 0", "SCRIPT LOAD x", "FUNCTION LOAD x", "FUNCTION STATS"):
                with pytest.raises(redis.ResponseError, match="built without Lua"):
                    client.execute_command(*command.split())
            transaction = client.pipeline()
            for number in range(1000):  # These could exhaust the memory, so they run in a trial, as scripts do.
                transaction.setrange("key", number, "x")
            assert transaction.execute() == list(range(1, 1001))
    finally:
        node.stop()

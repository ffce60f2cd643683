"""Cython bindings that only tests need. They are compiled on first use, against the C library of `make build`."""

import fcntl
import importlib.util
import subprocess
import sys
import sysconfig
from pathlib import Path
from types import ModuleType

from fastcore import hashing
from tests.support.processes import ROOT

HERE = Path(__file__).parent
COMPILE = ["gcc", "-std=gnu23", "-D_GNU_SOURCE", "-fPIC", "-shared", f"-I{ROOT}/cext/include", f"-I{ROOT}/cext"]
BUILD = ROOT / "build"
LIBRARY = BUILD / "cext/release/libfastcore.a"
if Path(hashing.__file__).is_relative_to(BUILD / "asan"):  # Under `make asan`, link as `make asan-build` does.
    BUILD /= "asan"
    [LIBRARY] = BUILD.glob(f"temp.*-{sys.implementation.cache_tag}/libfastcore.a")
    COMPILE += ["-fsanitize=address,undefined", "--coverage", "-Wl,--wrap=__gcov_exit", f"{BUILD}/counters.o"]


def load(name: str) -> ModuleType:
    """Return the module of NAME.pyx. Compiling it takes a few seconds if a source or the library has changed."""
    path = BUILD / "native" / f"{name}{sysconfig.get_config_var('EXT_SUFFIX')}"
    path.parent.mkdir(parents=True, exist_ok=True)
    with (path.parent / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        newest = max(file.stat().st_mtime for file in (LIBRARY, *HERE.glob(f"{name}.*")))
        if not path.exists() or path.stat().st_mtime < newest:
            _compile(name, path)
    spec = importlib.util.spec_from_file_location(name, path)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def _compile(name: str, path: Path) -> None:
    source = path.with_name(f"{name}.c")
    staged = path.with_name(f"{name}.staged")
    cython = [sys.executable, "-m", "cython", "-3", f"-I{ROOT}/src", "--module-name", name]
    subprocess.run([*cython, HERE / f"{name}.pyx", "-o", source], check=True)
    subprocess.run([*COMPILE, f"-I{sysconfig.get_path('include')}", source, LIBRARY, "-lm", "-o", staged], check=True)
    staged.replace(path)

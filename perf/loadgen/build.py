"""Compiles the load generator against the C library of `make build`, and imports it."""

import fcntl
import functools
import importlib.util
import subprocess
import sys
import sysconfig
from pathlib import Path
from types import ModuleType

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
LIBRARY = ROOT / "build/cext/release/libfastcore.a"
MODULE = ROOT / "build/loadgen" / f"generator{sysconfig.get_config_var('EXT_SUFFIX')}"
COMPILE = ["gcc", "-std=gnu23", "-D_GNU_SOURCE", "-fPIC", f"-I{HERE}", f"-I{ROOT}/cext/include"]
WARNINGS = ["-Wall", "-Wextra", "-Wno-unused-parameter", "-Werror"]


@functools.cache
def load_generator() -> ModuleType:
    """Return the module of generator.pyx. Compiling it takes a few seconds if a source or the library has changed."""
    MODULE.parent.mkdir(parents=True, exist_ok=True)
    with (MODULE.parent / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        newest = max(file.stat().st_mtime for file in (LIBRARY, HERE / "generator.pyx", *HERE.glob("*.[ch]")))
        if not MODULE.exists() or MODULE.stat().st_mtime < newest:
            _compile()
    spec = importlib.util.spec_from_file_location("generator", MODULE)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def _compile() -> None:
    source, binding, staged = (MODULE.with_name(name) for name in ("generator.c", "generator.o", "staged.so"))
    engine = [HERE / name for name in ("loadgen.c", "reply.c", "slot.c")]
    for command in (
        [sys.executable, "-m", "cython", "-3", "--module-name", "generator", HERE / "generator.pyx", "-o", source],
        [*COMPILE, f"-I{sysconfig.get_path('include')}", "-c", source, "-o", binding],
        [*COMPILE, "-O2", *WARNINGS, "-shared", binding, *engine, LIBRARY, "-lm", "-o", staged],
    ):
        subprocess.run(command, check=True)
    staged.replace(MODULE)

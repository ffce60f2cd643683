import pkgutil
import subprocess
import sys
from pathlib import Path

import fastcore


def test_get_include_contains_all_headers_referenced_by_pxd_files() -> None:
    headers = Path(fastcore.get_include(), "fc")
    named = {
        line.split('"')[1]
        for pxd in Path(fastcore.__file__).parent.rglob("*.pxd")
        for line in pxd.read_text().splitlines()
        if line.startswith('cdef extern from "fc/')
    }
    assert len(named) > 15
    assert not [name for name in named if not (headers.parent / name).is_file()]


def test_submodules_are_loaded_on_first_use() -> None:
    program = """
import sys, fastcore
assert "cache" in dir(fastcore)
assert not [name for name in sys.modules if name.startswith("fastcore.")]
assert fastcore.cache.LRUCache(1).maxsize == 1
assert "fastcore.lsm" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_each_public_submodule_is_listed_and_other_names_are_rejected() -> None:
    public = {module.name for module in pkgutil.iter_modules(fastcore.__path__) if not module.name.startswith("_")}
    assert set(dir(fastcore)) == public | set(fastcore.__all__)
    assert all(getattr(fastcore, name).__name__ == f"fastcore.{name}" for name in public)
    assert not hasattr(fastcore, "missing")

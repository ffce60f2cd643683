"""Third-party Cython code compiles against the installed wheel, using its headers and linking no library."""

import shutil
from pathlib import Path

import pytest

import fastcore
from tests.support.installation import BUILD_SECONDS, PYPROJECT, Installation, toolkit_modules
from tests.support.processes import ROOT

PROJECT = Path(__file__).parent / "cimport_project"
pytestmark = pytest.mark.timeout(BUILD_SECONDS)

# A setup.py that builds each .pyx file in its directory as a separate module.
SETUP = """
from pathlib import Path
from Cython.Build import cythonize
from setuptools import Extension, setup
import fastcore

modules = [
    Extension(path.stem, [path.name], include_dirs=[fastcore.get_include()], extra_compile_args=["-O0"])
    for path in Path().glob("*.pyx")
]
setup(name="each", py_modules=[], ext_modules=cythonize(modules, compiler_directives={"language_level": 3}))
"""


@pytest.fixture(scope="module")
def installed(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Installation:
    """Install the wheel with Cython and setuptools, in an environment separate from that of the other tests."""
    installation = Installation(tmp_path_factory.mktemp("cimport"))
    installation.install(wheel, *PYPROJECT["build-system"]["requires"])
    return installation


def test_get_include_returns_a_directory_with_all_public_headers(installed) -> None:
    directory = installed.run("-c", "import fastcore; print(fastcore.get_include())").strip()
    assert Path(directory) == installed.site / "fastcore/include"
    wanted = {header.name: header.read_text() for header in ROOT.glob("cext/include/fc/*/*.h")}
    assert {header.name: header.read_text() for header in Path(directory, "fc").glob("*/*.h")} == wanted
    here = Path(fastcore.get_include(), "fc")
    assert {header.name: header.read_text() for header in here.glob("*/*.h")} == wanted, (
        "get_include() must also work in the source tree"
    )


def test_every_pxd_can_be_cimported_from_the_wheel(installed, tmp_path: Path) -> None:
    """Compiling detects missing headers. Importing detects inline functions that call unexported C symbols."""
    modules = [name for name in toolkit_modules(".pxd") if "._" not in name]  # Packages re-export the others.
    assert len(modules) > 8
    for module in modules:
        (tmp_path / f"uses_{module.replace('.', '_')}.pyx").write_text(
            f"cimport fastcore.{module}\nfrom fastcore.{module} cimport *\n"
        )
    (tmp_path / "setup.py").write_text(SETUP)
    installed.build_extensions(tmp_path, "-j2")
    names = ", ".join(f"uses_{module.replace('.', '_')}" for module in modules)
    installed.run("-c", f"import {names}", cwd=tmp_path, env={**installed.environ, "LD_BIND_NOW": "1"})


def test_example_project_builds_and_runs_against_the_wheel(installed, tmp_path: Path) -> None:
    project = tmp_path / "project"
    shutil.copytree(PROJECT, project, ignore=shutil.ignore_patterns("*.c", "*.so", "build"))
    installed.build_extensions(project)
    for script in ("use_edge.py", "use_admission.py"):
        output = installed.run(script, cwd=project, env={**installed.environ, "LD_BIND_NOW": "1"})
        assert output.split() == ["ok", str(installed.site / "fastcore/__init__.py")]

"""Builds the compiled modules. The package metadata is in pyproject.toml.

Cython translates the modules to C, cext/Makefile compiles them and the static C library, and setuptools links them.
Each module contains its own copy of the library functions that it calls, so modules do not share C global variables.
pkg-config finds the libraries in cext/libraries; set PKG_CONFIG_PATH for those outside the standard directories.

FASTCORE_BUILD=toolkit                builds only the toolkit modules that need no system library (see `make toolkit`)
FASTCORE_MODULES=cache,limiter        builds only these modules and the ones they import
FASTCORE_MODULES=none                 builds none: for an editable install over modules that are in place already
FASTCORE_SANITIZE=address,undefined   builds library and modules with these sanitizers (see `make asan`)
FASTCORE_COVERAGE=1                   builds with Cython line tracing and gcov (see `make cover`)
FASTCORE_ANNOTATE=1                   writes Cython's annotated HTML beside each .pyx (see `make annotate`)
"""

import functools
import gc
import os
import re
import runpy
import shlex
import shutil
import subprocess
import sys
import sysconfig
from distutils.ccompiler import CCompiler
from pathlib import Path
from typing import NamedTuple

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py

runpy.run_path("tools/check-platform")

SANITIZE = os.environ.get("FASTCORE_SANITIZE", "")
COVERAGE = os.environ.get("FASTCORE_COVERAGE") == "1"
ANNOTATE = os.environ.get("FASTCORE_ANNOTATE") == "1"
JOBS = len(os.sched_getaffinity(0))

# -g1: line numbers and function names are all that profilers and backtraces need, and compiling takes less time.
# -fno-omit-frame-pointer: profilers (perf, py-spy --native) need frames more than the loop needs one register.
CFLAGS = [
    "-std=gnu23",
    "-D_GNU_SOURCE",
    "-O2",
    "-g1",
    "-Wall",
    "-Wextra",
    "-Wno-unused-parameter",  # Callbacks and command handlers have fixed signatures.
    "-fno-omit-frame-pointer",
    "-fvisibility=hidden",
    "-pipe",
]
LDFLAGS = ["-Wl,-z,relro,-z,now"]
if SANITIZE:
    CFLAGS = [flag for flag in CFLAGS if flag != "-O2"] + ["-O1", f"-fsanitize={SANITIZE}", "-fno-sanitize-recover=all"]
    # greenlet swaps stack contents, so ASan would apply one greenlet's redzones to another. The C tests check stacks.
    CFLAGS.append("--param=asan-stack=0")
    LDFLAGS = [f"-fsanitize={SANITIZE}"]
else:
    # A Python that was built from source passes on no hardening flags. Sanitizers cannot see into fortified calls.
    CFLAGS += ["-fstack-protector-strong", "-fstack-clash-protection", "-U_FORTIFY_SOURCE", "-D_FORTIFY_SOURCE=2"]
if COVERAGE:
    CFLAGS += ["--coverage", "-DCYTHON_TRACE=1", "-DCYTHON_TRACE_NOGIL=1"]
    LDFLAGS += ["--coverage"]

# The code that Cython generates is not free of these warnings. The last one appears with Python 3.15.
CYTHON_CFLAGS = ["-Wno-unused-function", "-Wno-missing-field-initializers"]
# Cython marks its module initialisation code with this macro. That code runs once, and optimising it takes about a
# tenth of the compile time. clang ignores the attribute.
CYTHON_CFLAGS += ['-DCYTHON_SMALL_CODE=__attribute__((cold, optimize("O0")))', "-Wno-attributes"]
# Most modules are compiled at -O2: -O1 slows the HTTP parser by 12% and the caches by 5%. The first two below mostly
# configure the C library, and compile 30% faster at -O1. No request runs in the others, and -Og halves their time.
OPTIMIZATION = {
    "-O1": "limits proxy",
    "-Og": "disk filewatch integrity kvserver resilience router tls",
}


class SystemLibrary(NamedTuple):
    """A row of cext/libraries."""

    name: str
    header: str
    debian: str
    fedora: str
    modules: frozenset[str] = frozenset()


ROWS = [line.split() for line in Path("cext/libraries").read_text().splitlines() if not line.startswith("#")]
SYSTEM_LIBRARIES = [SystemLibrary(*row[:4], frozenset(row[4:])) for row in ROWS]
# These are optional: unless both are installed, the key-value server is built without scripting.
LUA = [library for library in SYSTEM_LIBRARIES if library.name.startswith("lua")]
PKG_CONFIG = shlex.split(os.environ.get("PKG_CONFIG") or "pkg-config")

# The Cython modules by short name. The main module of a package, such as cache/_cache.pyx, has the package's name.
PYX = {pyx.stem.lstrip("_"): pyx for pyx in sorted(Path("src").rglob("*.pyx"))}
# Cython generates this module. It holds the support code (function objects, argument parsing, memoryviews) that would
# otherwise be compiled into every module again.
CYTHON_SUPPORT = "fastcore._cython_support"
CYTHON_SUPPORT_SOURCE = Path("build/cython/_cython_support.c")


def find_imports(modules: set[str]) -> set[str]:
    """Return `modules` and the compiled modules that they import or cimport, directly or not."""
    found = set()
    pending = {PYX[name].with_suffix("") for name in modules}
    while pending:
        stem = pending.pop()
        found.add(stem)
        files = [stem / "__init__.py", *(stem.with_suffix(suffix) for suffix in (".pyx", ".pxd", ".py"))]
        text = "\n".join(file.read_text() for file in files if file.exists())
        for included in re.findall(r'^include "(.+)"', text, re.MULTILINE):
            text += "\n" + stem.with_name(included).read_text()
        imports = re.findall(r"^ *(?:from|c?import) (fastcore[\w.]*)(?: c?import (\w+))?", text, re.MULTILINE)
        pending |= {Path("src", *module.split("."), name) for module, name in imports}
        if stem.parent.name != "src":
            pending.add(stem.parent)  # Importing a module also imports its package.
        pending -= found
    return {name for name, pyx in PYX.items() if pyx.with_suffix("") in found}


def find_libraries(modules: set[str]) -> list[SystemLibrary]:
    """Return the system libraries that `modules` link."""
    return [library for library in SYSTEM_LIBRARIES if library.modules & modules]


def select_modules() -> set[str]:
    """Return the modules that FASTCORE_BUILD and FASTCORE_MODULES select. Exit if either has an invalid value."""
    build = os.environ.get("FASTCORE_BUILD") or "full"
    if build == "full":
        available = set(PYX)
    elif build == "toolkit":
        toolkit = [name for name, pyx in PYX.items() if pyx.is_relative_to("src/fastcore")]
        available = {name for name in toolkit if not find_libraries(find_imports({name}))}
    else:
        raise SystemExit(f"error: FASTCORE_BUILD must be 'full' or 'toolkit', not {build!r}")
    named = {name.strip() for name in os.environ.get("FASTCORE_MODULES", "").split(",")} - {""}
    if named == {"none"}:
        return set()
    if unknown := named - available:
        raise SystemExit(
            f"error: FASTCORE_MODULES names modules that the {build} build does not have: "
            f"{', '.join(sorted(unknown))}. Each name must be one of: {', '.join(sorted(available))}."
        )
    return find_imports(named) if named else available


@functools.cache
def find_system_headers(source: Path) -> frozenset[str]:
    """Return the directory or else the name of each <header> that a C file includes, also through private headers."""
    text = source.read_text()
    found = set(re.findall(r"^#include <([^/>]+/?)", text, re.MULTILINE))
    for name in re.findall(r'^#include "(.+?)"', text, re.MULTILINE):
        if (private := Path("cext", name) if "/" in name else source.parent / name).exists():
            found |= find_system_headers(private.resolve())
    return frozenset(found)


def omit_sources(sources: list[str], libraries: list[SystemLibrary]) -> list[str]:
    """Return `sources` without the files that include a header of one of `libraries`."""
    absent = {library.header for library in libraries}
    return [source for source in sources if not absent or not absent & find_system_headers(Path(source))]


def succeeds(command: list[str], text: str = "") -> bool:
    """Return whether `command` exists and exits with status 0, given `text` as its input."""
    try:
        return subprocess.run(command, input=text.encode(), capture_output=True).returncode == 0
    except OSError:
        return False


def query_flags(option: str, libraries: list[SystemLibrary]) -> list[str]:
    """Return the flags that `pkg-config OPTION` prints for `libraries`."""
    names = [library.name for library in libraries]
    return shlex.split(subprocess.check_output([*PKG_CONFIG, option, *names], text=True)) if names else []


def describe_missing(missing: list[SystemLibrary]) -> str:
    """Return the names of `missing`, and the commands that install them."""
    debian = dict.fromkeys(library.debian for library in missing)
    fedora = dict.fromkeys(library.fedora for library in missing)
    text = f"{', '.join(library.name for library in missing)}.\n"
    text += f"    Debian, Ubuntu: sudo apt-get install {' '.join(debian)}"
    if "-" not in fedora:
        text += f"\n    Fedora:         sudo dnf install {' '.join(fedora)}"
    return text


def check_requirements(compiler: CCompiler, required: list[SystemLibrary]) -> list[SystemLibrary]:
    """Exit with the packages to install unless the build tools and the `required` libraries are found.

    Returns:
        The other system libraries that are missing.
    """

    def has_header(header: str, language: str = "c") -> bool:
        command = [*compiler.compiler_so, f"-I{sysconfig.get_path('include')}", "-E", "-x", language, "-"]
        return succeeds(command, f"#include <{header}>\n")

    tools = {
        (f"the C compiler {compiler.compiler_so[0]}", "gcc libc6-dev", "gcc"): has_header("stdio.h"),
        ("Python.h", "python3-dev", "python3-devel"): has_header("Python.h"),
        ("ar", "binutils", "binutils"): shutil.which(os.environ.get("AR", "ar")),
        ("GNU make", "make", "make"): shutil.which("make"),
    }
    absent = [library for library in SYSTEM_LIBRARIES if not succeeds([*PKG_CONFIG, "--exists", library.name])]
    has_cxx = has_header("string", "c++")
    if required:
        tools[PKG_CONFIG[0], "pkg-config", "pkgconf-pkg-config"] = shutil.which(PKG_CONFIG[0])
    if any(library.name == "re2" for library in required):
        tools["a C++ compiler", "g++", "gcc-c++"] = has_cxx
    missing = [SystemLibrary(name, "", *packages) for (name, *packages), found in tools.items() if not found]
    missing += [library for library in absent if library in required]
    if missing:
        message = f"error: the build cannot find {describe_missing(missing)}"
        if set(missing) & set(required):
            message += (
                "\nFor libraries in another prefix, set PKG_CONFIG_PATH. FASTCORE_BUILD=toolkit needs none of them."
            )
        raise SystemExit(message)
    if not succeeds([*compiler.compiler_so, "-std=gnu23", "-E", "-x", "c", "-"], ""):
        raise SystemExit(
            f"error: {compiler.compiler_so[0]} is too old, because it does not know C23. Set CC and CXX to a newer "
            "GCC, or use the container image; see docs/installation.md."
        )
    return [library for library in SYSTEM_LIBRARIES if library in absent or (library.name == "re2" and not has_cxx)]


def remove_incompatible_modules() -> None:
    """Delete in-place modules from another Cython version, which could not import the new support module."""
    from Cython import __version__

    if CYTHON_SUPPORT_SOURCE.exists() and f"Cython {__version__} " not in CYTHON_SUPPORT_SOURCE.read_text()[:100]:
        for pyx in PYX.values():
            pyx.with_suffix(sysconfig.get_config_var("EXT_SUFFIX")).unlink(missing_ok=True)


def translate(extensions: list[Extension]) -> None:
    """Run Cython on the stale modules, and replace each extension's .pyx with the generated C file."""
    from Cython.Build import cythonize

    CYTHON_SUPPORT_SOURCE.parent.mkdir(parents=True, exist_ok=True)
    gc.disable()  # Cython's workers inherit this. They would spend a sixth of their time scanning syntax trees.
    translated = cythonize(
        extensions,
        include_path=["src", "src/apps"],
        shared_utility_qualified_name=CYTHON_SUPPORT,
        nthreads=JOBS,
        quiet=True,
        annotate=ANNOTATE,
        force=ANNOTATE or None,  # Cython writes no HTML for a module that is up to date.
        compiler_directives={
            "language_level": 3,
            "boundscheck": False,
            "wraparound": False,
            "initializedcheck": False,
            "cdivision": True,
            "auto_pickle": False,  # The objects own C state, which automatic pickling would omit.
            "linetrace": COVERAGE,
        },
    )
    gc.enable()
    by_name = {extension.name: extension for extension in translated}
    for extension in extensions:
        vars(extension).update(vars(by_name[extension.name]))


def compile_objects(
    compiler: CCompiler, directory: Path, absent: list[SystemLibrary], extensions: list[Extension]
) -> None:
    """Compile the translated `extensions`, and the C library without the users of `absent`, in `directory`."""
    sources = omit_sources(C_SOURCES, absent)
    print(f"Compiling the modules and the C library ({len(sources)} files)", flush=True)
    present = [library for library in SYSTEM_LIBRARIES if library not in absent]
    library_flags = [
        *query_flags("--cflags-only-I", present),
        *(["-DFC_WITHOUT_LUA"] if set(LUA) & set(absent) else []),
    ]
    includes = query_flags("--cflags-only-I", [library for library in present if library not in LUA])
    includes += [f"-I{Path(include).absolute()}" for include in compiler.include_dirs]
    # The longest module starts first, so that no CPU is idle at the end.
    generated = sorted((Path(ext.sources[0]) for ext in extensions), key=lambda file: -file.stat().st_size)
    variables = {
        "VARIANT": "python",
        "OUT": os.path.relpath(directory, "cext"),
        "COMPILE": shlex.join([*compiler.compiler_so, *CFLAGS, "-Iinclude", "-I."]),
        "LIBRARY_FLAGS": shlex.join(library_flags),
        "MODULE_FLAGS": shlex.join([*CYTHON_CFLAGS, *includes]),
        "SOURCES": " ".join(os.path.relpath(source, "cext") for source in sources),
        "MODULE_SOURCES": " ".join(map(str, generated)),
        **{
            f"SOURCES{level}": " ".join(str(PYX[name].with_suffix(".c")) for name in names.split())
            for level, names in OPTIMIZATION.items()
        },
    }
    # The objects depend on these files, so that a different compiler or flag rebuilds them. The C library does not
    # depend on Python's headers, so the wheels for several versions of Python can share it.
    directory.mkdir(parents=True, exist_ok=True)
    for name, variable in ("library-flags", "LIBRARY_FLAGS"), ("flags", "MODULE_FLAGS"):
        flags = directory / name
        text = f"{variables['COMPILE']} {variables[variable]}"
        if not flags.exists() or flags.read_text() != text:
            flags.write_text(text)
    command = ["make", "-s", f"-j{JOBS}", "-C", "cext", "modules", *map("=".join, variables.items())]
    if subprocess.run(command, env={**os.environ, "MAKEFLAGS": ""}).returncode:
        raise SystemExit("error: the C compiler failed; see its messages above")
    for ext in extensions:
        module = directory / "modules" / Path(ext.sources[0]).with_suffix(".o")
        ext.sources = []
        ext.extra_objects = [str(module), str(directory / "libfastcore.a")]
        ext.depends = ext.extra_objects


class BuildPy(build_py):
    """Puts the C headers into the package, where fastcore.get_include() finds them."""

    def run(self) -> None:
        # setuptools would put every file of an earlier build into the wheel, including deleted and renamed modules.
        if "bdist_wheel" in self.distribution.commands:
            shutil.rmtree(self.build_lib, ignore_errors=True)
        super().run()
        if not self.editable_mode:
            self.copy_tree("cext/include", str(Path(self.build_lib, "fastcore/include")))


class BuildExt(build_ext):
    def finalize_options(self) -> None:
        super().finalize_options()
        self.parallel = self.parallel or JOBS
        self.replaces_in_place = self.inplace  # setuptools clears `inplace` while it builds.

    def build_extensions(self) -> None:
        absent = check_requirements(self.compiler, [library for library in LIBRARIES if library not in LUA])
        missing_lua = [library for library in LUA if library in absent]
        if missing_lua:
            absent += LUA
        if missing_lua and "kvserver" in MODULES:
            print(f"warning: building without scripting, which needs {describe_missing(missing_lua)}", file=sys.stderr)
        links = query_flags("--libs", [library for library in LIBRARIES if library not in absent])
        # pkg-config omits the standard directories, and the dynamic linker would not search the others.
        links += [f"-Wl,-rpath,{flag[2:]}" for flag in links if flag.startswith("-L")]
        if "-lre2" in links:
            links.append("-lstdc++")
        for extension in self.extensions:
            extension.extra_link_args = [*LINK_ARGS, *links]
        if self.replaces_in_place:
            remove_incompatible_modules()
        print(f"Running Cython ({len(self.extensions)} modules)", flush=True)
        translate(self.extensions)
        compile_objects(self.compiler, Path(self.build_temp), absent, self.extensions)
        super().build_extensions()


MODULES = select_modules()
LIBRARIES = find_libraries(MODULES)
C_SOURCES = sorted(
    str(path)
    for path in Path("cext").rglob("*")
    if path.suffix in (".c", ".cc") and path.parts[1] not in ("test", "fuzz")
)

LINK_ARGS = [*LDFLAGS, "-Wl,--as-needed", "-lpthread", "-lm"]

EXTENSIONS = [
    Extension(".".join(part for part in pyx.with_suffix("").parts[1:] if part != "apps"), [str(pyx)])
    for name, pyx in PYX.items()
    if name in MODULES
]
if EXTENSIONS:
    EXTENSIONS.append(Extension(CYTHON_SUPPORT, [str(CYTHON_SUPPORT_SOURCE)]))

if __name__ == "__main__":
    setup(cmdclass={"build_ext": BuildExt, "build_py": BuildPy}, ext_modules=EXTENSIONS)

"""The compiled parts of fastcore, and nothing else: metadata lives in pyproject.toml.

`cext/` is built once as a static library (setuptools' own build_clib) and linked into each Cython module that uses it.
Each module gets its own copy of the few functions it calls; that is safe because floor 1 keeps no global state.

FASTCORE_BUILD=toolkit                builds only the toolkit modules that need no system library (see `make toolkit`)
FASTCORE_MODULES=cache,limiter        builds only these modules and the ones they import
FASTCORE_MODULES=none                 builds none: for an editable install over modules that are in place already
FASTCORE_SANITIZE=address,undefined   builds library and modules with these sanitizers (see `make asan`)
FASTCORE_COVERAGE=1                   builds with Cython line tracing and gcov (see `make cover`)
FASTCORE_ANNOTATE=1                   writes Cython's annotated HTML beside each .pyx (see `make annotate`)
"""

import functools
import os
import re
import shutil
import subprocess
import sysconfig
import threading
from concurrent.futures import ThreadPoolExecutor
from distutils.ccompiler import CCompiler
from pathlib import Path
from typing import NamedTuple

from setuptools import Extension, setup
from setuptools.command.build_clib import build_clib
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py

SANITIZE = os.environ.get("FASTCORE_SANITIZE", "")
COVERAGE = os.environ.get("FASTCORE_COVERAGE") == "1"
ANNOTATE = os.environ.get("FASTCORE_ANNOTATE") == "1"
JOBS = len(os.sched_getaffinity(0))

# -g1: line numbers and function names are all that profilers and backtraces need, and compiling takes less time.
# -fno-omit-frame-pointer: profilers (perf, py-spy --native) need frames more than the loop needs one register.
CFLAGS = [
    "-std=gnu11",
    "-D_GNU_SOURCE",
    "-O2",
    "-g1",
    "-Wall",
    "-Wextra",
    "-fno-omit-frame-pointer",
    "-fvisibility=hidden",
    "-pipe",
]
LDFLAGS: list[str] = []
if SANITIZE:
    CFLAGS = [flag for flag in CFLAGS if flag != "-O2"] + ["-O1", f"-fsanitize={SANITIZE}", "-fno-sanitize-recover=all"]
    # greenlet moves stacks away and back, and marks that were left on the stack would be another greenlet's. What lies
    # on stacks is watched by the C tests.
    CFLAGS.append("--param=asan-stack=0")
    LDFLAGS = [f"-fsanitize={SANITIZE}"]
if COVERAGE:
    CFLAGS += ["--coverage", "-DCYTHON_TRACE=1", "-DCYTHON_TRACE_NOGIL=1"]
    LDFLAGS += ["--coverage"]

# The code that Cython generates is not free of these warnings. The last one appears with Python 3.15.
CYTHON_CFLAGS = [*CFLAGS, "-Wno-unused-function", "-Wno-unused-parameter", "-Wno-missing-field-initializers"]
# Cython marks its module initialisation code with this macro. That code runs once, and optimising it takes about a
# tenth of the compile time. clang ignores the attribute.
CYTHON_CFLAGS += ['-DCYTHON_SMALL_CODE=__attribute__((cold, optimize("O0")))', "-Wno-attributes"]
# These modules configure code in the C library, which does the per-request work. At -O1 they compile 40% faster.
CONFIGURING_MODULES = {"disk", "filewatch", "kvcopy", "kvserver", "loadgen", "proxy", "proxylimits", "respload", "tls"}


class SystemLibrary(NamedTuple):
    package: str
    """The Debian package that provides the headers."""
    header: str
    """A header to probe for. Every header in the same directory belongs to this library."""
    link_names: tuple[str, ...]
    modules: set[str]
    """The modules that link it. test_build_options.py compares this with the compiled modules."""


SYSTEM_LIBRARIES = [
    SystemLibrary("zlib1g-dev", "zlib.h", ("z",), {"fanout", "proxy", "websocket"}),
    SystemLibrary("libssl-dev", "openssl/ssl.h", ("ssl", "crypto"), {"kvcopy", "kvserver", "tls"}),
    SystemLibrary("libnghttp2-dev", "nghttp2/nghttp2.h", ("nghttp2",), {"proxy", "wsgi"}),
    SystemLibrary("libbrotli-dev", "brotli/encode.h", ("brotlienc", "brotlidec"), {"proxy"}),
    SystemLibrary("liblua5.1-0-dev", "lua5.1/lua.h", ("lua5.1",), {"kvserver"}),
]

# The toolkit's modules, and the hot handlers of the services, which lie where they are used.
PYX = [*sorted(Path("src/fastcore").glob("*.pyx")), *sorted(Path("src/apps").rglob("*.pyx"))]
# Cython generates this module. It holds the support code (function objects, argument parsing, memoryviews) that would
# otherwise be compiled into every module again.
CYTHON_SUPPORT = "fastcore._cython_support"
CYTHON_SUPPORT_SOURCE = Path("build/cython/_cython_support.c")


def find_imports(modules: set[str]) -> set[str]:
    """Return `modules` and the compiled modules that they import or cimport, directly or not."""
    found, pending = set(), set(modules)
    while pending:
        name = pending.pop()
        found.add(name)
        stem = next((pyx for pyx in PYX if pyx.stem == name), Path("src/fastcore", name))
        files = [stem.with_suffix(suffix) for suffix in (".pyx", ".pxd", ".py")]
        text = "\n".join(file.read_text() for file in files if file.exists())
        for included in re.findall(r'^include "(.+)"', text, re.MULTILINE):
            text += "\n" + stem.with_name(included).read_text()
        pending |= set(re.findall(r"^ *(?:from|c?import) fastcore(?:\.| c?import )(\w+)", text, re.MULTILINE)) - found
    return found & {pyx.stem for pyx in PYX}


def find_libraries(modules: set[str]) -> list[SystemLibrary]:
    """Return the system libraries that `modules` link."""
    return [library for library in SYSTEM_LIBRARIES if library.modules & modules]


def select_modules() -> set[str]:
    """Return the modules that FASTCORE_BUILD and FASTCORE_MODULES select. Exit if either has an invalid value."""
    build = os.environ.get("FASTCORE_BUILD") or "full"
    if build == "full":
        available = {pyx.stem for pyx in PYX}
    elif build == "toolkit":
        toolkit = [pyx.stem for pyx in PYX if pyx.parent.name == "fastcore"]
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
    """Return the first path component of each <header> that a C file includes, also through its private headers."""
    text = source.read_text()
    found = set(re.findall(r"^#include <([^/>]+)", text, re.MULTILINE))
    for name in re.findall(r'^#include "(.+?)"', text, re.MULTILINE):
        if (private := Path("cext", name) if "/" in name else source.parent / name).exists():
            found |= find_system_headers(private.resolve())
    return frozenset(found)


def omit_sources(sources: list[str], libraries: list[SystemLibrary]) -> list[str]:
    """Return `sources` without the files that include a header of one of `libraries`."""
    absent = {library.header.partition("/")[0] for library in libraries}
    return [source for source in sources if not absent or not absent & find_system_headers(Path(source))]


def check_headers(compiler: CCompiler, libraries: list[SystemLibrary]) -> list[SystemLibrary]:
    """Exit with the names of the missing Debian packages unless the headers of libc, Python and `libraries` are found.

    Returns:
        The other system libraries whose headers are missing.
    """

    def has_header(header: str) -> bool:
        command = [*compiler.compiler_so, f"-I{sysconfig.get_path('include')}", "-E", "-x", "c", "-"]
        return subprocess.run(command, input=f"#include <{header}>\n".encode(), capture_output=True).returncode == 0

    required = {"stdio.h": "libc6-dev", "Python.h": "python3-dev"}
    required |= {library.header: library.package for library in libraries}
    try:
        missing = {header: package for header, package in required.items() if not has_header(header)}
    except OSError as error:
        raise SystemExit(
            f"error: cannot run the C compiler {compiler.compiler_so[0]}: {error.strerror}. On Debian or Ubuntu:\n"
            f"    sudo apt-get install gcc {' '.join(required.values())}"
        ) from None
    if missing:
        message = (
            f"error: missing C headers: {', '.join(missing)}. On Debian or Ubuntu:\n"
            f"    sudo apt-get install {' '.join(missing.values())}"
        )
        if not missing.keys() & {"stdio.h", "Python.h"}:
            message += "\nTo build only the toolkit modules that need no system library, set FASTCORE_BUILD=toolkit."
        raise SystemExit(message)
    return [library for library in SYSTEM_LIBRARIES if library not in libraries and not has_header(library.header)]


def remove_incompatible_modules() -> None:
    """Delete in-place modules from another Cython version, which could not import the new support module."""
    from Cython import __version__

    if CYTHON_SUPPORT_SOURCE.exists() and f"Cython {__version__} " not in CYTHON_SUPPORT_SOURCE.read_text()[:100]:
        for pyx in PYX:
            pyx.with_suffix(sysconfig.get_config_var("EXT_SUFFIX")).unlink(missing_ok=True)


def translate(extensions: list[Extension]) -> None:
    """Run Cython on the stale modules, and replace each extension's .pyx with the generated C file."""
    from Cython.Build import cythonize

    CYTHON_SUPPORT_SOURCE.parent.mkdir(parents=True, exist_ok=True)
    translated = cythonize(
        extensions,
        include_path=["src", "src/apps"],
        shared_utility_qualified_name=CYTHON_SUPPORT,
        nthreads=JOBS,
        quiet=True,
        annotate=ANNOTATE,
        force=ANNOTATE or None,  # an up-to-date .c would be left alone, and no page written
        compiler_directives={
            "language_level": 3,
            "boundscheck": False,
            "wraparound": False,
            "initializedcheck": False,
            "cdivision": True,
            "auto_pickle": False,  # nothing here is made of plain values; refusing beats half a copy
            "linetrace": COVERAGE,
        },
    )
    by_name = {extension.name: extension for extension in translated}
    for extension in extensions:
        vars(extension).update(vars(by_name[extension.name]))


def is_stale(obj: Path, recipe: str) -> bool:
    """Whether an object is missing, was made by another command, or is older than a file the compiler read for it."""
    try:
        _, _, read = obj.with_suffix(".d").read_text().partition(":")
        made = obj.stat().st_mtime_ns
        newer = any(Path(file).stat().st_mtime_ns > made for file in read.replace("\\\n", " ").split())
        return newer or obj.with_suffix(".recipe").read_text() != recipe
    except OSError:
        return True


def compile_stale(compiler: CCompiler) -> CCompiler:
    """Makes a compiler compile what is stale only, and that side by side. setuptools by itself compiles all files of a
    library when one has changed, one after the other, and an extension when any header has."""
    compile_one = compiler._compile

    def compile_if_stale(obj, src, ext, cc_args, extra_postargs, pp_opts):
        target = Path(obj)
        recipe = " ".join(map(str, [*compiler.compiler_so, *cc_args, src, *extra_postargs]))
        if is_stale(target, recipe):
            postargs = [*extra_postargs, "-MMD", "-MF", str(target.with_suffix(".d"))]
            compile_one(obj, src, ext, cc_args, postargs, pp_opts)
            target.with_suffix(".recipe").write_text(recipe)

    def compile_all(sources, output_dir=None, macros=None, include_dirs=None, debug=False, extra_preargs=None,
                    extra_postargs=None, depends=None):  # fmt: skip
        _, objects, postargs, pp_opts, build = compiler._setup_compile(
            output_dir, macros, include_dirs, sources, depends, extra_postargs
        )
        cc_args = compiler._get_cc_args(pp_opts, debug, extra_preargs)
        with ThreadPoolExecutor(JOBS) as pool:
            list(pool.map(lambda obj: compile_if_stale(obj, *build[obj], cc_args, postargs, pp_opts), build))
        return objects

    compiler.compile = compile_all
    return compiler


class BuildClib(build_clib):
    def build_libraries(self, libraries) -> None:
        absent = check_headers(self.compiler, LIBRARIES)
        compile_stale(self.compiler)
        for name, info in libraries:
            sources = omit_sources(info["sources"], absent)
            print(f"Building the C library ({len(sources)} files)", flush=True)
            objects = self.compiler.compile(
                sources, self.build_temp, include_dirs=info["include_dirs"], extra_postargs=info["cflags"]
            )
            archive = Path(self.build_clib, self.compiler.library_filename(name))
            members = archive.with_suffix(".members")
            listed = "\n".join(objects)
            if not members.exists() or members.read_text() != listed:
                archive.unlink(missing_ok=True)  # `ar r` would keep the object of a file that no longer exists
            self.compiler.create_static_lib(objects, name, output_dir=self.build_clib)
            members.write_text(listed)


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

    def run(self) -> None:
        """build_ext links the static library but, called by itself (--inplace), does not build it."""
        if self.extensions:
            self.run_command("build_clib")
            if self.inplace:
                remove_incompatible_modules()
            print(f"Running Cython ({len(self.extensions)} modules)", flush=True)
            translate(self.extensions)
        super().run()

    def build_extensions(self) -> None:
        compile_stale(self.compiler)
        self.extensions.sort(key=lambda ext: -Path(ext.sources[0]).stat().st_size)  # the longest first
        self._finished, self._progress_lock = 0, threading.Lock()
        super().build_extensions()

    def build_extension(self, ext) -> None:
        """setuptools links again for a newer object only; a newer library counts as well."""
        archive = Path(self.get_finalized_command("build_clib").build_clib, "libfastcore.a")
        target = Path(self.get_ext_fullpath(ext.name))
        if target.exists() and target.stat().st_mtime_ns < archive.stat().st_mtime_ns:
            target.unlink()
        previous = target.stat().st_mtime_ns if target.exists() else None
        super().build_extension(ext)
        with self._progress_lock:
            self._finished += 1
            if target.stat().st_mtime_ns != previous:
                print(f"[{self._finished}/{len(self.extensions)}] {ext.name}", flush=True)


MODULES = select_modules()
LIBRARIES = find_libraries(MODULES)
C_SOURCES = sorted(str(path) for path in Path("cext").rglob("*.c") if path.parts[1] not in ("test", "fuzz"))
C_HEADERS = sorted(map(str, Path("cext").rglob("*.h")))

# These are link arguments because those come last. build_ext puts the static library after `libraries`, so --as-needed
# would drop a library that only the static library calls.
LINK_ARGS = [*LDFLAGS, "-Wl,--as-needed", "-lpthread", "-lm"]
LINK_ARGS += [f"-l{name}" for library in LIBRARIES for name in library.link_names]

EXTENSIONS = [
    Extension(
        ".".join(part for part in pyx.with_suffix("").parts[1:] if part != "apps"),
        [str(pyx)],
        include_dirs=["cext/include"],
        depends=[*C_HEADERS, "setup.py"],
        extra_compile_args=[*CYTHON_CFLAGS, *(["-O1"] if pyx.stem in CONFIGURING_MODULES else [])],
        extra_link_args=LINK_ARGS,
    )
    for pyx in PYX
    if pyx.stem in MODULES
]
if EXTENSIONS:
    EXTENSIONS.append(
        Extension(
            CYTHON_SUPPORT,
            [str(CYTHON_SUPPORT_SOURCE)],
            depends=["setup.py"],
            extra_compile_args=CYTHON_CFLAGS,
            extra_link_args=LDFLAGS,
        )
    )
C_LIBRARY = {"sources": C_SOURCES, "include_dirs": ["cext/include", "cext"], "cflags": [*CFLAGS, "-fPIC"]}

if __name__ == "__main__":
    setup(
        cmdclass={"build_clib": BuildClib, "build_ext": BuildExt, "build_py": BuildPy},
        libraries=[("fastcore", C_LIBRARY)] if EXTENSIONS else [],
        ext_modules=EXTENSIONS,
    )

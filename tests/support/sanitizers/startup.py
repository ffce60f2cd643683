"""Restarts a Python process under the sanitizers. startup.pth runs this file if SANITIZER_STARTUP names it.

An inherited LD_PRELOAD would also reach nginx, Redis and the browsers, not all of which tolerate it.
"""

import ctypes
import os
import sys

runtime = os.environ["SANITIZER_RUNTIME"]
preloaded = os.environ.pop("LD_PRELOAD", "")
if not preloaded.startswith(runtime) and not hasattr(ctypes.CDLL(None), "__asan_init"):
    # ASan cannot see individual objects inside CPython's own allocator.
    environment = {**os.environ, "LD_PRELOAD": f"{runtime} {preloaded}", "PYTHONMALLOC": "malloc"}
    os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], environment)  # noqa: S606
if others := preloaded.removeprefix(runtime).strip():
    os.environ["LD_PRELOAD"] = others
sys.path.insert(0, os.environ["SANITIZER_MODULES"])
# Beside ASan, gcc's UBSan ignores the option log_path.
ctypes.CDLL("libubsan.so.1")["__sanitizer_set_report_path"](os.fsencode(os.environ["SANITIZER_REPORTS"]))

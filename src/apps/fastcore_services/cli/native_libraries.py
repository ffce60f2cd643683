"""Finds the C libraries that the compiled modules load, and asks them for their versions.

These can differ from the system's: a wheel bundles its own, and a Python distribution may bring some too.
"""

import ctypes
import importlib.util
import os
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

OPENSSL_VERSION_STRING = 6


class _SymbolInfo(ctypes.Structure):
    """`Dl_info` of dladdr(3)."""

    _fields_ = (
        ("file", ctypes.c_char_p),
        ("base", ctypes.c_void_p),
        ("symbol", ctypes.c_char_p),
        ("address", ctypes.c_void_p),
    )


class _Nghttp2Info(ctypes.Structure):
    """The start of `nghttp2_info`."""

    _fields_ = (("age", ctypes.c_int), ("number", ctypes.c_int), ("text", ctypes.c_char_p))


def _call_for_text(function: Any, *arguments: int) -> str:
    function.restype = ctypes.c_char_p
    return str(function(*arguments).decode())


def _openssl_version(function: Any) -> str:
    return _call_for_text(function, OPENSSL_VERSION_STRING)


def _nghttp2_version(function: Any) -> str:
    function.restype = ctypes.POINTER(_Nghttp2Info)
    return str(function(0).contents.text.decode())


def _brotli_version(function: Any) -> str:
    number = function()
    return f"{number >> 24}.{number >> 12 & 0xFFF}.{number & 0xFFF}"


def _lua_version(identification: Any) -> str:
    """Return the version in a text that starts like "$Lua: Lua 5.1.5 Copyright"."""
    return ctypes.string_at(identification).decode().split()[2]


class _Library(NamedTuple):
    name: str
    module: str
    """A module in `fastcore._internal` that links the library."""
    symbol: str
    read_version: Callable[[Any], str] | None
    """Returns the version, given the symbol. This is None if the library does not reveal its version."""


LIBRARIES = (
    _Library("OpenSSL", "tls", "OpenSSL_version", _openssl_version),
    _Library("nghttp2", "proxy._proxy", "nghttp2_version", _nghttp2_version),
    _Library("zlib", "proxy._proxy", "zlibVersion", _call_for_text),
    _Library("Brotli", "proxy._proxy", "BrotliEncoderVersion", _brotli_version),
    _Library("RE2", "regex", "_ZN3re23RE2D1Ev", None),  # This is the destructor of re2::RE2.
    _Library("Lua", "kvserver", "lua_ident", _lua_version),
    _Library("lua-bitop", "kvserver", "luaopen_bit", None),
)


def describe_libraries() -> Iterator[str]:
    """Yield a line with the name, version and file of each library that this build loads."""
    for library in LIBRARIES:
        symbol = _find_symbol(library)
        if symbol is None:
            continue
        version = library.read_version(symbol) if library.read_version else "-"
        yield f"{library.name:10} {version:8} {_file_of(symbol)}"


def _find_symbol(library: _Library) -> Any:
    """Return the symbol as the library's module resolves it, or None if this build lacks the module or the library."""
    try:
        spec = importlib.util.find_spec(f"fastcore._internal.{library.module}")
    except ImportError:
        return None
    if spec is None:
        return None
    return getattr(ctypes.CDLL(spec.origin), library.symbol, None)


def _file_of(symbol: Any) -> str:
    info = _SymbolInfo()
    ctypes.CDLL(None).dladdr(symbol, ctypes.byref(info))
    return os.path.realpath(os.fsdecode(info.file))

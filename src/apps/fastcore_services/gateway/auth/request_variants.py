"""The methods and paths as which an upstream could read one request.

The router compares such variants with its routes (fc/proxy/path_variant.h). The rules of a forward auth service are
unknown, so the service itself must check each variant.
"""

import itertools
import re
from urllib.parse import quote, unquote_to_bytes

from fastcore._internal.proxy.path import normalise
from fastcore.hooks import fold_header_name
from fastcore_services.common.clients.http import HeaderList

VARIANTS_MAX = 8
EXTRA_BYTES_MAX = 8192  # Total size of the paths after the first. It limits the time spent on decoding.
_METHOD_OVERRIDES = ("x-http-method-override", "x-http-method", "x-method-override")
_UNESCAPED = "/!$&'()*+,;=:@[]|"
_WHITESPACE = bytes(range(1, 33))


def request_variants(method: str, path: str, headers: HeaderList) -> list[tuple[str, str]]:
    """Return each possible method and normalized path, starting with those in the request line.

    The list is empty if a method override is invalid or the variants exceed VARIANTS_MAX or EXTRA_BYTES_MAX.
    """
    overrides = [value.upper() for name, value in headers if value and fold_header_name(name) in _METHOD_OVERRIDES]
    if not all(re.fullmatch(r"[A-Z-]+", each) for each in overrides):
        return []
    methods = dict.fromkeys([method, *overrides])
    paths = {normalise(path.encode(), merge_slashes=True).decode(): None}
    for step in _strip_parameters, _decode, _decode_twice, _replace_backslashes, _strip_parameters, _trim:
        if "%" in path or ";" in path:
            paths |= {re.sub("//+", "/", step(each)): None for each in paths}
        if len(methods) * len(paths) > VARIANTS_MAX or (len(paths) - 1) * len(path) > EXTRA_BYTES_MAX:
            return []
    return list(itertools.product(methods, paths))


def _strip_parameters(path: str) -> str:
    return re.sub(";[^/]*", "", path)


def _decode(path: str) -> str:
    """Decode the escapes of all characters that a path may contain, including the slash."""
    return quote(unquote_to_bytes(path), _UNESCAPED)


def _decode_twice(path: str) -> str:
    return _decode(path.replace("%25", "%")) if "%25" in path else path


def _replace_backslashes(path: str) -> str:
    return path.replace("%5C", "/")


def _trim(path: str) -> str:
    return quote(unquote_to_bytes(path).rstrip(_WHITESPACE), _UNESCAPED) if path[-3:-2] == "%" else path

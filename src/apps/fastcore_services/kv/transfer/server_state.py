"""Reads the function libraries, ACL users and CONFIG SET values in the system database of a backup.

They are restored with ordinary commands, so that the target validates them, checks permissions and keeps its own.
"""

import errno

from fastcore.resp import pack
from fastcore_services.kv.transfer.client import StoreClient

OVERRIDES_KEY = b"overrides"
"""The key and its encoding are defined in cext/kv/admin/config/overrides.h."""
LIBRARY_PREFIX = b"library:"
FUNCTION_PREFIX = b"function:"
"""These keys and their encoding are defined in cext/kv/features/scripting/functions.lua."""
CLEAR_USER = ("resetpass", "resetkeys", "resetchannels", "clearselectors", "-@all")
"""Unlike `reset`, these rules do not add the flag `sanitize-payload`."""


def find_libraries(store: StoreClient, system: dict[bytes, bytes]) -> list[bytes]:
    """Return the source of each library in `system`. Raises FileExistsError if `store` has a conflicting one."""
    # A stored library is the names of its functions, followed by its source, which starts with `#!`.
    sources = {
        key.removeprefix(LIBRARY_PREFIX): value[value.index(b"#") :]
        for key, value in system.items()
        if key.startswith(LIBRARY_PREFIX)
    }
    if not sources:
        return []
    for fields in store.execute(0, "FUNCTION", "LIST", "WITHCODE"):
        library = dict(zip(fields[::2], fields[1::2], strict=True))
        name = library[b"library_name"]
        # Each function is a list of field names and values, of which the first value is its name.
        functions = [function[1].lower() for function in library[b"functions"]]
        has_same_names = name in sources or any(FUNCTION_PREFIX + function in system for function in functions)
        if has_same_names and sources.get(name) != library[b"library_code"]:
            raise FileExistsError(
                errno.EEXIST,
                f"cannot restore: the store's function library {name.decode()!r} conflicts with one in the backup; "
                "remove it with FUNCTION DELETE",
            )
    return list(sources.values())


def find_settings(store: StoreClient, system: dict[bytes, bytes]) -> list[bytes]:
    """Return the requests that recreate the users and parameters in `system`. Raises OSError if `store` is sharded."""
    settings = _settings_requests(system.get(OVERRIDES_KEY, b""))
    if settings and store.is_sharded:
        raise OSError(
            errno.EINVAL,
            "cannot restore: the backup has ACL users or values from CONFIG SET, which a sharded cluster does not "
            "replicate; put them in the configuration of each node, and restore with --skip-settings",
        )
    return settings


def _settings_requests(overrides: bytes) -> list[bytes]:
    """Return the CONFIG SET and ACL requests that recreate the stored `overrides`.

    Each override has three NUL-terminated fields, of which the first is a kind letter and a name, and the last is the
    value. The kind `p` is a parameter. Any other is a user, who is deleted if the value is empty.
    """
    fields = overrides.split(b"\0")
    requests = []
    for label, value in zip(fields[0::3], fields[2::3], strict=False):
        kind = label[:1]
        name = label[1:]
        if kind == b"p":
            requests.append(pack("CONFIG", "SET", name, value))
        elif value:
            requests.append(pack("ACL", "SETUSER", name, *CLEAR_USER, *value.split(b" ")))
        else:
            requests.append(pack("ACL", "DELUSER", name))
    return requests

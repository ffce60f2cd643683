"""Settings for HTTP Basic authentication, and the parser for htpasswd files."""

import pathlib
import re
import stat
from collections.abc import Iterator
from typing import Annotated

from pydantic import AfterValidator, Field, PrivateAttr

from fastcore_services.common.config import masking
from fastcore_services.common.config.base import Finding, Section
from fastcore_services.common.config.referenced_files import describe_error, file_version, read
from fastcore_services.common.config.yaml_source import Path


def _realm(value: str) -> str:
    if not value.isprintable() or '"' in value or "\\" in value:
        raise ValueError(f"realm {value!r} must not contain control characters, double quotes or backslashes")
    return value


class BasicAuth(Section):
    file: str | None = None
    """An htpasswd file with bcrypt, apr1, MD5-crypt, SHA-crypt or SHA-1 hashes. With `watch_files`, edits apply
    without a reload.
    """
    users: dict[str, Annotated[str, masking.Secret]] = {}
    """Password hashes by user name, in addition to those in `file`. `htpasswd -nB NAME` generates one."""
    realm: Annotated[str, Field(min_length=1, max_length=128), AfterValidator(_realm)] = "Restricted"
    """The realm in the challenge. Browsers keep one password for each realm."""

    _hashes: dict[str, tuple[str, str]] = PrivateAttr(default_factory=dict)
    """Maps each user to the cost class of the password hash, and the hash."""
    _version: str | None = PrivateAttr(default=None)
    """The `file_version` with which `file` was read, or None if reading failed."""


def load_users(at: Path, settings: BasicAuth) -> Iterator[Finding]:
    """Read the users into `settings`, and yield errors. No error quotes a line, which may hold a plain password."""
    from fastcore_services.gateway.auth.password_hashes import cost_class  # Importing passlib takes 60 ms.

    if settings.file is None and "users" not in settings.model_fields_set:
        yield at, "basic must have file or users"
    # Each entry is (key path, "FILE:LINE: " or "" for messages, user name, password hash).
    entries: list[tuple[Path, str, str, str]] = [
        (("users", user), "", user, hashed) for user, hashed in settings.users.items()
    ]
    try:
        if settings.file is not None:
            settings._version = file_version(settings.file, ctime=True)
            entries += [(("file",), *entry) for entry in _read_htpasswd(settings.file)]
    except (OSError, ValueError) as error:
        settings._version = None
        yield (*at, "file"), describe_error(error)
    hashes: dict[str, tuple[str, str]] = {}
    settings._hashes = hashes
    seen: set[str] = set()  # As in nginx, the first line of a user decides, even if its hash is invalid.
    for key, location, user, hashed in entries:
        try:
            if not user or ":" in user or user in seen:
                raise ValueError("the user name must be unique and not empty, and must not contain ':'")
            seen.add(user)
            # `_read_htpasswd` decodes the bytes that are not UTF-8 as surrogates.
            if re.search("[\ud800-\udfff]", user):
                raise ValueError("the user name must be UTF-8 text")
            hashes[user] = cost_class(hashed), hashed
        except ValueError as error:
            yield (*at, *key), f"{location}{error}"


def _read_htpasswd(file: str) -> Iterator[tuple[str, str, str]]:
    """Yield (location, user, hash) for each line of the form `user:hash` or `user:hash:comment`."""
    path = pathlib.Path(file)
    try:
        if not stat.S_ISREG(path.stat().st_mode):  # Opening a FIFO would block all later reloads.
            raise ValueError(f"{file} must be a regular file")
        # Check that this user can read the file, because `read` would fall back to a root master's copy. That copy is
        # refreshed only by a reload, which any unrelated error can prevent.
        path.open("rb").close()
    except PermissionError as error:
        raise ValueError(f"{describe_error(error)}; the workers must be able to read this file") from None
    # An empty file is valid. Otherwise removing the last user would fail the reload, and that user would keep access.
    text = read(file, allow_empty=True).decode("utf-8-sig", "surrogateescape")
    for number, line in enumerate(text.split("\n"), 1):
        entry = line.strip()
        if entry and not entry.startswith("#"):
            user, _, rest = entry.partition(":")
            hashed, _, _ = rest.partition(":")
            yield f"{file}:{number}: ", user, hashed

"""The `user` and `group` settings, and the conditions under which a root master can safely run such workers."""

import contextlib
import os
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from fastcore_services.common.config.base import Finding
from fastcore_services.common.runtime.helper_process import PACKAGE_ROOT
from fastcore_services.common.runtime.privileges import Account, find_writable
from fastcore_services.gateway.config.model import Gateway


def account_of(data: Mapping[str, Any]) -> Account | None:
    """Return the account that the unvalidated settings name, if any. Raises ValueError if it does not exist."""
    user, group = data.get("user"), data.get("group")
    if user is None and group is not None:
        raise ValueError("group requires user")
    return None if user is None else Account.look_up(str(user), None if group is None else str(group))


def check_installation(account: Account, file: str | None) -> Iterator[Finding]:
    """Yield an error if the user cannot run fastcore, or could change what root runs. Call it inside `acting_as`."""
    code = [os.__file__, str(PACKAGE_ROOT), sys.executable]
    if unreadable := next((path for path in code if not os.access(path, os.R_OK)), None):
        yield (
            ("user",),
            f"{account.name} must be able to read the Python installation, including {os.path.realpath(unreadable)}",
        )
    for path in [*filter(None, [file]), *code, *sys.path]:
        with contextlib.suppress(OSError):
            if writable := find_writable(path):
                yield ("user",), f"{account.name} must not be able to modify {writable}, because root loads {path}"
                return


def check_created_files(account: Account, settings: Gateway) -> Iterator[Finding]:
    """Yield the errors in the locations of the files that the gateway creates. Call it inside `acting_as`."""
    for file in filter(None, (settings.pid_file, *(address.path for address in settings.addresses()))):
        with contextlib.suppress(OSError):
            if writable := find_writable(Path(file).parent, allow_sticky=True):
                yield ("user",), f"{account.name} must not be able to modify {writable}, because root creates {file}"
    audit_log, revocations = settings.audit_log, settings.auth.revocations
    if audit_log not in ("-", "off") and not _can_write(Path(audit_log)):
        yield ("audit_log",), f"{account.name} must be able to write {audit_log}"
    if revocations and not (_can_write(Path(revocations)) and _can_write(Path(revocations).parent)):
        yield ("auth", "revocations"), f"{account.name} must be able to write {revocations} and its directory"


def _can_write(path: Path) -> bool:
    return os.access(next(filter(os.path.exists, (path, *path.absolute().parents))), os.W_OK)

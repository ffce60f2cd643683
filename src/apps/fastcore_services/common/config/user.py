"""The `user` and `group` settings, and the conditions under which a root master can safely run such workers."""

import contextlib
import os
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from fastcore_services.common.config.base import Finding, Section
from fastcore_services.common.config.loader import InvalidSettingsError, load
from fastcore_services.common.config.settings_file import read_settings
from fastcore_services.common.config.yaml_source import Path as KeyPath
from fastcore_services.common.process.helper_process import PACKAGE_ROOT
from fastcore_services.common.process.privileges import Account, acting_as, can_write, find_writable


class _AccountSettings(Section):
    """The settings that decide with whose rights the others are loaded."""

    user: str | None = None
    group: str | None = None


def account_of(data: Mapping[str, Any]) -> Account | None:
    """Return the account that the unvalidated settings name, if any. Raises ValueError if it does not exist."""
    user = data.get("user")
    group = data.get("group")
    if user is None and group is not None:
        raise ValueError("group requires user")
    if user is None:
        return None
    return Account.look_up(str(user), None if group is None else str(group))


def worker_account(prefix: str, file: str | None, flags: Mapping[KeyPath, tuple[str, Any]] | None) -> Account | None:
    """Return the account to which this process must switch the workers, or None if there is none or it is not root.

    `prefix` is that of the service's environment variables.

    Raises:
        InvalidSettingsError: The account does not exist, or cannot be used safely.
        FileError: The config file cannot be read.
    """
    if os.geteuid() != 0:
        return None
    text = read_settings(file) if file else ""
    account_flags = {path: flag for path, flag in (flags or {}).items() if path[0] in _AccountSettings.model_fields}
    loaded = load(_AccountSettings, prefix, text=text, file=file or "", environ=os.environ, flags=account_flags)
    try:
        account = account_of(loaded.data)
    except ValueError as error:
        raise InvalidSettingsError.of([loaded.problem(("user",), str(error))]) from None
    if account is None or account.uid == 0:
        return None
    with acting_as(account):
        findings = list(check_installation(account, file))
    if findings:
        raise InvalidSettingsError.of([loaded.problem(*finding) for finding in findings])
    return account


def check_installation(account: Account, file: str | None) -> Iterator[Finding]:
    """Yield an error if the user cannot run fastcore, or could change what root runs. Call it inside `acting_as`."""
    code_paths = [os.__file__, str(PACKAGE_ROOT), sys.executable]
    unreadable = next((path for path in code_paths if not os.access(path, os.R_OK)), None)
    if unreadable:
        real_path = os.path.realpath(unreadable)
        yield ("user",), f"{account.name} must be able to read the Python installation, including {real_path}"
    config_files = [file] if file else []
    for path in [*config_files, *code_paths, *sys.path]:
        with contextlib.suppress(OSError):
            if writable := find_writable(path):
                yield ("user",), f"{account.name} must not be able to modify {writable}, because root loads {path}"
                return


def check_created_files(account: Account, settings: Any) -> Iterator[Finding]:
    """Yield the errors in the locations of the files that a service creates. Call it inside `acting_as`."""
    for file in filter(None, (settings.pid_file, *(address.path for address in settings.addresses()))):
        with contextlib.suppress(OSError):
            if writable := find_writable(Path(file).parent, allow_sticky=True):
                yield ("user",), f"{account.name} must not be able to modify {writable}, because root creates {file}"
    if settings.audit_log not in ("-", "off") and not can_write(Path(settings.audit_log)):
        yield ("audit_log",), f"{account.name} must be able to write {settings.audit_log}"

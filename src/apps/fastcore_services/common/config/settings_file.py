"""The files a service's settings are in: the file itself, and the one with the control plane's token."""

import errno
from typing import Any

from pydantic import SecretStr

from fastcore_services.common.config.damage import EMPTY_FILE
from fastcore_services.common.config.loader import Loaded
from fastcore_services.common.config.referenced_files import BYTES_MAX, read_prefix
from fastcore_services.common.config.yaml_source import Bounds
from fastcore_services.common.runtime.exits import NO_INPUT, NO_PERMISSION, CommandError

LONGEST_TOKEN = 4096
NUL = "\0"


class FileError(Exception):
    """The settings file cannot be read; `errno` says why."""

    def __init__(self, file: str, error: OSError):
        super().__init__(f"{file}: {error.strerror or error}")
        self.errno = error.errno


def read_settings(file: str) -> str:
    """The text of a settings file. Raises FileError."""
    try:
        # One byte over the bound is enough for the parser to say that the file is too large.
        return read_prefix(file, Bounds().file_bytes + 1).decode("utf-8")
    except UnicodeDecodeError as error:
        raise FileError(file, OSError(errno.EILSEQ, f"not UTF-8 at byte {error.start}")) from None
    except OSError as error:
        raise FileError(file, error) from None


def read_token(loaded: Loaded[Any], file: str, setting: str = "control_token_file") -> SecretStr | None:
    """What stands in the file that `setting` names, read once, so that nothing later needs it or its permissions. None:
    it cannot be used, which is among the problems then."""
    try:
        token = read_prefix(file, BYTES_MAX).decode().strip()
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "not text"
        loaded.problems.append(loaded.problem((setting,), f"{file}: {reason}"))
        return None
    if not token or NUL in token:
        damage = "the file contains NUL bytes; restore it from a backup or write it again"
        loaded.problems.append(loaded.problem((setting,), f"{file}: {damage if token.strip(NUL) else EMPTY_FILE}"))
        return None
    if len(token) > LONGEST_TOKEN:
        message = f"{file}: a token has 1 to {LONGEST_TOKEN} characters"
        loaded.problems.append(loaded.problem((setting,), message))
        return None
    return SecretStr(token)


def file_error(error: FileError) -> CommandError:
    """The command's error for it: permission has a status of its own."""
    return CommandError(str(error), NO_PERMISSION if error.errno in (errno.EACCES, errno.EPERM) else NO_INPUT)

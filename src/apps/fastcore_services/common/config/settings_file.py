"""Reads config files and token files."""

import errno
from typing import Any

from pydantic import SecretStr

from fastcore_services.common.config.damage import EMPTY_FILE
from fastcore_services.common.config.loader import Loaded
from fastcore_services.common.config.referenced_files import BYTES_MAX, read_prefix
from fastcore_services.common.config.yaml_source import Bounds
from fastcore_services.common.process.exits import NO_INPUT, NO_PERMISSION, CommandError

TOKEN_LENGTH_MAX = 4096
NUL = "\0"


class FileError(Exception):
    """The config file cannot be read. `errno` holds the cause."""

    def __init__(self, file: str, error: OSError):
        super().__init__(f"{file}: {error.strerror or error}")
        self.errno = error.errno


def read_settings(file: str) -> str:
    """Return the text of a config file. Raises FileError if it is unreadable or not UTF-8."""
    try:
        # Reading one byte beyond the limit lets the parser report that the file is too large.
        return read_prefix(file, Bounds().file_bytes + 1).decode("utf-8")
    except UnicodeDecodeError as error:
        raise FileError(file, OSError(errno.EILSEQ, f"the config file is not UTF-8 at byte {error.start}")) from None
    except OSError as error:
        raise FileError(file, error) from None


def read_token(loaded: Loaded[Any], file: str, setting: str = "control_token_file") -> SecretStr | None:
    """Return the secret that is stored in `file`.

    If the file is unreadable or invalid, append an error for the config key `setting` to `loaded.problems` and return
    None. The file is read while the settings are loaded, so the workers need no access to it.
    """
    try:
        token = read_prefix(file, BYTES_MAX).decode().strip()
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "the file must be UTF-8 text"
    else:
        if not token.strip(NUL):
            reason = EMPTY_FILE
        elif NUL in token:
            reason = "the file contains NUL bytes; restore it from a backup or write it again"
        elif len(token) > TOKEN_LENGTH_MAX:
            reason = f"the token must have 1 to {TOKEN_LENGTH_MAX} characters"
        else:
            return SecretStr(token)
    loaded.problems.append(loaded.problem(tuple(setting.split(".")), f"{file}: {reason}"))
    return None


def file_error(error: FileError) -> CommandError:
    """Convert `error` to a CommandError with the exit status NO_PERMISSION or NO_INPUT."""
    return CommandError(str(error), NO_PERMISSION if error.errno in (errno.EACCES, errno.EPERM) else NO_INPUT)

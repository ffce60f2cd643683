"""Reads config files."""

import errno

from fastcore_client._shared.exits import NO_INPUT, NO_PERMISSION, CommandError
from fastcore_services.common.config.referenced_files import read_prefix
from fastcore_services.common.config.yaml_source import Bounds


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


def file_error(error: FileError) -> CommandError:
    """Convert `error` to a CommandError with the exit status NO_PERMISSION or NO_INPUT."""
    status = NO_PERMISSION if error.errno in (errno.EACCES, errno.EPERM) else NO_INPUT
    return CommandError(str(error), status)

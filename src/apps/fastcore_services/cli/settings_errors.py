"""Reports configuration errors as command-line errors."""

from collections.abc import Iterator
from contextlib import contextmanager

from fastcore_client._shared.exits import CONFIG, CommandError
from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.config.settings_file import FileError, file_error


@contextmanager
def translate_settings_errors() -> Iterator[None]:
    """Raise CommandError, with the matching exit status, if the block reads an unreadable or invalid config file."""
    try:
        yield
    except FileError as error:
        raise file_error(error) from None
    except InvalidSettingsError as error:
        raise CommandError(str(error), CONFIG) from None

"""Expands `{env.NAME}` and `{file.PATH}` in settings, so that secrets can be kept outside the config file."""

import os
import re

from fastcore_services.common.config.referenced_files import describe_error, read

SECRET_MAX = 4096  # Maximum length of a secret, in characters.
_REFERENCE = re.compile(r"\{\{|\{(env|file)\.([^{}]+)\}")


def has_references(text: str) -> bool:
    """Return whether `text` contains an `{env.NAME}` or `{file.PATH}` reference."""
    return any(found[1] for found in _REFERENCE.finditer(text))


def expand_references(text: str, *, is_template: bool = False) -> str:
    """Replace each `{env.NAME}` and `{file.PATH}` in `text` with the contents of that variable or file.

    Whitespace around a value is stripped. `{{` never starts a reference.

    Args:
        is_template: Double the braces in the inserted values, so that they are not taken for placeholders.

    Raises:
        ValueError: A value is missing, empty, too long or not UTF-8.
    """

    def replace(found: re.Match[str]) -> str:
        if not found[1]:
            return found[0]
        try:
            value = (os.environ.get(found[2], "") if found[1] == "env" else read(found[2]).decode()).strip()
        except UnicodeDecodeError:
            raise ValueError(f"the secret referenced by {found[0]} must be UTF-8 text") from None
        except OSError as error:
            raise ValueError(describe_error(error)) from None
        if not 0 < len(value) <= SECRET_MAX:
            raise ValueError(
                f"the secret referenced by {found[0]} must be set to a value of 1 to {SECRET_MAX} characters"
            )
        return value.replace("{", "{{").replace("}", "}}") if is_template else value

    return _REFERENCE.sub(replace, text)

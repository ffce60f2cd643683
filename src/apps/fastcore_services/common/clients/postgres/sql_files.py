"""Reads the SQL files of a package. It can be imported without a database driver."""

from importlib import resources


def read_sql(package: str, directory: str) -> list[str]:
    """Return the text of the SQL files in a `directory` of `package`, ordered by name."""
    files = resources.files(package).joinpath(directory).iterdir()
    return [file.read_text() for file in sorted(files, key=lambda file: file.name) if file.name.endswith(".sql")]

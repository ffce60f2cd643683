"""Keeps data and secrets out of git, because the services often run inside a project's working tree."""

from pathlib import Path

from fastcore._internal import durable

GITIGNORE = ".gitignore"


def make_ignored_directory(path: str | Path, mode: int = 0o700) -> None:
    """Create a directory that git ignores. An existing one may have the user's files, so it is only synced."""
    is_new = not Path(path).exists()
    durable.make_directory(path, mode)
    if is_new:
        durable.create(Path(path, GITIGNORE), b"*\n", mode & 0o666)


def ignore_file(path: Path) -> None:
    """Add `path` to the .gitignore of its directory, unless that already lists it. Raises OSError."""
    rules = path.with_name(GITIGNORE)
    rule = f"/{path.name}".encode()
    existing = rules.read_bytes().splitlines() if rules.exists() else []
    if b"*" not in existing and rule not in existing:
        durable.append_line(rules, rule)

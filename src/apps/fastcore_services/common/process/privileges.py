"""Lets a root master work on behalf of unprivileged workers without lending them its rights.

The master loads the settings with the workers' user and group IDs. Every file check then gives the workers' result,
and a link that a worker has planted leads only to what the worker could reach itself.
"""

import contextlib
import errno
import grp
import os
import pwd
import stat
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from fastcore._internal import durable
from fastcore_services.common.config.referenced_files import file_version, root_reader
from fastcore_services.common.runtime.gitignore import GITIGNORE, make_ignored_directory

LINKS_MAX = 40  # The kernel's limit on symbolic links in one path.


@dataclass(frozen=True)
class Account:
    """A user with its primary and supplementary groups."""

    name: str
    uid: int
    gid: int
    groups: tuple[int, ...]
    home: str

    @classmethod
    def look_up(cls, user: str, group: str | None) -> Account:
        """Look up names or numbers. `group` defaults to the user's own. Raises ValueError if either does not exist."""
        try:
            entry = pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)
        except KeyError:
            raise ValueError(f"the user {user!r} does not exist") from None
        gid = entry.pw_gid
        try:
            if group is not None:
                group_entry = grp.getgrgid(int(group)) if group.isdecimal() else grp.getgrnam(group)
                gid = group_entry.gr_gid
        except KeyError, OverflowError:
            raise ValueError(f"the group {group!r} does not exist") from None
        groups = tuple(os.getgrouplist(entry.pw_name, gid))
        return cls(entry.pw_name, entry.pw_uid, gid, groups, entry.pw_dir)

    def environment(self) -> dict[str, str]:
        """Return the variables that replace root's, so that libraries do not look for their files in /root."""
        values = {"HOME": self.home, "USER": self.name, "LOGNAME": self.name}
        return {name: value for name, value in values.items() if name in os.environ}


@dataclass
class RootOnlyFiles:
    """The files that only root could read, with their contents and their `file_version`."""

    contents: dict[str, bytes] = field(default_factory=dict)
    versions: dict[str, str] = field(default_factory=dict)

    def read(self, file: str, size: int) -> bytes:
        """Read and record the start of a file as root. Raises PermissionError if the user could have redirected it."""
        if writable := find_writable(file):
            reason = f"the workers' user cannot read it, and root will not because that user can modify {writable}"
            raise PermissionError(errno.EACCES, reason, file)
        with _effective_root():
            self.versions.setdefault(file, file_version(file))
            with Path(file).open("rb") as stream:
                self.contents[file] = stream.read(size)
        return self.contents[file]


@contextlib.contextmanager
def acting_as(account: Account | None) -> Iterator[RootOnlyFiles]:
    """Run the block, in all threads of this root process, with the rights of `account`. None changes nothing.

    Programs that the block starts cannot regain root, because exec discards the saved user ID. The block itself can, so
    it must not unpickle or import anything that the user can write.
    """
    files = RootOnlyFiles()
    with contextlib.ExitStack() as restore:
        if account is not None:
            # Each change is preceded by the callback that undoes it.
            restore.callback(os.environ.update, {name: os.environ[name] for name in account.environment()})
            os.environ.update(account.environment())
            restore.callback(os.setgroups, os.getgroups())
            os.setgroups(account.groups)
            restore.callback(os.setresgid, *os.getresgid())
            os.setresgid(account.gid, account.gid, account.gid)
            restore.callback(os.setresuid, 0, 0, 0)
            os.setresuid(account.uid, account.uid, 0)  # The saved user ID stays root, so that the switch can be undone.
            # Within the block, `files.read` reads the files that the account cannot.
            restore.callback(root_reader.reset, root_reader.set(files.read))
        yield files


@contextlib.contextmanager
def _effective_root() -> Iterator[None]:
    """Use root's rights inside `acting_as`. `os.access` still reports those of the user, who remains the real user."""
    os.seteuid(0)
    try:
        yield
    finally:
        os.seteuid(os.getuid())


def can_write(path: Path) -> bool:
    """Return whether the user of `acting_as` can write `path`, or create it if it is missing."""
    return os.access(_nearest_existing(path), os.W_OK)


def create_directory_for_user(path: Path) -> None:
    """Create a missing directory for the user of `acting_as`, if only root can do that. Raises OSError.

    Nothing is created if the user could redirect the path, or could not reach the result.
    """
    parent = _nearest_existing(path)
    if parent == path or os.access(parent, os.W_OK):
        return  # The directory exists, or the user can create it.
    if not os.access(parent, os.X_OK) or find_writable(parent):
        return  # The user could not reach the directory, or could redirect its path.
    old_umask = os.umask(0o022)  # The user must be able to traverse the new parents, but not to modify them.
    try:
        with _effective_root():
            make_ignored_directory(path)
            for created in (path / GITIGNORE, path):
                os.chown(created, os.getuid(), os.getgid(), follow_symlinks=False)
                durable.sync(created)
    finally:
        os.umask(old_umask)


def _nearest_existing(path: Path) -> Path:
    return next(filter(os.path.lexists, (path, *path.parents)), path)


def find_writable(path: str | Path, *, allow_sticky: bool = False) -> Path | None:
    """Return a file or directory through which the user of `acting_as` could change or redirect `path`, or None.

    Args:
        allow_sticky: Accept it if `path` itself is a directory like /tmp, in which users cannot replace root's files.

    Raises:
        OSError: The path does not exist, and the user cannot create it.
    """
    current = Path("/")
    pending = list(Path(path).absolute().parts)
    links = 0
    with _effective_root():
        while pending:
            # Resolve the path one component at a time, as the kernel does, so that links are checked too.
            step = Path(os.path.normpath(current / pending.pop(0)))
            try:
                status = step.lstat()
            except FileNotFoundError:
                if os.access(current, os.W_OK):  # The sticky bit does not keep the user from creating the entry.
                    return current
                raise
            if status.st_uid == os.getuid():  # The real user is the workers' user, and an owner can change the mode.
                return step
            if stat.S_ISLNK(status.st_mode):
                links += 1
                if links > LINKS_MAX:
                    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), str(path))
                pending[:0] = step.readlink().parts
                continue
            is_protected_by_sticky_bit = status.st_mode & stat.S_ISVTX and (pending or allow_sticky)
            if os.access(step, os.W_OK) and not is_protected_by_sticky_bit:
                return step
            current = step
    return None

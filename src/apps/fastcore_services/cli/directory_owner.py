"""Makes root's offline commands run as the owner of the data directory that they open.

Root would follow any link that the owner has placed in the directory, and would leave files that the service cannot
open.
"""

import contextlib
import os
import pwd
import stat
import sys
from collections.abc import Iterator
from pathlib import Path

from fastcore_client._shared.exits import NO_PERMISSION, CommandError
from fastcore_services.common.process.privileges import LINKS_MAX

NO_GROUP = 65534


def find_other_owner(path: str | Path) -> tuple[int, int] | None:
    """Return the owner and group of `path`, or of its nearest existing parent, if root must switch to that user.

    Raises CommandError if the path leads through a symbolic link of a user who does not own the target.
    """
    if os.geteuid() != 0:
        return None
    # Resolve the path one component at a time, to learn the owner of each symbolic link on the way.
    current = Path("/")
    remaining_parts = list(Path(path).absolute().parts)
    status = current.lstat()
    links = list[tuple[Path, int]]()
    while remaining_parts and len(links) <= LINKS_MAX:
        next_path = Path(os.path.normpath(current / remaining_parts.pop(0)))
        try:
            next_status = next_path.lstat()
            if stat.S_ISLNK(next_status.st_mode):
                remaining_parts[:0] = next_path.readlink().parts
                links.append((next_path, next_status.st_uid))
            else:
                current = next_path
                status = next_status
        except OSError:  # The rest of the path does not exist, so `current` is its nearest parent.
            break
    # Any other user could point their link at a directory of their choice, and so choose the user to switch to.
    for link, uid in links:
        if uid not in (0, status.st_uid):
            reason = f"the symbolic link {link} belongs to user {uid}, who does not own {current}"
            raise CommandError(f"{path}: {reason}; check the link, and name its target instead", NO_PERMISSION)
    is_owned_by_root = status.st_uid == 0
    return None if is_owned_by_root else (status.st_uid, status.st_gid)


def become_owner(path: str | Path) -> None:
    """Give up root permanently if the directory `path` belongs to another user. Raises CommandError."""
    if (owner := find_other_owner(path)) is not None:
        name = _switch_user(path, owner, saved_uid=owner[0])
        print(f"fastcore: running as user {name}, the owner of {path}", file=sys.stderr)


def become_backup_owner(backups: str | Path, uses_credentials: bool, data: str | Path | None = None) -> None:
    """Give up root as `become_owner` does, unless that user would gain access to the data. Raises CommandError.

    Args:
        uses_credentials: Whether the backup is requested with a password, token or certificate that root has read.
        data: The service's data directory, if it is known. Its owner can read the data anyway.
    """
    owner = find_other_owner(backups) if uses_credentials else None
    if owner is not None:
        user, _ = owner
        data_owner = None
        if data is not None and Path(data).is_dir():
            data_owner = find_other_owner(data)
        if data_owner is None or data_owner[0] != user:
            raise CommandError(
                f"{backups}: the directory belongs to user {user}, who could then read a backup that was made with "
                "root's credentials; use a directory that belongs to root, or run the command as that user",
                NO_PERMISSION,
            )
    become_owner(backups)


@contextlib.contextmanager
def acting_as_owner(path: str | Path) -> Iterator[None]:
    """Give up root within the `with` block if the directory `path` belongs to another user. Raises CommandError."""
    if (owner := find_other_owner(path)) is None:
        yield
        return
    gids = os.getresgid()
    groups = os.getgroups()
    _switch_user(path, owner, saved_uid=0)
    try:
        yield
    finally:
        os.setresuid(0, 0, 0)
        os.setresgid(*gids)
        os.setgroups(groups)


def _switch_user(path: str | Path, owner: tuple[int, int], saved_uid: int) -> str:
    """Switch to the `owner` of `path`, and return that user's name. The process can later return to `saved_uid`."""
    # `gid or ...` below keeps the process from taking root's group, which is 0, merely because `path` has it.
    uid, gid = owner
    try:
        entry = pwd.getpwuid(uid)
    except KeyError:  # The users of containers often have no entry.
        name = str(uid)
        gid = gid or NO_GROUP
        groups = []
    else:
        name = entry.pw_name
        gid = gid or entry.pw_gid
        groups = os.getgrouplist(entry.pw_name, entry.pw_gid)
        os.environ["HOME"] = entry.pw_dir
    try:
        os.setgroups(groups)
        os.setresgid(gid, gid, gid)
        os.setresuid(uid, uid, saved_uid)
    except OSError as error:
        raise CommandError(f"{path}: cannot switch to its owner {name}: {error.strerror}", NO_PERMISSION) from None
    return name

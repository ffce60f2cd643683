"""Runs services whose root master switches its workers to the user nobody."""

import contextlib
import ctypes
import os
import pwd
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import trustme

from tests.support.processes import ROOT

NOBODY = pwd.getpwnam("nobody")
CLONE_NEWNS = 0x20000
MS_BIND = 0x1000
MS_REC = 0x4000
MS_PRIVATE = 0x40000
LIBC = ctypes.CDLL(None)


def prepare_master() -> None:
    """Add a supplementary group. If Python or fastcore is below a private directory, expose it in a mount namespace."""
    os.setgroups([0, 4])
    needed = (Path(sys.base_prefix), ROOT)
    if private := {parent for path in needed for parent in path.parents if not parent.stat().st_mode & 0o001}:
        assert LIBC.unshare(CLONE_NEWNS) == 0 and LIBC.mount(None, b"/", None, MS_REC | MS_PRIVATE, None) == 0
        sources = {path: os.open(path, os.O_PATH) for path in needed}
        for parent in sorted(private, reverse=True):
            assert LIBC.mount(b"tmpfs", bytes(parent), b"tmpfs", 0, b"mode=755") == 0
        for path, fd in sources.items():
            path.mkdir(parents=True, exist_ok=True)
            assert LIBC.mount(b"/proc/self/fd/%d" % fd, bytes(path), None, MS_BIND, None) == 0


@contextlib.contextmanager
def home_directory() -> Iterator[Path]:
    """Yield a readable directory with the root-only subdirectory `private`, and `own`, which belongs to the user."""
    with tempfile.TemporaryDirectory() as name:
        (directory := Path(name)).chmod(0o755)
        (directory / "private").mkdir(0o700)
        (directory / "private/secret").write_text("secret")
        (directory / "own").mkdir()
        os.chown(directory / "own", NOBODY.pw_uid, NOBODY.pw_gid)
        yield directory


def issue(file: Path) -> str:
    certificate = trustme.CA().issue_cert("a.test")
    certificate.private_key_and_cert_chain_pem.write_to_path(file.with_suffix(".new"))
    file.with_suffix(".new").replace(file)
    return certificate.cert_chain_pems[0].bytes().decode()


def assert_unprivileged(pid: int) -> None:
    status = {line.split()[0]: set(line.split()[1:]) for line in Path(f"/proc/{pid}/status").read_text().splitlines()}
    assert status["Uid:"] == {str(NOBODY.pw_uid)} and status["CapPrm:"] == {"0" * 16}
    assert status["Gid:"] == status["Groups:"] == {str(NOBODY.pw_gid)}

"""Anonymous files in memory."""

import ctypes
import os

_MFD_CLOEXEC = 1


def create_memory_file(name: bytes) -> int:
    """Create an anonymous file in memory, and return its file descriptor."""
    # Call libc directly: CPython builds that target an old glibc, such as conda-forge's, lack os.memfd_create.
    libc = ctypes.CDLL(None, use_errno=True)
    fd: int = libc.memfd_create(name, _MFD_CLOEXEC)
    if fd < 0:
        code = ctypes.get_errno()
        raise OSError(code, f"memfd_create: {os.strerror(code)}")
    return fd

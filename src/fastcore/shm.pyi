"""Shared memory for worker processes, divided into named sections. See docs/shared-memory.md."""

from types import TracebackType
from typing import Final, NamedTuple, Self, final

__all__ = ["DEFAULT_SIZE", "Region", "RegionError", "SectionInfo"]

DEFAULT_SIZE: Final[int]

class SectionInfo(NamedTuple):
    """A section's offset from the start of its region and its size, both in bytes."""

    offset: int
    size: int

class RegionError(RuntimeError):
    """A shared memory region is full or incompatible, or a section of it exists with a different layout."""

@final
class Region:
    """Memory shared with forked children and with any process that receives its file descriptor.

    To share a region across exec, call `set_inheritable(True)`, pass `region.fd` in the environment and call
    `Region.attach` in the new program. The memory is freed when no process maps it or holds a descriptor. The region
    stays usable if a process dies at any point, even while creating a section.

    Args:
        size: Create a region of this many bytes, from 8 KiB to 1 TiB (default 64 MiB), rounded up to whole pages.
        fd: Map an existing region instead. On success, the Region takes ownership of the descriptor.

    Raises:
        OSError: A system call failed.
        ValueError: `size` is out of range.
        RegionError: `fd` does not refer to a region with a compatible layout version.
    """
    def __init__(self, size: int | None = None, *, fd: int | None = None) -> None: ...
    @classmethod
    def attach(cls, fd: int) -> Self:
        """Map the existing region that `fd` refers to, taking ownership of the descriptor on success."""
    @property
    def fd(self) -> int:
        """The memfd file descriptor, or -1 if the region is closed."""
    @property
    def size(self) -> int:
        """The region's size in bytes, or 0 if it is closed."""
    @property
    def used(self) -> int:
        """The number of bytes of the region that are allocated to its sections and its header."""
    @property
    def closed(self) -> bool:
        """Whether the region has been closed."""
    def section(self, name: str, size: int | None = None, *, align: int = 64) -> memoryview:
        """Return a writable view of the named section, creating it zero-filled if necessary.

        A region holds up to 64 sections, which cannot be removed.

        Args:
            name: 1 to 47 characters from `a-z 0-9 . _ -`. It refers to the same memory in every process.
            size: Size in bytes. May be omitted if the section exists.
            align: A power of two from 64 bytes to 2 MiB.

        Raises:
            KeyError: `size` is omitted and the section does not exist.
            RegionError: The region is full, or the section exists with a different size or alignment.
        """
    def sections(self) -> dict[str, SectionInfo]:
        """Return a dict that maps section names to their offsets and sizes, in creation order."""
    def set_inheritable(self, inheritable: bool) -> None:
        """Set whether the region's file descriptor stays open across exec."""
    def release(self, pid: int) -> None:
        """Release the region's lock if the dead process `pid` holds it. Call after reaping the process.

        This is optional, because other processes also detect a dead owner.
        """
    def close(self) -> None:
        """Unmap the region and close its descriptor.

        Raises:
            BufferError: A section is still in use, for example by a memoryview or a Metrics object.
        """
    def __enter__(self) -> Self: ...
    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None, /
    ) -> None: ...

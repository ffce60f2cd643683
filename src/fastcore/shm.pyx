"""Shared memory for worker processes, divided into named sections. See docs/shared-memory.md."""

import os
from collections import namedtuple
from libc.errno cimport errno

cimport cython
from cpython.buffer cimport PyBUF_FORMAT

__all__ = ["DEFAULT_SIZE", "Region", "RegionError", "SectionInfo"]

# The default size of a shared memory region. Pages use physical memory only once they are accessed.
DEFAULT_SIZE = 64 << 20

SectionInfo = namedtuple("SectionInfo", ["offset", "size"], module=__name__)
SectionInfo.__doc__ = "A section's offset from the start of its region and its size, both in bytes."


class RegionError(RuntimeError):
    """A shared memory region is full or incompatible, or a section of it exists with a different layout."""


cdef int fail(int64_t error, str subject) except -1:
    """Raise the exception for an FC_REGION_* error code. `subject` starts its message."""
    cdef int saved_errno = errno
    if error == FC_REGION_ESYS:
        raise OSError(saved_errno, f"{subject}: {os.strerror(saved_errno)}")
    message = f"{subject}: {fc_region_strerror(error).decode()}"
    if error == FC_REGION_EBUSY:
        raise TimeoutError(message)
    if error == FC_REGION_ENONE:
        raise KeyError(message)
    if error in (FC_REGION_ENAME, FC_REGION_EALIGN, FC_REGION_ESIZE):
        raise ValueError(message)
    raise RegionError(message)


cdef class _View:
    """Exposes a section of shared memory to a memoryview, and keeps the region open while the view exists."""

    cdef Region region
    cdef char *start
    cdef Py_ssize_t size
    cdef Py_ssize_t stride

    def __cinit__(self):
        self.stride = 1

    def __getbuffer__(self, Py_buffer *buffer, int flags):
        # Fill in the buffer by hand. Cython has already stored a reference to None in `buffer.obj`, which
        # PyBuffer_FillInfo would overwrite without releasing.
        buffer.buf = self.start
        buffer.obj = self
        buffer.len = self.size
        buffer.itemsize = 1
        buffer.readonly = 0
        buffer.ndim = 1
        buffer.format = NULL
        if flags & PyBUF_FORMAT:
            buffer.format = b"B"
        buffer.shape = &self.size
        buffer.strides = &self.stride
        buffer.suboffsets = NULL
        buffer.internal = NULL
        self.region.pin()

    def __releasebuffer__(self, Py_buffer *buffer):
        self.region.unpin()


@cython.final
cdef class Region:
    """Region(size=None, *, fd=None)\n--\n
    Memory shared with forked children and with any process that receives its file descriptor.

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

    def __cinit__(self):
        self.r.fd = -1

    def __init__(self, size: int | None = None, *, fd: int | None = None):
        cdef int error
        if self.r.base != NULL:
            raise RuntimeError("the shared memory region is already open; __init__ must not be called twice")
        if fd is not None:
            if size is not None:
                raise ValueError("pass either size or fd, not both")
            error = fc_region_attach(&self.r, fd)
            if error:
                fail(error, f"descriptor {fd}")
        else:
            size = DEFAULT_SIZE if size is None else size
            # This only ensures that the size fits in a C integer. The C code checks the real limits.
            if not 0 < size < 1 << 63:
                raise ValueError(f"shared memory size is out of range: it must be 8 KiB to 1 TiB, not {size} bytes")
            error = fc_region_create(&self.r, size)
            if error:
                fail(error, f"region of {size} bytes")

    def __dealloc__(self):
        if self.r.base != NULL:
            fc_region_close(&self.r)

    @classmethod
    def attach(cls, fd: int):
        """Map the existing region that `fd` refers to, taking ownership of the descriptor on success."""
        return cls(fd=fd)

    cdef int check_open(self) except -1:
        if self.r.base == NULL:
            raise ValueError("the region is closed; its shared memory cannot be used after Region.close()")
        return 0

    cdef void pin(self) noexcept:
        self.pins += 1

    cdef void unpin(self) noexcept:
        self.pins -= 1

    cdef char *address(self, str name, uint64_t size, uint64_t align) except NULL:
        """Return the address of a section, creating it if necessary. The caller must call `unpin` when done with it."""
        self.check_open()
        cdef bytes c_name = name.encode()
        if 0 in c_name:  # C would end the name at the NUL byte.
            fail(FC_REGION_ENAME, f"section {name!r}")
        cdef int64_t offset = fc_region_section(&self.r, c_name, size, align)
        if offset < 0:
            fail(offset, f"section {name!r} of {size} bytes")
        self.pin()
        return self.r.base + offset

    cdef uint64_t find(self, str name) except? 0:
        cdef uint64_t size = 0
        self.check_open()
        fc_region_find(&self.r, name.encode(), &size)
        return size

    @property
    def fd(self) -> int:
        """The memfd file descriptor, or -1 if the region is closed."""
        return self.r.fd

    @property
    def size(self) -> int:
        """The region's size in bytes, or 0 if it is closed."""
        return self.r.size

    @property
    def used(self) -> int:
        """The number of bytes of the region that are allocated to its sections and its header."""
        self.check_open()
        return fc_region_used(&self.r)

    @property
    def closed(self) -> bool:
        """Whether the region has been closed."""
        return self.r.base == NULL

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
        cdef _View view = _View.__new__(_View)
        if size is None:
            size = self.find(name)
            if size == 0:
                fail(FC_REGION_ENONE, f"section {name!r}")
        if not 0 < size < 1 << 63 or not 0 < align < 1 << 63:
            raise ValueError(
                f"the size ({size}) or alignment ({align}) of shared memory section {name!r} is out of range; both "
                "must be from 1 to 2**63 - 1 bytes"
            )
        view.start = self.address(name, size, align)
        self.unpin()  # `address` pinned the region, but the view takes its own pin when it exports its buffer.
        view.region = self
        view.size = size
        return memoryview(view)

    def sections(self) -> dict[str, SectionInfo]:
        """Return a dict that maps section names to their offsets and sizes, in creation order."""
        cdef fc_region_info info
        cdef uint32_t i
        self.check_open()
        found = {}
        for i in range(fc_region_count(&self.r)):
            fc_region_get(&self.r, i, &info)
            found[(<const char *>info.name).decode()] = SectionInfo(info.offset, info.size)
        return found

    def set_inheritable(self, inheritable: bool) -> None:
        """Set whether the region's file descriptor stays open across exec."""
        self.check_open()
        os.set_inheritable(self.r.fd, inheritable)

    def release(self, pid: int) -> None:
        """Release the region's lock if the dead process `pid` holds it. Call after reaping the process.

        This is optional, because other processes also detect a dead owner.
        """
        self.check_open()
        fc_region_release_dead(&self.r, pid)

    def close(self) -> None:
        """Unmap the region and close its descriptor.

        Raises:
            BufferError: A section is still in use, for example by a memoryview or a Metrics object.
        """
        if self.pins > 0:
            raise BufferError(
                f"cannot close the shared memory region while it is in use; first release the {self.pins} objects, "
                "such as memoryviews, that refer to it"
            )
        if self.r.base != NULL:
            fc_region_close(&self.r)

    def __enter__(self):
        self.check_open()
        return self

    def __exit__(self, *exc) -> None:
        self.close()

    def __repr__(self) -> str:
        if self.r.base == NULL:
            return "<fastcore.shm.Region closed>"
        return f"<fastcore.shm.Region fd={self.r.fd} size={self.r.size} used={self.used}>"

"""Tests for fastcore.shm: sections, descriptors, fork, exec and crash safety."""

import copy
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator

import pytest

from fastcore.shm import DEFAULT_SIZE, Region, RegionError, SectionInfo


@pytest.fixture
def region() -> Iterator[Region]:
    with Region(1 << 20) as region:
        yield region


def in_child(fn) -> None:
    """Run `fn` in a forked child and assert that it does not raise."""
    pid = os.fork()
    if pid == 0:
        try:
            fn()
        except BaseException as error:
            sys.stderr.write(f"child: {error!r}\n")
            os._exit(1)
        os._exit(0)
    assert os.waitpid(pid, 0)[1] == 0


def test_requesting_a_named_section_of_shared_memory_twice_returns_the_same_memory(region: Region) -> None:
    first = region.section("first", 100)
    assert len(first) == 100 and bytes(first) == bytes(100) and not first.readonly
    first[:5] = b"hello"
    assert region.section("first", 100)[:5] == b"hello"
    assert region.section("first")[:5] == b"hello"
    aligned = region.section("second", 8, align=4096)
    found = region.sections()
    assert list(found) == ["first", "second"]
    assert found["first"] == SectionInfo(4160, 100)
    assert found["second"].offset % 4096 == 0 and found["second"].size == len(aligned) == 8
    assert region.used == found["second"].offset + 8
    assert repr(region) == f"<fastcore.shm.Region fd={region.fd} size={1 << 20} used={region.used}>"
    first.release()
    aligned.release()


@pytest.mark.parametrize(
    ("arguments", "error", "message"),
    [
        (("taken", 101), RegionError, "'taken' of 101 bytes: the section already exists with a different size"),
        (("big", 1 << 20), RegionError, "not enough free space"),
        (("absent",), KeyError, "no such section"),
        (("Upper", 1), ValueError, "a section name must"),
        (("", 1), ValueError, "a section name must"),
        (("nul\0", 1), ValueError, "a section name must"),
        (("x" * 48, 1), ValueError, "a section name must"),
        (("zero", 0), ValueError, "out of range"),
        (("less", -1), ValueError, "out of range"),
        (("huge", 1 << 64), ValueError, "out of range"),
    ],
)
def test_invalid_section_name_or_size_is_rejected(
    region: Region, arguments: tuple, error: type[Exception], message: str
) -> None:
    region.section("taken", 100).release()
    with pytest.raises(error, match=message):
        region.section(*arguments)
    assert list(region.sections()) == ["taken"]


def test_section_creation_fails_on_invalid_alignment_or_full_section_table(region: Region) -> None:
    with pytest.raises(ValueError, match="power of two"):
        region.section("a", 1, align=65)
    with pytest.raises(ValueError, match="out of range"):
        region.section("a", 1, align=0)
    for i in range(64):
        region.section(f"s{i}", 1).release()
    with pytest.raises(RegionError, match="directory of sections is full"):
        region.section("a", 1)


def test_region_size_is_validated_and_rounded_up_to_pages() -> None:
    with Region() as region:
        assert region.size == DEFAULT_SIZE
        assert os.fstat(region.fd).st_size == DEFAULT_SIZE
        assert os.fstat(region.fd).st_blocks * 512 <= 64 << 10, "an untouched region takes no memory"
    with Region(10_000) as region:
        assert region.size % 4096 == 0 and region.size >= 10_000
    for size in (-1, 0, 100, (1 << 40) + 1, 1 << 64):
        with pytest.raises(ValueError, match=r"size (is )?out of range"):
            Region(size)
    with pytest.raises(ValueError, match="not both"):
        Region(1 << 20, fd=0)


def test_close_raises_while_views_exist() -> None:
    region = Region(1 << 20)
    view = region.section("a", 10)
    part = view[2:4]
    view.release()
    with pytest.raises(BufferError, match="the 1 objects, such as memoryviews"):
        region.close()
    part.release()
    region.close()
    region.close()
    assert region.closed and region.fd == -1 and region.size == 0
    assert repr(region) == "<fastcore.shm.Region closed>"
    for use in (
        lambda: region.used,
        lambda: region.section("a", 10),
        region.sections,
        lambda: region.set_inheritable(True),
        lambda: region.release(1),
        region.__enter__,
    ):
        with pytest.raises(ValueError, match="the region is closed"):
            use()


def test_section_view_keeps_region_alive() -> None:
    view = Region(1 << 20).section("a", 10)
    view[0] = 7
    assert view[0] == 7


def test_attach_takes_ownership_of_descriptor(region: Region) -> None:
    view = region.section("a", 10)
    fd = os.dup(region.fd)
    with Region.attach(fd) as other:
        other_view = other.section("a", 10)
        other_view[:2] = b"ok"
        assert view[:2] == b"ok" and other.fd == fd
        other_view.release()
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(fd)
    view.release()


def test_attach_rejects_descriptor_that_is_not_valid_region(region: Region) -> None:
    with tempfile.TemporaryFile() as file:
        for content in (b"", b"x" * 100, b"x" * 100_000):
            file.write(content)
            file.flush()
            with pytest.raises(RegionError, match=f"descriptor {file.fileno()}: not a fastcore region"):
                Region.attach(file.fileno())
    with pytest.raises(OSError, match=r"descriptor 9999: Bad file descriptor"):
        Region.attach(9999)
    for offset, message in ((8, "incompatible layout version"), (16, "size is out of range or does not match")):
        fd = os.dup(region.fd)
        before = os.pread(fd, 1, offset + 1)
        os.pwrite(fd, b"\x77", offset + 1)
        with pytest.raises(RegionError if offset == 8 else ValueError, match=message):
            Region.attach(fd)
        os.pwrite(fd, before, offset + 1)
        os.close(fd)


def test_region_cannot_be_truncated(region: Region) -> None:
    with pytest.raises(PermissionError):
        os.ftruncate(region.fd, 4096)


def test_region_cannot_be_copied(region: Region) -> None:
    with pytest.raises(TypeError):
        copy.copy(region)


def test_parent_sees_section_created_by_forked_child(region: Region) -> None:
    def fn() -> None:
        with region.section("by-child", 8) as view:
            view[:] = b"from kid"

    in_child(fn)
    with region.section("by-child") as view:
        assert view == b"from kid"


def test_region_survives_exec_only_if_inheritable(region: Region) -> None:
    code = "import sys; from fastcore.shm import Region; Region.attach(int(sys.argv[1])).section('a', 4)[:] = b'exec'"
    command = [sys.executable, "-c", code, str(region.fd)]
    assert not os.get_inheritable(region.fd)
    assert subprocess.run(command, close_fds=False, stderr=subprocess.PIPE).returncode != 0
    region.set_inheritable(True)
    assert subprocess.run(command, close_fds=False).returncode == 0
    with region.section("a", 4) as view:
        assert view == b"exec"


def test_killing_processes_while_they_allocate_shared_memory_leaves_no_overlapping_allocations() -> None:
    rng = random.Random(5)
    regions = [Region(1 << 20) for _ in range(12)]
    for number, region in enumerate(regions):

        def create_sections(region: Region = region, number: int = number) -> None:
            order = random.Random(os.getpid() + number).sample(range(64), 64)
            for i in order:
                with region.section(f"s{i}", 64 + i) as view:
                    view[0] = 1

        children = []
        for _ in range(4):
            pid = os.fork()
            if pid == 0:
                create_sections()
                os._exit(0)
            children.append(pid)
        time.sleep(rng.random() / 500)  # Kill at a random point, deliberately without synchronization.
        for pid in children:
            os.kill(pid, signal.SIGKILL)
        for pid in children:
            os.waitpid(pid, 0)
        create_sections()
        found = region.sections()
        assert sorted(found) == sorted(f"s{i}" for i in range(64))
        end = 4160
        for name, info in found.items():
            assert info.size == 64 + int(name[1:]) and info.offset % 64 == 0 and info.offset >= end
            end = info.offset + info.size
        region.close()

"""Static files (G32) with few descriptors, stalled clients and a kernel without openat2."""

import contextlib
import ctypes
import errno
import os
import resource
import struct
from collections.abc import Callable
from pathlib import Path

from tests.gateway.support.http2_frames import RST_STREAM, Client, request
from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.waiting import eventually

DESCRIPTORS = 256


def make_files(root: Path, count: int, size: int) -> None:
    for number in range(count):
        (root / f"{number}.bin").touch()
        os.truncate(root / f"{number}.bin", size)


def open_files(gateway: Gateway) -> int:
    count = 0
    for link in Path(f"/proc/{gateway.worker}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            count += link.readlink().suffix == ".bin"
    return count


def test_stalled_downloads_leave_descriptors_for_others(start_gateway: Callable[..., Gateway], tmp_path: Path) -> None:
    make_files(tmp_path, 301, 500_000)
    gateway = start_gateway(
        f"routes: [{{path: /, static: {tmp_path}}}]",
        limit=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (DESCRIPTORS, DESCRIPTORS)),
    )
    with contextlib.ExitStack() as stack:

        def stall(numbers: list[int]) -> None:
            client = stack.enter_context(Client(gateway.connect(), auto_window=False))
            for number in numbers:
                stream = client.send_request(request(f"/{number}.bin"))
                client.until(lambda frame, stream=stream: frame.stream == stream)  # type: ignore[misc]

        stall([0] * 50)
        assert open_files(gateway) == 1
        for first in range(0, 300, 100):
            stall(list(range(first, first + 100)))
        assert open_files(gateway) < DESCRIPTORS / 2
        assert gateway.request(get("/300.bin")).body == bytes(500_000)
    eventually(lambda: open_files(gateway) == 0)


def block_openat2() -> None:
    """Install a seccomp filter under which openat2 fails with ENOSYS."""
    load_number = 0x20
    jump_if_equal = 0x15
    return_ = 0x06
    openat2 = 437
    fail = 0x50000
    allow = 0x7FFF0000
    program = [
        (load_number, 0, 0, 0),
        (jump_if_equal, 0, 1, openat2),
        (return_, 0, 0, fail | errno.ENOSYS),
        (return_, 0, 0, allow),
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in program))
    set_no_new_privs = 38
    set_seccomp = 22
    filter_mode = 2
    prctl = ctypes.CDLL(None).prctl
    assert prctl(set_no_new_privs, 1, 0, 0, 0) == 0
    assert prctl(set_seccomp, filter_mode, struct.pack("HP", len(program), ctypes.addressof(code))) == 0


def test_no_link_is_followed_without_openat2(start_gateway: Callable[..., Gateway], tmp_path: Path) -> None:
    (tmp_path / "site/sub").mkdir(parents=True)
    for name in ("out", "site/sub/index.html"):
        (tmp_path / name).write_text(name)
    for name, target in {"current": "site", "site/up": "..", "site/outer": "../out", "site/inner": "sub"}.items():
        (tmp_path / name).symlink_to(target)
    os.mkfifo(tmp_path / "site/fifo")
    gateway = start_gateway(f"routes: [{{path: /, static: {tmp_path}/current}}]", limit=block_openat2)
    assert gateway.request(get("/sub/")).body == b"site/sub/index.html"
    assert gateway.request(get("/sub")).status == 301
    for path in ("/up/out", "/outer", "/inner/", "/fifo", "/fifo/a", "/..%2Fout", "/" + "a" * 300):
        assert gateway.request(get(path)).status == 404, path


def test_truncated_file_resets_only_its_own_stream(start_gateway: Callable[..., Gateway], tmp_path: Path) -> None:
    make_files(tmp_path, 2, 1_000_000)
    gateway = start_gateway(f"access_log: '-'\nroutes: [{{path: /, static: {tmp_path}}}]")
    with Client(gateway.connect()) as client:
        stream = client.send_request(request("/0.bin"))
        client.until(lambda frame: frame.stream == stream)
        os.truncate(tmp_path / "0.bin", 10)
        client.until(lambda frame: frame.type == RST_STREAM)
        assert client.get("/1.bin").body == bytes(1_000_000)
    assert gateway.access_of("/0.bin")["error"] == "file_changed"
    assert gateway.metrics()["static_errors_total"] == 1

"""A system clock that a test can set for another process, with libfaketime."""

from pathlib import Path

SLEEP_WORKAROUND = "import select, time\ntime.sleep = lambda seconds: select.select([], [], [], seconds) and None\n"
"""libfaketime 0.9.10 makes the clock_nanosleep call behind time.sleep fail with EINVAL."""


class FakeClock:
    """Pass `environment` to the process. Its monotonic clock is not affected, as when an operator sets the time."""

    def __init__(self, directory: Path, offset_seconds: int = 0) -> None:
        libraries = list(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))
        assert libraries, "libfaketime is not installed; run tools/system-packages test"
        directory.mkdir()
        (directory / "sitecustomize.py").write_text(SLEEP_WORKAROUND)
        self._file = directory / "offset"
        self.environment = {
            "LD_PRELOAD": str(libraries[0]),
            "FAKETIME_TIMESTAMP_FILE": str(self._file),
            "PYTHONPATH": str(directory),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_FORCE_MONOTONIC_FIX": "0",  # Otherwise timed waits return at once, and threads spin.
        }
        self.set(offset_seconds)

    def set(self, offset_seconds: int) -> None:
        """Set the clock to the real time plus the offset."""
        temporary = self._file.with_suffix(".new")
        temporary.write_text(f"{offset_seconds:+d}\n")
        temporary.replace(self._file)

"""Ways to damage the write-ahead log of a stopped store or service."""

from pathlib import Path


def flip_bit_in(directory: Path, marker: bytes) -> Path:
    """Damage the last log record that contains `marker`, and return its segment."""
    for segment in sorted(directory.glob("*.wal"), reverse=True):
        if (offset := segment.read_bytes().rfind(marker)) >= 0:
            with segment.open("r+b") as file:
                file.seek(offset)
                file.write(bytes([marker[0] ^ 1]))
            return segment
    raise AssertionError(f"no log record contains {marker!r}")

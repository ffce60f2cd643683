"""Describes a backup to the operator."""

from pathlib import Path

from fastcore_services.cli.backup.manifest import CONFIG, VAR, Manifest
from fastcore_services.cli.up.layout import DESCRIPTIONS
from fastcore_services.common.runtime.progress import readable_bytes


def summarize(backup: Path, manifest: Manifest) -> str:
    """Return lines that say what the backup holds, and what it does not."""
    size = sum((backup / name).stat().st_size for name in manifest.files)
    files = [*manifest.files_in(VAR), *manifest.files_in(CONFIG)]
    held = [*(DESCRIPTIONS[name] for name in manifest.stores), f"{len(files)} secrets and config files"]
    lines = [f"The backup of {manifest.created} has {readable_bytes(size)}:"]
    lines += [f"  {item}" for item in held]
    lines.append("It does NOT hold:")
    lines += [f"  {item}" for item in manifest.omitted]
    return "\n".join(lines)

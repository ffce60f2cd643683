"""Download the npm packages pinned in modules.json, so that the demos work offline. Needs neither Node.js nor npm."""

import argparse
import contextlib
import http.client
import io
import os
import re
import sys
import tarfile
import tempfile
import urllib.error
import urllib.request
import zlib
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from fastcore._internal import durable
from fastcore_client._shared.exits import FAILED, OK
from fastcore_services.common.process.container_init import run_under_init
from fastcore_services.demo import modules

DEFAULT_REGISTRY = "https://registry.npmjs.org"
TIMEOUT_SECONDS = 10  # Timeout of each connect and each read.
MAX_BYTES = 32 << 20  # Size limit for a tarball and for each file in it.
MARKER = ".fastcore-demo-modules"
"""Marks a directory that this module created and may therefore replace."""
METADATA = re.compile(r"package\.json|(licen[cs]e|copying|notice)[\w.-]*", re.IGNORECASE)


class DownloadError(Exception):
    """The packages could not be fetched, verified or installed."""


def registry_url() -> str:
    """Return the registry that npm would use, without credentials or a trailing slash."""
    urls = [os.environ.get("npm_config_registry"), os.environ.get("NPM_CONFIG_REGISTRY")]  # noqa: SIM112
    for npmrc in (".npmrc", "~/.npmrc"):
        with contextlib.suppress(OSError, RuntimeError):  # RuntimeError: the user has no home directory.
            text = Path(npmrc).expanduser().read_text(errors="replace")
            settings = re.findall(r"""^\s*registry\s*=\s*["']?([^\s"']+)""", text, re.MULTILINE)
            urls += settings[-1:]  # The last line of a file wins.
    url = next(filter(None, urls), DEFAULT_REGISTRY)
    without_credentials = re.sub(r"//[^/]*@", "//", url)
    return without_credentials.rstrip("/")


def fetch_package(registry: str, package: str, pinned: modules.Modules) -> dict[str, bytes]:
    """Download an npm package, and return its scripts, package.json and licenses as {path in node_modules: contents}.

    Raises DownloadError if the download fails or a script does not match its checksum in `pinned`.

    Only regular files with expected names are read, so an archive cannot choose where a file is written.
    """
    _, _, unscoped_name = package.rpartition("/")
    url = f"{registry}/{package}/-/{unscoped_name}-{pinned.versions[package]}.tgz"
    files = {}
    try:
        with urllib.request.urlopen(url, timeout=TIMEOUT_SECONDS) as response:  # noqa: S310
            tarball = response.read(MAX_BYTES)
        with tarfile.open(fileobj=io.BytesIO(tarball), mode="r:gz") as archive:
            for member in archive:
                _, _, name = member.name.partition("/")  # npm puts all files into one top-level directory.
                path = f"{package}/{name}"
                is_needed = path in pinned.integrity or METADATA.fullmatch(name)
                if not is_needed or not member.isfile():
                    continue
                if file := archive.extractfile(member):
                    files[path] = file.read(MAX_BYTES)
    except (OSError, ValueError, EOFError, http.client.HTTPException, tarfile.TarError, zlib.error) as error:
        if isinstance(error, urllib.error.HTTPError):
            error.close()
        raise DownloadError(f"{url}: {error}") from None
    for path, expected in pinned.integrity.items():
        if path.startswith(f"{package}/") and modules.checksum(files.get(path, b"")) != expected:
            raise DownloadError(f"{url}: {path} is missing or does not match its checksum in modules.json")
    return files


def install(directory: Path) -> None:
    """Download all packages into a staging directory, then rename it to `directory`.

    Raises:
        DownloadError: A package is unavailable or corrupt, or `directory` contains files from another source.
        OSError: The directory cannot be written.
    """
    if directory.exists() and any(directory.iterdir()) and not (directory / MARKER).exists():
        raise DownloadError(f"refusing to replace {directory}: it contains files that this command did not download")
    pinned = modules.pinned()
    registry = registry_url()
    durable.make_directory(directory.parent, 0o777)
    with (
        tempfile.TemporaryDirectory(prefix=f".{directory.name}-", dir=directory.parent) as temporary,
        # Download all packages concurrently, so that an unreachable registry costs only one timeout.
        ThreadPoolExecutor(len(pinned.versions)) as pool,
    ):
        staging = Path(temporary, "new")
        for files in pool.map(lambda package: fetch_package(registry, package, pinned), pinned.versions):
            for path, data in files.items():
                (staging / path).parent.mkdir(parents=True, exist_ok=True)
                durable.write(staging / path, data, 0o666)
        if not modules.is_current(staging):
            raise DownloadError(
                f"a package.json downloaded from {registry} does not match the version pinned in modules.json"
            )
        for parent in staging.glob("**/"):
            durable.sync(parent)
        durable.write(staging / MARKER, b"", 0o666)
        # Any previous installation moves into the temporary directory, and is deleted with it.
        with contextlib.suppress(FileNotFoundError):
            directory.rename(Path(temporary, "old"))
        durable.rename(staging, directory)


def main(argv: Sequence[str] | None = None) -> int:
    """Install the demos' npm packages unless the pinned versions are already installed. Return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m fastcore_services.demo.download", description=__doc__)
    parser.add_argument(
        "--modules",
        metavar="DIR",
        type=Path,
        default=os.environ.get("FASTCORE_DEMO_MODULES") or modules.default_directory(),
        help="directory in which to install the packages (environment FASTCORE_DEMO_MODULES, or %(default)s)",
    )
    directory = parser.parse_args(argv).modules.resolve()
    if modules.is_current(directory):
        return OK
    try:
        install(directory)
    except (DownloadError, OSError) as error:
        print(f"warning: the demos will need a CDN; their npm packages were not installed: {error}", file=sys.stderr)
        return FAILED
    print(f"Installed the demos' npm packages in {directory}")
    return OK


if __name__ == "__main__":
    run_under_init()
    sys.exit(main())

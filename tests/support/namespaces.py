"""Running a program in its own network and mount namespaces, as the chaos tests do to inject faults."""

import os
import subprocess

import pytest

UNSHARE = ["unshare", "--net", "--mount"]
if os.geteuid() != 0:
    UNSHARE += ["--user", "--map-current-user", "--keep-caps"]


def require_namespaces() -> None:
    """Skip the calling test if the user is not root and the system does not allow unprivileged user namespaces."""
    if os.geteuid() != 0:
        probe = subprocess.run([*UNSHARE, "ip", "link", "set", "lo", "up"], capture_output=True, text=True)
        if probe.returncode != 0:
            pytest.skip(f"needs root or unprivileged user namespaces: {probe.stderr.strip()}")

"""HTTP Basic authentication (RFC 7617)."""

import base64
import logging

import gevent
from gevent import subprocess

from fastcore._internal.jwt import CredentialError
from fastcore_services.common.process.helper_process import HelperProcess
from fastcore_services.common.runtime.budget import Permits
from fastcore_services.gateway.auth.verification import NEVER, Identity
from fastcore_services.gateway.config.basic_auth import BasicAuth

log = logging.getLogger("fastcore.gateway")

PASSWORD_BYTES_MAX = 256  # The limit of htpasswd. The cost of SHA-crypt grows with the square of the length.
HASH_SECONDS = 60.0


class PasswordHasher:
    """The helper process that hashes one worker's passwords. It starts on first use. A caller must hold its permit."""

    def __init__(self) -> None:
        self.permits = Permits(1)
        self._process: HelperProcess | None = None
        self._is_stopped = False

    def matches(self, password: bytes, hashed: str | None, decoys: list[str]) -> bool:
        """Return whether `password` matches `hashed`. If it does not, also spend the time that `decoys` take.

        Raises:
            CredentialError: The helper process and its replacement both failed.
        """
        for _ in range(2):  # The second attempt starts a new helper process.
            try:
                with gevent.Timeout(HASH_SECONDS, TimeoutError(f"it did not respond within {HASH_SECONDS:g} s")):
                    return self._call([password.hex(), hashed, decoys])
            except OSError as error:
                if self._is_stopped:
                    break
                log.error("the process that verifies passwords failed and will be restarted: %s", error)
                process = self._process
                self._process = None
                if process is not None:
                    process.stop()
                    process.stdout.close()
        raise CredentialError("unavailable")

    def stop(self) -> None:
        self._is_stopped = True
        if self._process is not None:
            self._process.kill()

    def _call(self, request: object) -> bool:
        """Send a request to the helper, starting it if necessary, and return whether the password matched."""
        if self._process is None:
            # A separate process group keeps Ctrl-C from ending the helper while the worker drains.
            self._process = HelperProcess(f"{__package__}.password_hashes", stdout=subprocess.PIPE, process_group=0)
        self._process.send_settings(request)
        reply: bytes = self._process.stdout.readline()
        if reply not in (b"true\n", b"false\n"):
            raise OSError("it exited or sent an invalid reply")
        return reply == b"true\n"


class BasicVerifier:
    """Verifies user names and passwords.

    Every rejection computes one hash of each cost class in use, so its duration does not reveal which users exist.
    """

    def __init__(self, settings: BasicAuth, hasher: PasswordHasher):
        self._hashes = settings._hashes
        self._hasher = hasher
        self._decoys = dict(self._hashes.values())

    def verify(self, credential: bytes, now: float) -> Identity:
        user, password = parse_basic(credential)
        own_class, hashed = self._hashes.get(user, (None, None))
        decoys = [decoy for cost_class, decoy in self._decoys.items() if cost_class != own_class]
        if not user or not self._hasher.matches(password, hashed, decoys):
            raise CredentialError("password")
        return Identity(user, frozenset(), {"sub": user}, NEVER)


def parse_basic(credential: bytes) -> tuple[str, bytes]:
    """Return the user name and password in a Basic credential. Both are empty if it is malformed."""
    try:
        padded = credential + b"=" * (-len(credential) % 4)  # Accept base64 without its padding.
        user, password = base64.b64decode(padded, validate=True).split(b":", 1)
        if len(password) <= PASSWORD_BYTES_MAX and b"\0" not in password:
            return user.decode(), password
    except ValueError:
        pass
    return "", b""

"""The TLS context of a listener, reloaded when its files change."""

import logging
import os
from collections.abc import Sequence
from typing import Any

import gevent

from fastcore._internal.tls import ServerContext
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region
from fastcore_services.common.config.referenced_files import describe_error, file_version, syncing_reads
from fastcore_services.common.config.tls import Tls
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.threads import in_thread

log = logging.getLogger("fastcore")

SECRET_BYTES = 32
CHECK_SECONDS = 1
HTTP1 = ("http/1.1", "http/1.0")


class TlsWatcher:
    """Owns a listener's TLS `context`, and reloads it when its certificate, key or CA files change.

    Established connections keep their certificate.

    Args:
        region: The shared memory that holds the session ticket secret.
        name: The setting's name, for the log. Listeners with different names do not resume each other's sessions.
        protocols: The ALPN protocols, in order of preference.

    Raises:
        OSError, ValueError: The files cannot be used.
    """

    def __init__(self, settings: Tls, region: Region, name: str = "tls", protocols: Sequence[str] = ()):
        self.settings = settings
        self._name = name
        self._protocols = protocols
        self._secret = _ticket_secret(region, name)
        self.failing = False
        """Whether the last attempt to reload failed."""
        self._versions = self._file_versions()
        arguments = self._read(settings)
        self.context = ServerContext(**arguments)
        self.loaded(settings, arguments)
        self._greenlet = background.spawn(self._watch)

    def stop(self) -> None:
        self._greenlet.kill(block=False)

    def follow(self, settings: Tls) -> None:
        """Apply new TLS `settings` to future connections. If loading them fails, log it and keep the old settings."""
        if settings != self.settings:
            before = self.settings
            self.settings = settings
            if not self._reload():
                self.settings = before

    def loaded(self, settings: Tls, arguments: dict[str, Any]) -> None:
        """Do nothing. Subclasses override this to be notified whenever the certificates have been loaded.

        `arguments` are the keyword arguments that were passed to `ServerContext`.
        """

    @syncing_reads()
    def _read(self, settings: Tls) -> dict[str, Any]:
        secret = self._secret if settings.issues_session_tickets() else None
        return {**settings.context_settings(), "alpn": self._protocols, "ticket_secret": secret}

    def _file_versions(self) -> list[object]:
        return [file_version(file) for file in self.settings.files()]

    def _watch(self) -> None:
        """Poll the files, and reload the certificates when one has changed. This never returns."""
        while True:
            gevent.sleep(CHECK_SECONDS)
            versions = in_thread(self._file_versions)
            # Retry a failed reload even if the files are unchanged, because its cause may have been wrong permissions
            # or a lack of file descriptors.
            if versions != self._versions or self.failing:
                changed = versions != self._versions
                self._versions = versions
                self._reload(quiet=not changed)

    def _reload(self, quiet: bool = False) -> bool:
        """Load the files into the context. Return False if that fails, which is logged unless `quiet` is set."""
        settings = self.settings
        try:
            arguments = in_thread(self._read, settings)
            # Discard the certificates if the TLS settings changed while they were being read. The code that changed the
            # settings loads the new certificates itself.
            if settings is not self.settings:
                return True
            self.context.replace(**arguments)
            self.loaded(settings, arguments)
        except (OSError, ValueError) as error:
            if not quiet:
                log.error(
                    "%s: cannot reload the TLS certificates: %s; the previous certificates stay in use",
                    self._name,
                    describe_error(error),
                )
            self.failing = True
            return False
        self.failing = False
        log.info("%s: reloaded the certificates", self._name)
        return True


def watched_context(
    settings: Tls | None, region: Region, name: str = "tls", protocols: Sequence[str] = ()
) -> ServerContext | None:
    """Return a server TLS context that reloads when its files change, or None if `settings` is None."""
    return None if settings is None else TlsWatcher(settings, region, name, protocols).context


def control_context(settings: Tls | None, region: Region) -> ServerContext | None:
    """Return a control plane's TLS context, which reloads when its files change, or None without `control_tls`."""
    return watched_context(settings, region, "control_tls", HTTP1)


def _ticket_secret(region: Region, name: str) -> bytes:
    """Return the session ticket secret of listener `name`. All workers share it, also across a USR2 upgrade."""
    table = SharedCache(region, section="tls", capacity=1 << 18, tag_slots=1, shards=1)
    table.add(name.encode(), os.urandom(SECRET_BYTES))
    secret = table.get(name.encode())
    assert secret is not None
    return secret

"""A remote JWK Set that is refreshed periodically, and on demand when a token has an unknown key ID.

Each worker has one instance per provider. Only one fetch runs at a time, and fetches are rate-limited regardless of the
tokens received. After a failed fetch the last valid set stays in use, so an issuer outage does not lock users out.
A valid set without a usable key is no outage: the issuer has withdrawn them all.
"""

import logging
import time
from collections.abc import Callable, Iterable

import gevent

from fastcore._internal.jwt import Key, KeySet
from fastcore_services.common.jwt.issuer_http import Fetch
from fastcore_services.common.runtime import background

log = logging.getLogger("fastcore.jwt")

Parse = Callable[[bytes], tuple[list[Key], list[str]]]


class RemoteKeys:
    """A cached copy of an issuer's JWK Set.

    Args:
        refresh: Seconds between periodic fetches.
        interval: Minimum number of seconds between any two fetches.
        static: Keys from the settings, which become part of every set.
        on_fetch: Called after each fetch with `current`, before any token is verified with it.

    Attributes:
        current: The last valid set, or None before the first successful fetch.
    """

    def __init__(
        self,
        name: str,
        fetch: Fetch,
        parse: Parse,
        *,
        refresh: float,
        interval: float,
        static: Iterable[Key] = (),
        on_fetch: Callable[[KeySet | None], None] = lambda keys: None,
        clock: Callable[[], float] = time.monotonic,
    ):
        self.name = name
        self.current: KeySet | None = None
        self.error = ""
        self.fetches = 0
        self.failures = 0
        self.fetched: float | None = None
        """The time of the last successful fetch, according to `clock`."""
        self._fetch = fetch
        self._parse = parse
        self._static = tuple(static)
        self._on_fetch = on_fetch
        self._clock = clock
        self._refresh = refresh
        self._interval = interval
        self._last_attempt: float | None = None
        self._in_flight: gevent.Greenlet[[], None] | None = None
        self._loop: gevent.Greenlet[[], None] | None = None

    def start(self) -> None:
        """Start a background greenlet that periodically downloads the issuer's JWK Set."""
        self._loop = background.spawn(self._run)

    def stop(self) -> None:
        """Stop refreshing, and cancel any fetch in progress."""
        for greenlet in (self._loop, self._in_flight):
            if greenlet is not None:
                greenlet.kill(block=False)

    def would_fetch(self) -> bool:
        """Return whether a JWK Set download is in progress, or enough time has passed for `fetch` to start another."""
        return (
            self._in_flight is not None
            or self._last_attempt is None
            or self._clock() - self._last_attempt >= self._interval
        )

    def fetch(self) -> bool:
        """Download the issuer's JWK Set, or wait for the download in progress. A failure is stored in `self.error`.

        Returns:
            False if nothing was fetched because the previous attempt was less than `interval` seconds ago.
        """
        if self._in_flight is None:
            if not self.would_fetch():
                return False
            self._last_attempt = self._clock()
            self._in_flight = gevent.spawn(self._fetch_once)
        self._in_flight.join()
        return True

    def _run(self) -> None:
        while True:
            self.fetch()
            # After a failed fetch, retry sooner than usual, because new tokens may need a key that is not cached.
            seconds = self._interval if self.error else max(self._refresh, self._interval)
            gevent.sleep(seconds)

    def _fetch_once(self) -> None:
        """Download and parse the set, and record the outcome. Only the first of consecutive failures is logged."""
        self.fetches += 1
        try:
            keys, skipped = self._parse(self._fetch())
            # Even a set without a usable key replaces the old one, because the issuer has withdrawn those keys.
            self.current = KeySet([*self._static, *keys])
            if not keys:
                reasons = "".join(f"; {reason}" for reason in skipped[:3])
                raise ValueError(f"the JWK Set has no usable key{reasons}")
        except Exception as error:
            self.failures += 1
            if not self.error:
                log.error("auth provider %s: cannot fetch jwks_url (%s), so %s", self.name, error, self._consequence())
            self.error = str(error) or type(error).__name__
        else:
            if self.error:
                log.warning("auth provider %s: keys can be fetched again", self.name)
            for reason in skipped:
                log.debug("auth provider %s: skipped %s", self.name, reason)
            self.error = ""
            self.fetched = self._clock()
        finally:
            self._in_flight = None
        self._on_fetch(self.current)

    def _consequence(self) -> str:
        has_keys = self.current is not None and len(self.current.keys) > len(self._static)
        return "the previous keys stay in use" if has_keys else "none of the issuer's keys is available"

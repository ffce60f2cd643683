"""Keeps the exceptions of the web process for the console, and finds their requests for the log."""

import argparse
import collections
import logging
import os
from collections.abc import Sequence
from pathlib import Path

import msgspec

from fastcore_client._shared.exits import CommandError
from fastcore_client._shared.masking import mask_secrets
from fastcore_client._shared.units import Address
from fastcore_services.cli.control_client import ControlClient
from fastcore_services.common.config.user import account_of
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.statistics.app_exceptions import AppException, ExceptionFile, Match, match_requests
from fastcore_services.gateway.statistics.recent_requests import KEPT, RecentRequest

WEB_UPSTREAM = "web"
GATEWAY_SECONDS = 0.5  # The supervisor relays no output while it waits for the gateway.
MESSAGE_LENGTH_MAX = 2000
TRACEBACK_LENGTH_MAX = 32_000

log = logging.getLogger("fastcore")


class ExceptionLog:
    """The last KEPT exceptions of the process that `gateway` knows by the address `web`. They are shared in `file`."""

    def __init__(self, file: Path, gateway: Gateway, web: Address):
        self._file = file
        self._gateway = gateway
        self._account = account_of(dict(gateway))
        names = [name for name, each in gateway.upstreams.items() if web in (target.address for target in each.targets)]
        self._upstreams = names or [WEB_UPSTREAM]  # `gateway` lacks the generated settings.
        self._exceptions = collections.deque[AppException](maxlen=KEPT)
        self._is_saved = False
        self.save()

    def add(self, time: float, message: str, traceback: str) -> AppException:
        """Keep an exception that arrived at the Unix time `time`, and return it."""
        if len(traceback) > TRACEBACK_LENGTH_MAX:
            traceback = f"[The start is omitted; the log has it.]\n{traceback[-TRACEBACK_LENGTH_MAX:]}"
        exception = AppException(time, mask_secrets(message[:MESSAGE_LENGTH_MAX]), mask_secrets(traceback))
        self._exceptions.append(exception)
        self._is_saved = False
        return exception

    def save(self) -> None:
        """Share the new exceptions with the gateway, whose user alone can read them. A failure is only logged."""
        if self._is_saved:
            return
        self._is_saved = True
        draft = self._file.with_suffix(".new")
        try:
            # Not durable: the file is removed when `fastcore up` ends.
            with open(draft, "wb", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
                if self._account is not None:
                    os.fchown(file.fileno(), self._account.uid, self._account.gid)
                file.write(msgspec.msgpack.encode(ExceptionFile(self._upstreams, list(self._exceptions))))
            draft.replace(self._file)
        except OSError as error:
            log.error("cannot pass the application's exceptions to the console: %s", error)

    def find_requests(self, exceptions: Sequence[AppException]) -> list[Match]:
        """Return the match of each of `exceptions`, which `add` has returned."""
        # In a flood, some are no longer among the kept ones.
        known = sorted({*exceptions, *self._exceptions}, key=lambda exception: exception.time)
        matches = match_requests(ExceptionFile(self._upstreams, known), self._fetch_failed_requests())
        by_exception = dict(zip(known, matches, strict=True))
        return [by_exception[exception] for exception in exceptions]

    def _fetch_failed_requests(self) -> list[RecentRequest]:
        try:
            client = ControlClient(self._gateway, argparse.Namespace(tls=False, ca=None, cert=None), "gateway")
            with client.open("GET", "/requests/failed", timeout=GATEWAY_SECONDS) as body:
                return msgspec.json.decode(body.read(), type=list[RecentRequest])
        except CommandError, OSError, ValueError:
            return []

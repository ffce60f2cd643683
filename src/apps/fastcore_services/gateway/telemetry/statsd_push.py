"""Pushes the metrics of all workers to statsd."""

import logging

import gevent

from fastcore.metrics import Metrics
from fastcore.metrics.statsd import Flusher
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.gateway.config.statsd import Statsd

log = logging.getLogger("fastcore.gateway")


class StatsdPush:
    """Sends the gateway's metrics to statsd periodically. One elected worker sends them on behalf of all workers."""

    def __init__(self, settings: Statsd, metrics: Metrics):
        address = settings.address
        self._seconds = settings.interval / 1000
        self._flusher = Flusher(
            metrics, host=address.host, port=address.port, prefix=settings.prefix, ipv6=":" in address.host
        )
        self._failed = ""
        self._greenlet = background.spawn(self._run)

    def stop(self) -> None:
        self._greenlet.kill(block=False)

    def _run(self) -> None:
        while True:
            gevent.sleep(self._seconds)
            failed = ""
            try:
                in_thread(self._flusher.flush)
            except OSError as error:
                failed = error.strerror or str(error)
            if failed and failed != self._failed:
                log.error("statsd: failed to send metrics: %s", failed)
            self._failed = failed

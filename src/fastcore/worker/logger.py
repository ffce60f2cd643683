"""Makes gunicorn log in the format of the services: `gunicorn --logger-class fastcore.worker.Logger`."""

import logging

from gunicorn import glogging
from gunicorn.config import Config

from fastcore._internal import logformat


class Logger(glogging.Logger):  # type: ignore[misc]
    """gunicorn's logger, with the error log in the format that the variable FASTCORE_LOG_FORMAT selects."""

    def setup(self, cfg: Config) -> None:
        super().setup(cfg)
        logformat.set_format("auto")
        use_formatter(self)


def use_formatter(logger: glogging.Logger) -> None:
    """Apply fastcore's format to gunicorn's error log. Syslog and the handlers from `--log-config` keep theirs."""
    for handler in logger.error_log.handlers:
        if isinstance(handler, logging.StreamHandler) and getattr(handler, "_gunicorn", False):
            handler.setFormatter(logformat.FORMATTER)

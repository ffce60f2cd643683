"""Runs one of the four services in the foreground."""

import itertools
import logging
import os
from typing import Any

from fastcore import logformat, logstream
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.common.config.service_settings import Flags
from fastcore_services.common.runtime import listeners, process_log
from fastcore_services.common.runtime.exits import OK
from fastcore_services.common.runtime.gunicorn_app import ServiceApplication
from fastcore_services.common.runtime.service_descriptor import Launch, ServiceDescriptor


def run_service(service: ServiceDescriptor[Any], file: str | None, flags: Flags) -> int:
    """Run `service` until it is stopped. Raises CommandError if its settings are wrong or an address is taken."""
    process_log.install()
    file = file or os.environ.get(service.config_variable)
    launches = (Launch(file, flags, is_reload=number > 0) for number in itertools.count())
    with translate_settings_errors():
        loaded = service.load_settings(file, flags)
        settings: Any = loaded.settings
        logformat.configure(settings.log_level, settings.log_format)
        if not listeners.is_inherited():
            listeners.probe(service.addresses(settings))
        application = ServiceApplication(lambda: service.plan(next(launches)), single_worker=service.single_worker)
    logstream.install()
    for warning in loaded.warnings:
        logging.getLogger("fastcore").warning("%s", warning)
    application.run()
    return OK

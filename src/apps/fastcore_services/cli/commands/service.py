"""Runs one of the four services in the foreground."""

import itertools
import os
from typing import Any

from fastcore import logstream
from fastcore_services.common.config import masking
from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.config.service_settings import Flags
from fastcore_services.common.config.settings_file import FileError, file_error
from fastcore_services.common.runtime import listeners
from fastcore_services.common.runtime.exits import CONFIG, OK, CommandError
from fastcore_services.common.runtime.gunicorn_app import ServiceApplication
from fastcore_services.common.runtime.service_descriptor import Launch, ServiceDescriptor


def run_service(service: ServiceDescriptor[Any], file: str | None, flags: Flags) -> int:
    """Run `service` until it is stopped. Raises CommandError if its settings are wrong or an address is taken."""
    masking.mask_logs()
    masking.mask_greenlet_errors()
    file = file or os.environ.get(service.config_variable)
    launches = (Launch(file, flags, is_reload=number > 0) for number in itertools.count())
    try:
        loaded = service.load_settings(file, flags)
        if not listeners.is_inherited():
            listeners.probe(service.addresses(loaded.settings))
        application = ServiceApplication(lambda: service.plan(next(launches)), single_worker=service.single_worker)
    except FileError as error:
        raise file_error(error) from None
    except InvalidSettingsError as error:
        raise CommandError(str(error), CONFIG) from None
    logstream.install()
    for warning in loaded.warnings:
        print(f"warning: {warning}", flush=True)
    application.run()
    return OK

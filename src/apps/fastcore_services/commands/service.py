"""Runs one of the four services in the foreground."""

import itertools
import os
from typing import Any

from fastcore import logstream
from fastcore_services import listening, masking
from fastcore_services.exits import CONFIG, OK, CommandError
from fastcore_services.gunicorn_app import ServiceApplication
from fastcore_services.readable import file_error
from fastcore_services.service_descriptor import Launch, ServiceDescriptor
from fastcore_services.service_settings import Flags
from fastcore_services.settings import InvalidSettings
from fastcore_services.settings_file import FileError


def run_service(service: ServiceDescriptor[Any], file: str | None, flags: Flags) -> int:
    """Run `service` until it is stopped. Raises CommandError if its settings are wrong or an address is taken."""
    masking.mask_logs()
    masking.mask_greenlet_errors()
    file = file or os.environ.get(service.config_variable)
    launches = (Launch(file, flags, is_reload=number > 0) for number in itertools.count())
    try:
        loaded = service.load_settings(file, flags)
        if not listening.is_inherited():
            listening.probe(service.addresses(loaded.settings))
        application = ServiceApplication(lambda: service.plan(next(launches)), single_worker=service.single_worker)
    except FileError as error:
        raise file_error(error) from None
    except InvalidSettings as error:
        raise CommandError(str(error), CONFIG) from None
    logstream.install()
    for warning in loaded.warnings:
        print(f"warning: {warning}", flush=True)
    application.run()
    return OK

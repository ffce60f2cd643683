"""`fastcore realtime`: the real-time backend in the foreground."""

import argparse
import os

from fastcore_services import listening
from fastcore_services.commands.common import add_service_flags, command, flags
from fastcore_services.exits import CONFIG, OK, CommandError
from fastcore_services.gunicorn_app import ServiceApplication
from fastcore_services.readable import file_error
from fastcore_services.realtime.config import CONFIG_VARIABLE, checked
from fastcore_services.realtime.serving import plan
from fastcore_services.settings import InvalidSettings
from fastcore_services.settings_file import FileError

EXAMPLES = """\
  fastcore realtime -c realtime.yaml               clients connect to ws://127.0.0.1:8000/connection/websocket
  fastcore realtime -c realtime.yaml --listen :8000    also those of other machines
  fastcore check -c realtime.yaml --service realtime   is the file right?

  curl -H "X-API-Key: $KEY" --json '{"channel":"news","data":{"text":"hi"}}' 127.0.0.1:8000/api/publish
  kill -HUP <pid>                                  read the settings again; clients come back to the new workers
  kill -TERM <pid>                                 send clients away little by little, and stop"""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    parser = command(subparsers, "realtime", "Run the real-time backend, for clients of Centrifugo.", EXAMPLES)
    add_service_flags(parser, CONFIG_VARIABLE)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    file = arguments.config or os.environ.get(CONFIG_VARIABLE)
    given = dict(flags(arguments))
    try:
        settings = checked(file, given).settings
        if not listening.is_inherited() and settings is not None:
            listening.probe((*settings.listen, settings.control))
        application = ServiceApplication(lambda: plan(file, given))
    except FileError as error:
        raise file_error(error) from None
    except InvalidSettings as error:
        raise CommandError(str(error), CONFIG) from None
    application.run()
    return OK

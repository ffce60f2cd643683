"""Rejects the flags with which `fastcore up` used to import the application, and shows what replaces them."""

import argparse
import shlex

from fastcore_client._shared.exits import USAGE, CommandError

VALUE_FLAGS = "--app", "--app-workers", "--app-worker-class", "--worker"


def add_removed_flags(parser: argparse.ArgumentParser) -> None:
    """Register the flags without listing them. argparse would take --worker for an abbreviation of --workers."""
    for flag in VALUE_FLAGS:
        parser.add_argument(flag, help=argparse.SUPPRESS)
    parser.add_argument("--no-worker", action="store_true", help=argparse.SUPPRESS)


def reject_removed_flags(arguments: argparse.Namespace) -> None:
    """Raise CommandError with the equivalent commands if one of the flags is given."""
    given = [flag for flag in (*VALUE_FLAGS, "--no-worker") if getattr(arguments, flag[2:].replace("-", "_"))]
    if not given:
        return
    app = arguments.app or "MODULE:APP"
    workers = [f"--workers={arguments.app_workers}"] if arguments.app_workers else []
    concurrency = f"--worker-class={arguments.app_worker_class}" if arguments.app_worker_class else "--threads=64"
    gunicorn = shlex.join(["gunicorn", *workers, concurrency, app])
    uvicorn = shlex.join(["uvicorn", *workers, app])
    lines = [
        f"{', '.join(given)}: no longer supported, because production now runs your own commands. "
        "Activate your project's environment, and run one of:",
        f"  fastcore up --production -- {gunicorn}    # WSGI",
        f"  fastcore up --production -- {uvicorn}    # ASGI",
    ]
    if not arguments.no_worker:
        lines += [
            "With a task worker, run `fastcore up --production` with this Procfile:",
            f"  web: {gunicorn}",
            f"  worker: fastcore-client worker {arguments.worker or 'MODULE:APP'}",
            "For Django, the last line is `worker: python manage.py fastcore_worker`, and `--static /static/=DIR` "
            "serves STATIC_ROOT.",
        ]
    raise CommandError("\n".join(lines), USAGE)

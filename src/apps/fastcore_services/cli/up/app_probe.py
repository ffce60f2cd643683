"""Imports the user's application in a separate process, and reports what `fastcore up` needs to run it.

`python -m fastcore_services.cli.up.app_probe FD APP` writes an `AppInfo` as JSON to the file descriptor FD.
"""

import contextlib
import inspect
import json
import os
import sys
import traceback
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from gunicorn.errors import AppImportError

from fastcore._internal import durable
from fastcore_client._shared.auto_instrumentation import SDK_MODULE
from fastcore_services.cli.up.app_server import AppServer, django_settings
from fastcore_services.cli.up.app_tasks import find_task_apps

DJANGO_TASKS = "fastcore_client.django"
# The subdirectories of MEDIA_ROOT that Wagtail links to directly.
WAGTAIL_PUBLIC = "images", "original_images", "avatar_images"


@dataclass(slots=True)
class AppInfo:
    """What is known about an application. The keys of `static` and `media` are URL prefixes that end with a slash."""

    error: str = ""
    """Why the application could not be imported."""
    interface: str = "wsgi"
    is_django: bool = False
    is_preloaded: bool = False
    """Whether gunicorn's master process imports the application, so that its workers cannot load new code."""
    directory: str | None = None
    """The application's working directory, which gunicorn's `chdir` may change."""
    graceful_seconds: float = 0
    """How long gunicorn waits for requests when it stops."""
    has_otel_sdk: bool = False
    """Whether the application sets up OpenTelemetry itself."""
    task_apps: list[str] = field(default_factory=list)
    """The `MODULE:APP` of each task App that the application has imported."""
    environment: dict[str, str] = field(default_factory=dict)
    """The variables that the worker needs to load the same project, such as DJANGO_SETTINGS_MODULE."""
    static: dict[str, str] = field(default_factory=dict)
    """Directories of trusted files."""
    media: dict[str, str | None] = field(default_factory=dict)
    """Directories of uploaded files. None leaves the prefix to the application."""
    private: list[str] = field(default_factory=list)
    """URL prefixes that nobody may request."""
    warnings: list[str] = field(default_factory=list)


def probe() -> AppInfo:
    """Import the application that the command line names, with the user's gunicorn settings."""
    original_environment = dict(os.environ)
    original_path = list(sys.path)
    # gunicorn's `chdir` would change the meaning of relative entries.
    python_path = os.environ.get("PYTHONPATH", "").split(os.pathsep)
    inherited = [str(Path(entry).absolute()) for entry in python_path if entry]
    server = AppServer("wsgi")
    if server.cfg.is_ssl:
        return AppInfo(error="gunicorn's certfile and keyfile must not be set; configure TLS on the gateway instead")
    os.environ.update(server.cfg.env)
    configured_path = (server.cfg.pythonpath or "").split(",")
    sys.path[:0] = [str(Path(entry).resolve()) for entry in configured_path if entry]
    app = server.load_wsgiapp()
    info = AppInfo(interface="asgi" if _is_asgi(app) else "wsgi", task_apps=sorted(find_task_apps()))
    if info.interface == "wsgi" and _is_factory(app):
        return AppInfo(error=f"It is not a WSGI or ASGI application. If it is a factory, pass '{server.app_uri}()'.")
    info.is_preloaded = server.cfg.preload_app
    info.graceful_seconds = server.cfg.graceful_timeout
    info.directory = server.cfg.chdir
    info.has_otel_sdk = SDK_MODULE in sys.modules
    if (settings := django_settings()) is not None:
        _inspect_django(settings, info)
    # The task worker needs the variables and the import paths that loading the application has added.
    info.environment = dict(os.environ.items() - original_environment.items())
    added = [entry for entry in map(str, sys.path) if entry not in original_path]
    info.environment["PYTHONPATH"] = os.pathsep.join([*added, *inherited])
    return info


def _is_asgi(app: Any) -> bool:
    """Guess whether `app` is an ASGI application: it is a coroutine function, or takes `scope` first."""
    if inspect.iscoroutinefunction(app) or inspect.iscoroutinefunction(app.__call__):
        return True
    # Middleware may be a plain function that returns a coroutine.
    function = app if inspect.isroutine(app) else app.__call__
    try:
        parameters = list(inspect.signature(function).parameters)
    except ValueError:
        return False
    return parameters[:1] == ["scope"]


def _is_factory(app: Any) -> bool:
    """Return whether `app` is a function that cannot be called with a request."""
    try:
        inspect.signature(app, follow_wrapped=False).bind("environ", "start_response")
    except TypeError:
        return inspect.isfunction(app)
    except ValueError:  # It has no signature to inspect.
        pass
    return False


def _inspect_django(settings: Any, info: AppInfo) -> None:
    """Add the task App and the static and media directories of a Django project to `info`."""
    from django.apps import apps

    info.is_django = True
    if apps.is_installed(DJANGO_TASKS):
        info.task_apps = [f"{DJANGO_TASKS}:app"]
    media_root = Path(settings.MEDIA_ROOT).resolve() if settings.MEDIA_ROOT else None
    if _is_local_prefix(settings.STATIC_URL):
        static_root = Path(settings.STATIC_ROOT).resolve() if settings.STATIC_ROOT else None
        if static_root and media_root and media_root.is_relative_to(static_root):
            info.warnings.append("the gateway does not serve STATIC_ROOT, because it contains MEDIA_ROOT")
        elif static_root:
            info.static[settings.STATIC_URL] = str(static_root)
        if not settings.DEBUG and not (static_root and static_root.is_dir()):
            info.warnings.append("static files are missing: set STATIC_ROOT and run `manage.py collectstatic`")
    if media_root is None:
        return
    media_prefix = settings.MEDIA_URL
    if not _is_local_prefix(media_prefix):
        return
    # Only the application knows which uploads are public, so the gateway serves none that it is not sure about.
    info.media[media_prefix] = None
    if apps.is_installed("wagtail"):
        for name in WAGTAIL_PUBLIC:
            info.media[f"{media_prefix}{name}/"] = str(media_root / name)
            # The gateway would warn about each directory that no upload has created yet.
            with contextlib.suppress(OSError):
                durable.make_directory(media_root / name, settings.FILE_UPLOAD_DIRECTORY_PERMISSIONS or 0o777)
        if getattr(settings, "WAGTAILDOCS_SERVE_METHOD", None) in ("direct", "redirect"):
            info.media[f"{media_prefix}documents/"] = str(media_root / "documents")
        else:
            # Wagtail checks permissions at /documents/, but its DEBUG view would also serve the files here.
            info.private.append(f"{media_prefix}documents/")


def _is_local_prefix(url: str | None) -> bool:
    return url is not None and url != "/" and url.startswith("/") and not url.startswith("//")


def _describe(error: BaseException) -> str:
    """Return the traceback of `error` from the first frame of the user's code, or only its message if it has none."""
    if isinstance(error, AppImportError):
        return str(error)
    trace = error.__traceback__
    while trace:
        module = trace.tb_frame.f_globals.get("__name__", "")
        if not module.startswith(("__main__", "gunicorn.", "importlib")):
            break
        trace = trace.tb_next
    return "".join(traceback.format_exception(type(error), error, trace)).rstrip()


def main() -> None:
    """Write the report and exit, without waiting for threads that the application has started."""
    report_fd = int(sys.argv.pop(1))  # It is removed, because gunicorn parses the remaining arguments.
    with os.fdopen(report_fd, "w") as report:
        try:
            info = probe()
        except (Exception, SystemExit) as error:
            info = AppInfo(error=_describe(error))
        json.dump(asdict(info), report)
    os._exit(0)


if __name__ == "__main__":
    main()

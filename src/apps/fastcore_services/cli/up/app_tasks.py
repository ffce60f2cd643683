"""Finds the task App of the user's application. A worker loads it as the attribute `app` of this module.

The worker imports the whole application, because no single module need import all the modules that define tasks.
"""

import os
import sys
from typing import Any

from gunicorn.util import import_app

TARGET = f"{__name__}:app"
APPLICATION_VARIABLE = "FASTCORE_UP_APPLICATION"


def find_task_apps() -> dict[str, Any]:
    """Return each task App that has been imported, by its `MODULE:APP`."""
    if "fastcore_client.app" not in sys.modules:
        return {}
    from fastcore_client import App

    # A module is moved to the end of `sys.modules` when its import finishes. The last module that has an App is
    # therefore the most likely one to import the modules that add tasks to it.
    found = {}
    for module_name, module in list(sys.modules.items()):
        package, _, _ = module_name.partition(".")
        if package in ("fastcore", "fastcore_client"):
            continue
        for name, value in list(getattr(module, "__dict__", {}).items()):
            # `isinstance` would read `__class__`, which evaluates lazy objects.
            if issubclass(type(value), App):
                # Keyed by identity, a later name for the same App replaces an earlier one.
                found[id(value)] = (f"{module_name}:{name}", value)
    return dict(found.values())


def __getattr__(name: str) -> Any:
    """Resolve the module attribute `app` on demand (PEP 562), by importing the application and finding its App."""
    if name != "app":
        raise AttributeError(name)
    application = os.environ[APPLICATION_VARIABLE]
    try:
        import_app(application)
    except AttributeError as error:  # The caller would take it for a missing attribute of this module.
        raise ImportError(f"cannot import {application}: {error}") from error
    if len(found := find_task_apps()) != 1:
        raise ImportError(f"{application} must import exactly one task App, not {len(found)}; choose one with --worker")
    [task_app] = found.values()
    return task_app

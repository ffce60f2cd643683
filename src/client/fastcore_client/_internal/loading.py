"""Finds the application that a worker's command line names."""

import importlib
import importlib.util
import pkgutil
import sys
from pathlib import Path
from typing import Any


def find_application(target: str, kind: type) -> Any:
    """Import `target`, and return the instance of `kind` or the Celery application that it names, or else None.

    Without an attribute, the search is that of `celery -A`: the attributes `app` and `celery`, the submodule `celery`,
    and then every attribute.
    """
    name, _, attribute = target.partition(":")
    try:
        module: Any = importlib.import_module(name)
    except ModuleNotFoundError as error:
        parent, _, last_part = name.rpartition(".")
        # "package.app" may name an attribute of the package instead of a module.
        may_be_attribute = not attribute and error.name == name and parent
        if not may_be_attribute or not hasattr(pkgutil.resolve_name(parent), last_part):
            raise
        return find_application(f"{parent}:{last_part}", kind)
    if attribute:
        return _first([getattr(module, attribute, None)], kind)
    candidates = [getattr(module, each, None) for each in ("app", "celery")]
    has_celery_module = hasattr(module, "__path__") and importlib.util.find_spec(f"{name}.celery")
    if has_celery_module and not _first(candidates, kind):
        candidates.append(find_application(f"{name}.celery", kind))
    candidates += vars(module).values()
    return _first(candidates, kind)


def _first(candidates: list[Any], kind: type) -> Any:
    """Return the first candidate that is of the class `kind` or is a Celery application, or None."""
    for candidate in candidates:
        # `isinstance` would evaluate lazy objects, such as Django's settings.
        if issubclass(type(candidate), kind) or is_celery_application(candidate):
            return candidate
    return None


def is_celery_application(candidate: object) -> bool:
    base = sys.modules.get("celery.app.base")
    return base is not None and issubclass(type(candidate), base.Celery)


def names_celery_module(target: str) -> bool:
    """Return whether `target` follows Celery's conventions for names, without importing anything."""
    if "celery" in target:
        return True
    package = target.partition(":")[0]
    if "." in package:  # Finding it would import its parent.
        return False
    spec = importlib.util.find_spec(package)
    directories = (spec and spec.submodule_search_locations) or ()
    return any(Path(directory, "celery.py").exists() for directory in directories)

"""An application's settings, and the routing of tasks by them."""

import copy
import fnmatch
import os
import pkgutil
import re
from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Any

DEFAULTS: dict[str, Any] = {
    "beat_schedule": {},
    "broker_transport_options": {},
    "enable_utc": True,
    "imports": (),
    "include": (),
    "result_expires": timedelta(days=1),
    "result_serializer": "json",
    "task_always_eager": False,
    "task_default_queue": "celery",
    "task_eager_propagates": False,
    "task_ignore_result": False,
    "task_serializer": "json",
    "timezone": None,
}
"""Other settings whose names start with one of `PREFIXES` default to None."""
PREFIXES = ("accept_", "beat_", "broker_", "result_", "task_", "worker_")
WITHOUT_EFFECT = {
    "beat_scheduler": "declare schedules in beat_schedule, or create them at run time with app.sdk.schedule",
    "broker_use_ssl": "use a tls:// URL",
    "task_inherit_parent_priority": "pass the priority with each call",
    "task_store_eager_result": "use the result that the call returns",
    "worker_concurrency": "pass --concurrency to the worker",
    "worker_max_memory_per_child": "pass --max-memory to the worker",
    "worker_max_tasks_per_child": "pass --max-jobs to the worker",
    "worker_pool": "pass --pool to the worker",
    "worker_soft_shutdown_timeout": "pass --grace to the worker",
}
"""The ignored settings that a project would miss, with a hint for each."""
_MISSING = object()


def spellings(name: str, namespace: str | None) -> list[str]:
    """Return the names under which a setting is looked up, by precedence. Without a namespace, old names count."""
    upper = name.upper()
    if namespace:
        return [f"{namespace.rstrip('_')}_{upper}", name]
    old = [f"CELERY_{upper.removeprefix('TASK_')}", f"CELERY_{upper}", f"CELERYD_{upper.removeprefix('WORKER_')}"]
    renamed = {"beat": f"CELERY{upper}", "broker": upper, "result": f"CELERY_TASK_{upper}"}
    # Three families of settings had irregular old names, such as CELERYBEAT_SCHEDULE for `beat_schedule`.
    family, _, _ = name.partition("_")
    return [name, renamed.get(family, name), *old]


class Settings:
    """The settings, as attributes or items. Each is looked up when it is read, so tests can override it.

    Args:
        on_first_read: Called before the first value is returned.
    """

    def __init__(self, on_first_read: Callable[[], object]):
        own = {"_source": {}, "_namespace": None, "_pending": [on_first_read], "_defaults": copy.deepcopy(DEFAULTS)}
        vars(self).update(own, changes={})

    def read_from(self, source: Any, namespace: str | None) -> None:
        """Use the attributes or items of `source`, which may be an import path. It is imported on first use."""
        vars(self).update(_source=source, _namespace=namespace or self._namespace)

    def __getitem__(self, name: str) -> Any:
        """Return a setting from the environment, the changes, the source or the defaults, or raise KeyError."""
        if isinstance(self._source, str):
            # Plain assignment would create a setting, because `__setattr__` is overridden.
            vars(self)["_source"] = pkgutil.resolve_name(self._source)
        while self._pending:
            on_first_read = self._pending.pop()  # It is removed first, because it may read settings itself.
            on_first_read()
        if name in ("broker_url", "result_backend"):
            value = os.environ.get(f"CELERY_{name.upper()}")
            if value:
                return value
        source = self._source
        keys = list(spellings(name, self._namespace))
        if name == "timezone":
            keys.append("TIME_ZONE")  # Django's setting is the fallback.
        for key in keys:
            if key in self.changes:
                return self.changes[key]
            found = source.get(key, _MISSING) if isinstance(source, Mapping) else getattr(source, key, _MISSING)
            if found is not _MISSING:
                return found
        # Any name with the prefix of a Celery setting counts as one, and is None by default.
        return self._defaults.get(name) if name.startswith(PREFIXES) else self._defaults[name]

    def __getattr__(self, name: str) -> Any:
        value = _MISSING if name.startswith("_") else self.get(name, _MISSING)
        if value is _MISSING:
            raise AttributeError(f"there is no setting {name!r}")
        return value

    def __setitem__(self, name: str, value: Any) -> None:
        self.changes[name] = value

    def __delitem__(self, name: str) -> None:
        del self.changes[name]

    __setattr__ = __setitem__
    __delattr__ = __delitem__

    def __contains__(self, name: str) -> bool:
        return self.get(name) is not None

    def get(self, name: str, default: Any = None) -> Any:
        try:
            return self[name]
        except KeyError:
            return default

    def update(self, *args: Any, **kwargs: Any) -> None:
        self.changes.update(*args, **kwargs)


def find_route(routes: Any, name: str, args: Any, kwargs: Any, options: dict[str, Any], task: Any) -> dict[str, Any]:
    """Return the options from the first router in `routes`, the setting `task_routes`, that has any for this call."""
    routers = routes if isinstance(routes, list | tuple) else [routes or {}]
    for router in routers:
        # A router is a mapping, a list of pairs, a function, or an object or class with `route_for_task`, or the import
        # path of one.
        if isinstance(router, str):
            router = pkgutil.resolve_name(router)
        if isinstance(router, type):
            router = router()
        if hasattr(router, "route_for_task"):
            route = router.route_for_task(name, args, kwargs)
        elif callable(router):
            route = router(name, args, kwargs, options, task=task)
        else:
            table = dict(router)
            route = table.get(name)
            if not route:
                route = next((table[pattern] for pattern in table if _matches(pattern, name)), None)
        if route:
            return {"queue": route} if isinstance(route, str) else dict(route)
    return {}


def _matches(pattern: str | re.Pattern[str], name: str) -> bool:
    return bool(pattern.match(name)) if isinstance(pattern, re.Pattern) else fnmatch.fnmatchcase(name, pattern)

"""The Celery class: an application's settings, its tasks, and the SDK's App that carries them."""

import functools
import importlib
import os
import pkgutil
import threading
from collections.abc import Callable, Iterable
from typing import Any, NoReturn
from zoneinfo import ZoneInfo

import fastcore_client
from fastcore_client._shared.broker_address import SCHEMES
from fastcore_client.celery import canvas, exceptions, result, signals
from fastcore_client.celery.app import worker
from fastcore_client.celery.app.control import Connection, Control
from fastcore_client.celery.app.message import Message
from fastcore_client.celery.app.settings import Settings
from fastcore_client.celery.app.task import Task
from fastcore_client.celery.local import Proxy, current_apps, get_current_app
from fastcore_client.commands import TransportAdapter
from fastcore_client.testing import EagerMode


class Declaration:
    """A decorated function. Each application turns it into a task of its own, when it first needs one."""

    def __init__(self, function: Any, options: dict[str, Any]):
        self.function = function
        self.options = options

    def create(self, app: "Celery") -> Task:
        """Return the task of `app` for this function. On first use, create a subclass of Task for it."""
        function = self.function
        options = dict(self.options)
        name = options.pop("name", None) or app.gen_task_name(function.__name__, function.__module__)
        if name not in app.registry:
            # With `bind=True`, the function is a method, and so receives the task as its first argument.
            run = function if options.pop("bind", False) else staticmethod(function)
            members = {"run": run, "__wrapped__": run, "__doc__": function.__doc__, "__module__": function.__module__}
            base = options.pop("base", None) or app.Task
            cls = type(function.__name__, (base,), members | options | {"name": name})
            task = app.register_task(cls)
            vars(task).update(__name__=function.__name__, __qualname__=getattr(function, "__qualname__", name))
        return app.registry[name]


_shared: list[Declaration] = []


class TaskRegistry(dict[str, Task]):
    """An application's tasks by name."""

    def __init__(self, app: "Celery"):
        self.register = app.register_task

    def __missing__(self, name: str) -> NoReturn:
        raise exceptions.NotRegistered(name)


class Celery:
    """An application. Creating it and declaring tasks reads no settings and opens no connection.

    Args:
        main: Identifies the application's schedules to the broker, and replaces `__main__` in the names of tasks.
        broker: The setting `broker_url`, such as "tcp://127.0.0.1:7419".
        backend: The setting `result_backend`. With any value, the broker stores results.
        task_cls: The default base class of tasks, or its import path.
        **settings: Further settings.
    """

    task_cls: Any = Task

    def __init__(
        self,
        main: str | None = None,
        *,
        broker: Any = None,
        backend: Any = None,
        task_cls: Any = None,
        config_source: Any = None,
        namespace: str | None = None,
        set_as_current: bool = True,
        **settings: Any,
    ):
        self.main = main
        self.task_cls = task_cls or self.task_cls
        self.on_configure = signals.Signal()
        self.on_after_configure = signals.Signal()
        self.on_after_finalize = signals.Signal()
        self.finalized = False
        self.conf = Settings(self._announce_configuration)
        self.conf.read_from(config_source or os.environ.get("CELERY_CONFIG_MODULE") or {}, namespace)
        settings = {"broker_url": broker, "result_backend": backend, **settings}
        self.conf.update({name: value for name, value in settings.items() if value is not None})
        self.control = Control(self)
        self.backend = result.Backend(self)
        self.registry = TaskRegistry(self)
        """The tasks that have been created so far. `tasks` creates the others."""
        self.periodic_tasks: dict[str, dict[str, Any]] = {}
        self._declarations: list[Declaration] = []
        self._created: dict[Declaration, Task] = {}
        self._discoveries: list[Callable[[], None]] = []
        self._sdk_tasks: dict[str, fastcore_client.Task[..., Any]] = {}
        self._mutex = threading.RLock()
        if set_as_current:
            self.set_current()

    def __class_getitem__(cls, _: Any) -> Any:
        return cls

    def __deepcopy__(self, _: object) -> "Celery":
        return self  # Signatures refer to their application, and projects copy them.

    def __reduce__(self) -> tuple[Any, ...]:
        return get_current_app, ()

    def set_current(self) -> None:
        """Make this the application of `current_app` and of shared tasks."""
        current_apps[:] = [self]

    set_default = set_current

    # --- settings ---

    def config_from_object(
        self, obj: Any, silent: bool = False, force: bool = False, namespace: str | None = None
    ) -> None:
        """Read settings from a mapping, an object or its import path. With `namespace`, they are NAMESPACE_NAME."""
        self.conf.read_from(obj, namespace)

    def config_from_envvar(self, variable_name: str, silent: bool = False, force: bool = False) -> None:
        """Read settings from the module that this environment variable names. Raises KeyError unless `silent`."""
        if variable_name in os.environ or not silent:
            self.config_from_object(os.environ[variable_name])

    @property
    def timezone(self) -> ZoneInfo:
        return ZoneInfo(str(self.conf.timezone or "UTC"))

    def _announce_configuration(self) -> None:
        self.on_configure.send(self)
        self.on_after_configure.send(self, source=self.conf)

    @functools.cached_property
    def sdk(self) -> fastcore_client.App:
        """The SDK's App, through which all jobs are sent and run. Raises ImproperlyConfigured."""
        setting = self.conf.broker_url or []
        urls = setting.split(";") if isinstance(setting, str) else list(setting)
        if urls[:1] == ["memory://"]:  # Test settings choose this so that tasks are sent but never run.
            sdk = worker.CeleryApp(self, None)
            sdk.broker = TransportAdapter(EagerMode(sdk, run=False, raises=False))
            return sdk
        schemes = [url.partition(":")[0] for url in urls]
        if not all(scheme in SCHEMES for scheme in schemes):
            if not os.environ.get("FASTCORE_TASKS_URL"):
                raise exceptions.ImproperlyConfigured(
                    f"broker_url must be that of a fastcore broker, such as tcp://127.0.0.1:7419, not "
                    f"{schemes[0]}://...; or set FASTCORE_TASKS_URL"
                )
            urls = []  # The setting names another kind of broker, so FASTCORE_TASKS_URL applies instead.
        return worker.CeleryApp(self, urls or None)

    def connection(self, *_: Any, **__: Any) -> Connection:
        """Return an object with which health checks can test the broker and read the lengths of queues."""
        return Connection(self)

    broker_connection = connection
    connection_for_read = connection
    connection_for_write = connection
    connection_or_acquire = connection

    # --- tasks ---

    @functools.cached_property
    def Task(self) -> Any:
        """The default base class of this application's tasks. It may be subclassed or replaced."""
        base = pkgutil.resolve_name(self.task_cls) if isinstance(self.task_cls, str) else self.task_cls
        return type(base.__name__, (base,), {"app": self})

    def task(self, *function: Any, shared: bool = True, lazy: bool = True, **options: Any) -> Any:
        """Register a function as a task of this application and, unless `shared` is false, of all others.

        Use it as `@app.task` or `@app.task(...)`. The options are `name`, `bind`, `base` and the attributes of `Task`.
        """

        def declare(function: Callable[..., Any]) -> Any:
            declaration = Declaration(function, options)
            declarations = _shared if shared else self._declarations
            declarations.append(declaration)
            return Proxy(lambda: self.create_task(declaration))

        return declare(*function) if function else declare

    def create_task(self, declaration: Declaration) -> Any:
        """Return this application's task for a declaration."""
        if declaration not in self._created:
            with self._mutex:
                self._created[declaration] = declaration.create(self)
        return self._created[declaration]

    def register_task(self, task: Any, **_: Any) -> Any:
        """Register a subclass of `Task` that has a `run` method, or an instance of one. Return the instance."""
        task = task() if isinstance(task, type) else task
        task.name = task.name or self.gen_task_name(type(task).__name__, type(task).__module__)
        task.bind(self)
        self.registry[task.name] = task
        return task

    def gen_task_name(self, name: str, module: str) -> str:
        """Return the name of a task that was not given one."""
        if module == "__main__" and self.main:
            module = self.main
        return f"{module}.{name}"

    def find_task(self, name: str) -> Any:
        """Return the task called `name`, or None if this process does not know it."""
        if name not in self.registry:
            self._create_tasks()
        return self.registry.get(name)

    def _create_tasks(self) -> None:
        while len(self._created) < len(_shared) + len(self._declarations):  # A base class's module may declare more.
            for declaration in (*_shared, *self._declarations):
                self.create_task(declaration)

    @property
    def tasks(self) -> TaskRegistry:
        """The tasks of all modules that have been imported, by name."""
        self.finalize()
        return self.registry

    def finalize(self) -> None:
        """Create all declared tasks. The first call sends `on_after_finalize`."""
        self._create_tasks()
        if not self.finalized:
            self.finalized = True
            self.on_after_finalize.send(self)

    def autodiscover_tasks(self, packages: Any = None, related_name: str | None = "tasks", force: bool = False) -> None:
        """Import a module of each package when the worker starts, or at once with `force`.

        Args:
            packages: Names, or a function that returns them. The default is Django's installed applications.
            related_name: The module's name. With None, only the packages are imported.
        """

        def discover() -> None:
            names = packages() if callable(packages) else packages
            for package in names or worker.django_packages():
                module = f"{package}.{related_name}" if related_name else package
                _import_if_present(module)

        if force:
            discover()
        else:
            self._discoveries.append(discover)

    def import_default_modules(self) -> None:
        """Import the modules of `autodiscover_tasks` and of the settings `imports` and `include`."""
        for discover in self._discoveries:
            discover()
        signals.import_modules.send(self)
        for modules in (self.conf.imports, self.conf.include):
            for module in [modules] if isinstance(modules, str) else modules:
                importlib.import_module(module)

    @property
    def loader(self) -> "Celery":
        """The object that has `import_default_modules`."""
        return self

    def add_periodic_task(
        self, schedule: Any, sig: Any, args: Iterable[Any] = (), kwargs: Any = (), name: str | None = None, **opts: Any
    ) -> str:
        """Add a signature or a task to the schedules of `beat_schedule`, and return the entry's name."""
        if not isinstance(sig, canvas.Signature):
            sig = sig.s()
        sig = sig.clone(args, dict(kwargs), **opts)
        name = name or repr(sig)
        self.periodic_tasks[name] = {**sig, "schedule": schedule}
        return name

    def load_for_worker(self) -> fastcore_client.App:
        """Import the project as Celery's worker does, and return `sdk` with all tasks and schedules."""
        return worker.load(self)

    # --- sending ---

    def send_task(self, name: str, args: Any = None, kwargs: Any = None, **options: Any) -> result.AsyncResult:
        """Enqueue a call of the task called `name`, which this process need not know. See `Task.apply_async`."""
        message = Message(self, name, args or (), kwargs or {}, options)
        message.send()
        return message.result

    def sdk_task(self, name: str) -> fastcore_client.Task[..., Any]:
        """Return the SDK's task that enqueues the jobs of the task called `name`, with any arguments."""
        if name not in self._sdk_tasks:
            self._sdk_tasks[name] = self.sdk.external_task(name)
        return self._sdk_tasks[name]

    def signature(self, *args: Any, **kwargs: Any) -> canvas.Signature:
        return canvas.signature(*args, **{**kwargs, "app": self})

    def AsyncResult(self, id: Any, **kwargs: Any) -> result.AsyncResult:
        return result.AsyncResult(id, **{**kwargs, "app": self})

    GroupResult = result.GroupResult

    def close(self) -> None:
        """Close the connections to the broker. A later request reconnects."""
        if "sdk" in vars(self):
            self.sdk.close()


def shared_task(*function: Any, **options: Any) -> Any:
    """Register a function as a task of every application, like `Celery.task`. Calls use the current application."""

    def declare(function: Callable[..., Any]) -> Any:
        declaration = Declaration(function, options)
        _shared.append(declaration)
        return Proxy(lambda: get_current_app().create_task(declaration))

    return declare(*function) if function else declare


def _import_if_present(module: str) -> None:
    """Import a module unless it or its package is missing. An entry of INSTALLED_APPS may name a class."""
    try:
        importlib.import_module(module)
    except ModuleNotFoundError as error:
        if not f"{module}.".startswith(f"{error.name}."):
            raise

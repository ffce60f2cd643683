"""The App of a Django project, configured by settings.FASTCORE_TASKS."""

import contextlib
import copy
import importlib
import os
import threading
import weakref
from collections.abc import Mapping, Sequence
from typing import Any

from asgiref.sync import sync_to_async
from django.conf import settings as django_settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from django.dispatch import receiver
from django.utils.module_loading import autodiscover_modules

from fastcore_client._internal.operation import Operation, run, step
from fastcore_client._internal.transactional import configured_schema
from fastcore_client.app import App
from fastcore_client.client import Client
from fastcore_client.codecs import MSGPACK
from fastcore_client.commands import Commands
from fastcore_client.django.settings import NAME, Settings, own_backends, read_settings
from fastcore_client.django.transactions import Uncommitted, mode_override, open_transactions
from fastcore_client.job import Job, task_jobs
from fastcore_client.options import Options


class DjangoApp(App):
    """An App that follows the project's settings and transactions.

    The settings are read on first use. While they are invalid, using the broker raises ImproperlyConfigured.
    """

    _owns_shared_tasks = True

    def __init__(self) -> None:
        self._settings: Settings | None = None
        self._mutex = threading.RLock()
        self._declared_options: dict[str, Mapping[str, Any]] = {}
        self._uncommitted: weakref.WeakValueDictionary[str, Uncommitted] = weakref.WeakValueDictionary()
        self._schedules_from_settings: list[str] = []
        self._resources = contextlib.ExitStack()
        self._configured_broker: Commands
        self._configured_brokers: weakref.WeakSet[Commands] = weakref.WeakSet()
        """Every broker that has come from the settings. `using` may restore one after the settings have changed."""
        self._other_broker: Commands | None = None
        super().__init__()

    # --- settings ---

    @property
    def settings(self) -> Settings:
        """The validated FASTCORE_TASKS. Raises ImproperlyConfigured."""
        return self._settings or self._configure()

    @property
    def broker(self) -> Commands:
        if self._settings is None:
            self._configure()
        return self._other_broker or self._configured_broker

    @broker.setter
    def broker(self, broker: Commands) -> None:
        if not hasattr(self, "_configured_broker"):  # The default client from App.__init__.
            self._configured_broker = broker
        else:
            self._other_broker = None if broker in self._configured_brokers else broker

    def reload_settings(self) -> None:
        """Apply the current settings. If they are invalid, the system checks and the next enqueue report it."""
        self._settings = None
        with contextlib.suppress(ImproperlyConfigured):
            self._configure()
            self.declare_configured_schedules()

    def reset_eager_mode(self) -> None:
        """Discard the jobs, results and uniqueness locks of the EAGER setting's in-process broker, if it is on."""
        if self._settings is not None and self._settings.eager:
            self.reload_settings()

    def _configure(self) -> Settings:
        """Apply Django's settings to this App and its tasks, unless that has been done, and return them."""
        with self._mutex:
            if self._settings is not None:
                return self._settings
            settings = read_settings()
            # The default name is that of the project's top-level package.
            self.name = settings.name or os.environ.get("DJANGO_SETTINGS_MODULE", "django").partition(".")[0]
            self.timeout = settings.timeout
            self._schema = configured_schema(settings.schema)
            self._codecs = {"msgpack": MSGPACK, **settings.codecs}
            for name, task in self.tasks.items():
                try:
                    task._set_options(_merge_options(settings, name, self._declared_options[name]))
                except ValueError as error:
                    raise ImproperlyConfigured(f"{NAME} conflicts with the options of {name}: {error}") from None
            # Replace the configured broker. One that `using` has installed is set aside meanwhile, and then restored.
            overriding_broker = self._other_broker
            self._other_broker = None
            self._resources.close()
            tls = None if settings.tls is None else settings.tls.context()
            client = Client(settings.url, timeout=settings.timeout, tls=tls)
            self._use_configured(self._resources.enter_context(client))
            self._settings = settings
            if settings.eager:
                self._resources.enter_context(self.eager())
                self._use_configured(self.broker)
            self._other_broker = overriding_broker
            return settings

    def _use_configured(self, broker: Commands) -> None:
        self._configured_broker = broker
        self._configured_brokers.add(broker)

    def _settings_or_defaults(self) -> Settings:
        """Return the settings for use during imports, which must succeed so that the system checks can run."""
        try:
            return self.settings
        except ImproperlyConfigured:
            return Settings()

    def _task_options(self, name: str, declared: Mapping[str, Any]) -> Options:
        options = _merge_options(self._settings_or_defaults(), name, declared)
        self._declared_options[name] = declared
        return options

    @property
    def queues(self) -> tuple[str, ...]:
        """The queues of all registered tasks, of the routes and schedules, and of the backends for the Tasks API."""
        names = {*super().queues, *self.settings.routes.values()}
        names.update(entry.options["queue"] for entry in self.settings.schedules.values() if "queue" in entry.options)
        for params in own_backends().values():
            names.update(params.get("QUEUES") or ["default"])
        return tuple(sorted(names))

    def import_tasks(self) -> None:
        """Import the `tasks` module of each installed application, and the modules in FASTCORE_TASKS["IMPORTS"]."""
        autodiscover_modules("tasks")
        for module in self._settings_or_defaults().imports:
            importlib.import_module(module)

    def declare_configured_schedules(self) -> None:
        """Declare FASTCORE_TASKS["SCHEDULES"], once all tasks are imported. Raises ImproperlyConfigured."""
        while self._schedules_from_settings:
            del self.declared_schedules[self._schedules_from_settings.pop()]
        for name, entry in self.settings.schedules.items():
            try:
                if entry.task not in self.tasks:
                    raise ValueError(f"there is no task named {entry.task!r}; is its module missing from IMPORTS?")
                job = self.tasks[entry.task].options(**entry.options).job(*entry.args, **entry.kwargs)
                job.task.build_job(entry.args, entry.kwargs)  # Check the arguments.
                project_tz = django_settings.TIME_ZONE if entry.cron else None
                tz = entry.tz or project_tz or "UTC"
                self.declare_schedule(name, job, cron=entry.cron, every=entry.every, tz=tz, missed=entry.missed)
            except (ValueError, TypeError) as error:
                raise ImproperlyConfigured(f"{NAME}['SCHEDULES'][{name!r}] is invalid: {error}") from None
            self._schedules_from_settings.append(name)

    # --- transactions ---

    def send(self, job: Job) -> bool:
        return run(self.send_op(job))

    def submit_op(
        self, jobs: Sequence[Job], delivery: Operation[list[bool]], connection: Any = None
    ) -> Operation[list[bool]]:
        mode = mode_override.get() or self.settings.enqueue
        if connection is None and jobs and mode != "immediate":
            delivery = self._deliver_op(jobs, delivery, inserts=mode == "transactional")
        return super().submit_op(jobs, delivery, connection)

    def _deliver_op(self, jobs: Sequence[Job], delivery: Operation[list[bool]], inserts: bool) -> Operation[list[bool]]:
        # The transactions of a coroutine belong to the thread in which `sync_to_async` runs its queries.
        join = self._join_transactions
        created = yield from step(join, sync_to_async(join), jobs, delivery, inserts, threading.get_ident())
        return (yield from delivery) if created is None else created

    def _join_transactions(
        self, jobs: Sequence[Job], delivery: Operation[list[bool]], inserts: bool, caller: int
    ) -> list[bool] | None:
        """Make the jobs depend on this thread's transactions, and return whether each job is or will be created.

        Returns None if no transaction is open, so that the caller must run `delivery` itself. With `inserts`, the jobs
        are inserted in the transaction if possible. Otherwise `delivery` runs after the commit. `caller` is the id of
        the thread that has enqueued them.
        """
        database = self.settings.database
        if not (transactions := open_transactions(database)):
            return None
        broker_database_transactions = [connection for connection in transactions if connection.alias == database]
        if inserts and broker_database_transactions and isinstance(self.broker, Client):
            created = run(self._push_with_op(broker_database_transactions[0], jobs))
            # The jobs are in the transaction, so there is no delivery to run after the commit.
            uncommitted = Uncommitted(jobs, None, broker_database_transactions, caller)
        else:
            for job in jobs:
                if isinstance(self.broker, Client):
                    # Raise now, while the caller can still handle the error.
                    self.broker.check_size(job)
                # The caller may modify its arguments before the commit.
                job.args, job.custom = copy.deepcopy((job.args, job.custom))
            created = [True] * len(jobs)
            uncommitted = Uncommitted(jobs, delivery, transactions, caller)
        for job in jobs:
            for each in (job, *task_jobs([job])):
                self._uncommitted[each.jid] = uncommitted
        return created

    def uncommitted_job(self, jid: str) -> Job | None:
        uncommitted = self._uncommitted.get(jid)
        if uncommitted is None or not uncommitted.blocks_caller():
            return None
        return next((job for job in uncommitted.jobs if job.jid == jid), uncommitted.jobs[0])


def _merge_options(settings: Settings, name: str, declared: Mapping[str, Any]) -> Options:
    return Options(**{**settings.defaults, **settings.route(name), **declared})


app = DjangoApp()
"""The project's App. Shared tasks and the backend for the Tasks API enqueue through it."""


@receiver(setting_changed)
def _on_setting_changed(*, setting: str, **_: object) -> None:
    if setting == NAME:
        app.reload_settings()

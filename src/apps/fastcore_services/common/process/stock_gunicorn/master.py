"""Wraps the reload and the shutdown of a stock gunicorn master. Only `--preload` lets our code run in that process.

gunicorn exits if its config file has an error. If `bind` has changed, it closes every listener and then exits unless it
can bind them all, which fails for any address that the old workers still hold.
"""

import contextlib
from typing import Any

from gunicorn.arbiter import Arbiter
from gunicorn.config import Config
from gunicorn.sock import create_sockets

from fastcore_services.common.config.units import Address
from fastcore_services.common.process import listeners, unsaved_data
from fastcore_services.common.process.exits import CommandError
from fastcore_services.common.process.shutdown_request import accept_shutdown_requests, is_shutdown_requested


class NewWorkersExitedError(Exception):
    """All workers that a reload started have exited, so the reload has failed.

    Raising this interrupts the gunicorn master, which would otherwise keep waiting for the old workers to exit.
    """


def watch_single_worker(master: Any) -> None:
    """Make the gunicorn master shut down if its worker requests that, and exit with a failure if it loses data."""
    accept_shutdown_requests()
    unsaved_data.share_with_workers()

    def manage_workers() -> None:
        if is_shutdown_requested():
            master.handle_term()
        Arbiter.manage_workers(master)

    def halt(reason: str | None = None, exit_status: int = 0) -> None:
        with unsaved_data.failing_exit_if_lost(master.log):
            Arbiter.halt(master, reason, exit_status)

    master.manage_workers, master.halt = manage_workers, halt


def reload_master(master: Any) -> None:
    """Reload the gunicorn master. If its new options are unusable, log the reason and keep the current ones."""
    try:
        master.app.reload()
        if master.app.cfg.address != master.cfg.address:
            _change_listeners(master, master.app.cfg)
    except (Exception, SystemExit) as error:
        reason = (
            ("gunicorn cannot use its options from the command line or config file; its error is logged above")
            if isinstance(error, SystemExit)
            else error
        )
        master.log.error("reload refused; the service keeps its current settings. Reason:\n%s", reason)
        return
    finally:
        master.app.cfg = master.cfg
    last_age = master.worker_age

    def reap_workers() -> None:
        Arbiter.reap_workers(master)
        if all(worker.age <= last_age for worker in master.WORKERS.values()):
            raise NewWorkersExitedError

    master.reap_workers = reap_workers
    try:
        with contextlib.suppress(NewWorkersExitedError):
            Arbiter.reload(master)
    finally:
        del master.reap_workers


def _change_listeners(master: Any, new: Config) -> None:
    """Update the master's listening sockets to match the `bind` option of the reloaded config `new`.

    gunicorn's own reload then sees no change in `bind`, and does not close every listener. `new` is modified.
    """
    bind, wanted = new.bind, new.address
    if master.systemd or any(isinstance(address, int) for address in (*wanted, *master.cfg.address)):
        raise CommandError(
            "changing bind needs a restart: a reload cannot replace listening sockets that are inherited from "
            "systemd or given as fd://"
        )
    if not new.reuse_port:  # With reuse_port, the master has no listeners, because each worker binds its own.
        held = {listener.cfg_addr: listener for listener in master.LISTENERS}
        listeners.probe_added(map(_to_address, wanted), list(map(_to_address, held)))
        added = {address: text for address, text in zip(wanted, bind, strict=True) if address not in held}
        new.set("bind", list(added.values()))
        held.update(zip(added, create_sockets(new, master.log), strict=True))
        master.LISTENERS = [held.pop(address) for address in dict.fromkeys(wanted)]
        for removed in held.values():
            removed.close()
        master.log.info("Listening at: %s", ",".join(map(str, master.LISTENERS)))
    master.cfg.set("bind", bind)


def _to_address(address: str | tuple[Any, ...]) -> Address:
    return Address("", 0, address) if isinstance(address, str) else Address(address[0], address[1])

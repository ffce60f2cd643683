"""Entry point of a template: a process that loads the application once, and then forks a child for each request.

The supervisor starts it with a JSON TemplateConfig as its argument.
"""

import faulthandler
import gc
import importlib
import io
import os
import socket
import sys
from typing import cast

import msgspec
from msgspec.structs import replace

from fastcore_client._internal.django_project import is_django_project
from fastcore_client._worker import child, messages, signals
from fastcore_client._worker.loading import load
from fastcore_client._worker.messages import (
    DUMP_STACKS_SIGNAL,
    PART_CHARACTERS,
    Fork,
    Loaded,
    ManifestPart,
    TemplateConfig,
)

POOLS = {
    "processes": ("thread_pools", "MainThreadPool"),
    "threads": ("thread_pools", "ThreadPool"),
    "greenlets": ("greenlet_pool", "GreenletPool"),
    "asyncio": ("asyncio_pool", "AsyncioPool"),
}
"""The module and class of each pool. They are imported lazily, so that only the greenlet pool loads gevent."""
DESCRIPTORS_MAX = 7


def main() -> None:
    """Load the App, and then fork a child for each request of the supervisor, until it closes the socket."""
    config = msgspec.json.decode(sys.argv[1], type=TemplateConfig)
    signals.stop_with_parent(config.supervisor)
    signals.ignore_stop_signals()
    os.set_inheritable(config.control, False)
    # Dump the stacks of all threads only for the pools that run jobs on several threads.
    all_threads = config.group.pool in ("threads", "asyncio")
    faulthandler.enable(all_threads=all_threads)
    faulthandler.register(DUMP_STACKS_SIGNAL, all_threads=all_threads)
    streams = [cast(io.TextIOWrapper, stream) for stream in (sys.stdout, sys.stderr)]
    for stream in streams:
        stream.reconfigure(line_buffering=True, write_through=False)
    module, name = POOLS[config.group.pool]
    pool_class = getattr(importlib.import_module(f"fastcore_client._worker.{module}"), name)
    settings = replace(config.settings, broker=os.environ.get(messages.BROKER_VARIABLE))
    app, broker, manifest = load(settings, config.group)
    defaults = app.hooks.lifecycle.defaults
    max_jobs = settings.max_jobs or defaults.max_jobs
    max_memory = settings.max_memory or defaults.max_memory
    config.settings = replace(config.settings, max_jobs=max_jobs, max_memory=max_memory)
    if is_django_project():
        from fastcore_client._worker.django_connections import close_before_fork

        close_before_fork()
    gc.collect()
    gc.freeze()  # A collection in a child would write to every object, and so copy the shared pages.
    with socket.socket(fileno=config.control) as control:
        control.settimeout(None)  # The application may have set a default.
        for start in range(0, len(manifest), PART_CHARACTERS):
            messages.send(control, ManifestPart(manifest[start : start + PART_CHARACTERS]))
        messages.send(control, Loaded(defaults.processes))
        while True:
            packet, fds, _, _ = socket.recv_fds(control, messages.PACKET_MAX, DESCRIPTORS_MAX)
            if not packet:
                return
            request = messages.to_child(packet)
            if not isinstance(request, Fork):  # It is Stop.
                app.hooks.lifecycle.on_shutdown()
                continue
            for stream in streams:
                # The child would otherwise inherit the buffered output, and write it a second time.
                stream.flush()
            child.fork(control, config, request, fds, app, broker, pool_class)


if __name__ == "__main__":
    main()

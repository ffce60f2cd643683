"""A bridge to the installed Celery: its broker URL may be `fastcore://host:7419`. See docs/tasks/celery.md.

Importing this module registers the transport with kombu. An installed client needs no such import, because kombu loads
the module through an entry point.

    brokers       from Celery's settings to a client of the broker
    messages      from kombu's messages to jobs, and back
    transport     what producers use: kombu's transport and channel, over `publishing` and `remote_control`
    worker_app    what our worker loads: `lifecycle` sends the worker's signals, and `executor` runs the jobs
    chords        with `successors`: keeps a canvas correct when a job is delivered twice
"""

from fastcore_client._compat import celery as internals

SCHEMES = ("fastcore", "fastcore+tcp", "fastcore+tls", "fastcore+unix")

UNUSED_SERIALIZER = (None, None, "application/x-fastcore-unused")
"""The target of the entry point. kombu loads no entry points for transports, but it does load those of serializers."""

for _scheme in SCHEMES:
    internals.register_transport(_scheme, "fastcore_client.celery.transport:Transport")

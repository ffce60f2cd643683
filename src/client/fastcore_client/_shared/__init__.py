"""What the client has in common with fastcore's servers and toolkit.

This is the only private part of the client that they may import, and `make lint` enforces that. It is not an API for
applications. A module belongs here if both sides use it, and must agree on what it does:

- The task queue's rules: `job_options`, `retry_backoff`, `schedule_timing` and `masking`.
- The broker's protocol: `broker_address`, `requests` and `replies`.
- The real-time server's streams: `stream_grants`.
- Commands and settings: `worker_command`, `arguments`, `exits`, `units` and `urls`.
- Logs and traces: `logformat`, `trace_log` and `auto_instrumentation`.
- The process's environment: `cgroups` and `memory_file`.

Code that only the servers use belongs in `fastcore_services.common` or `fastcore` instead.
"""

"""WSGI server (PEP 3333) built on the C HTTP/1.1 server, with one greenlet per request or connection.

Connections, framing, timeouts and output queues are handled in C (fc/net/http_server.h), so by default an idle
connection needs no greenlet. Each request head is converted to an environ, and a greenlet calls the application. The
server suspends that greenlet only to wait for the request body or for space in the output queue.

`fastcore.worker` configures this server to match gunicorn's gevent worker; see docs/toolkit/worker.md.
"""

from fastcore._internal.wsgi._wsgi import ClientDisconnectedError, FileWrapper, WSGIServer

__all__ = ["ClientDisconnectedError", "FileWrapper", "WSGIServer"]

"""WSGI server (PEP 3333) built on the C HTTP/1.1 server, with one greenlet per request.

Connections, framing, timeouts and output queues are handled in C (fc/net/http_server.h), so an idle connection needs no
greenlet. Each request head is converted to an environ, and a new greenlet calls the application. The server suspends
that greenlet only to wait for the request body or for space in the output queue.

Responses match those of gunicorn's gevent worker byte for byte, except for `Server` and `Date`. Unlike that worker,
this server closes the connection if the application sends fewer bytes than its Content-Length.
"""

from fastcore.wsgi._wsgi import ClientDisconnectedError, FileWrapper, WSGIServer

__all__ = ["ClientDisconnectedError", "FileWrapper", "WSGIServer"]

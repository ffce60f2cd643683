"""WSGI applications (PEP 3333) on the C HTTP/1.1 server, one greenlet per request.

The connection, its framing, deadlines and queues are C (fc/net/http_server.h). A complete head becomes an environ and a fresh
greenlet that calls the application; the greenlet waits only where the client is slower than the application: for body
bytes it wants, and for room in the output queue. There is no greenlet per connection.

What goes out follows gunicorn's own gevent worker byte for byte, `Server` and `Date` apart, so that changing the worker
class changes nothing else. Where that worker leaves a broken connection behind (an application that promises more bytes
than it sends) this one closes it.
"""

from fastcore.wsgi._wsgi import ClientDisconnected, FileWrapper, WSGIServer

__all__ = ["ClientDisconnected", "FileWrapper", "WSGIServer"]

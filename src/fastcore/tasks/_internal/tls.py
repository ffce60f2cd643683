"""TLS over memory buffers.

An SSL socket does not support one thread writing while another reads. With buffers, no call blocks inside OpenSSL, so
callers can serialize access with a lock.
"""

import socket
import ssl

CHUNK = 1 << 16


class TlsSession:
    def __init__(self, context: ssl.SSLContext, host: str):
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host or None)

    def handshake(self, sock: socket.socket) -> None:
        """Perform the TLS handshake. Raises ssl.SSLError or OSError."""
        while True:
            try:
                self._session.do_handshake()
                break
            except ssl.SSLWantReadError:
                sock.sendall(self._outgoing.read())
                if not (data := sock.recv(CHUNK)):
                    raise ConnectionError(
                        "connection closed during the TLS handshake; check that the broker uses TLS"
                    ) from None
                self._incoming.write(data)
            except ssl.SSLError:
                sock.sendall(self._outgoing.read())  # Send the TLS alert to the broker.
                raise
        sock.sendall(self._outgoing.read())

    def encrypt(self, data: bytes) -> bytes:
        self._session.write(data)  # A memory BIO is unbounded, so the write is never partial.
        return self._outgoing.read()

    def decrypt(self, data: bytes) -> bytes:
        """Feed received bytes and return the plaintext that is now available. Raises ssl.SSLError."""
        self._incoming.write(data)
        chunks = []
        try:
            while chunk := self._session.read(CHUNK):
                chunks.append(chunk)
        except ssl.SSLWantReadError:
            pass
        return b"".join(chunks)

"""TLS over buffers. A thread writes while another reads, which OpenSSL's own sockets do not bear; here neither ever
waits inside OpenSSL, and whoever calls holds a lock."""

import socket
import ssl

PIECE = 1 << 16


class Tls:
    def __init__(self, context: ssl.SSLContext, host: str):
        self._came, self._goes = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._session = context.wrap_bio(self._came, self._goes, server_hostname=host or None)

    def shake_hands(self, sock: socket.socket) -> None:
        """Raises ssl.SSLError, OSError."""
        while True:
            try:
                self._session.do_handshake()
                break
            except ssl.SSLWantReadError:
                sock.sendall(self._goes.read())
                if not (data := sock.recv(PIECE)):
                    raise ConnectionError("closed during the TLS handshake: perhaps it does not speak TLS") from None
                self._came.write(data)
            except ssl.SSLError:
                sock.sendall(self._goes.read())  # the alert that says why
                raise
        sock.sendall(self._goes.read())

    def encrypt(self, data: bytes) -> bytes:
        self._session.write(data)  # takes all: there is no end to a buffer in memory
        return self._goes.read()

    def decrypt(self, data: bytes) -> bytes:
        """What can be read so far. Raises ssl.SSLError."""
        self._came.write(data)
        pieces = []
        try:
            while piece := self._session.read(PIECE):
                pieces.append(piece)
        except ssl.SSLWantReadError:
            pass
        return b"".join(pieces)

"""TLS over memory buffers.

An SSL socket does not support one thread writing while another reads. With buffers, no call blocks inside OpenSSL, so
callers can serialize access with a lock.
"""

import ssl

CHUNK = 1 << 16


class TlsSession:
    def __init__(self, context: ssl.SSLContext, host: str):
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._session = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host or None)

    def continue_handshake(self, data: bytes) -> bool:
        """Feed received bytes to the handshake, and return whether it is complete. Raises ssl.SSLError."""
        self._incoming.write(data)
        try:
            self._session.do_handshake()
        except ssl.SSLWantReadError:
            return False
        return True

    def outgoing(self) -> bytes:
        """Return the handshake messages that must be sent to the broker."""
        return self._outgoing.read()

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

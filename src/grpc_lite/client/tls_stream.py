"""The client's side of TLS, for a socket that its owner reads and writes."""

import asyncio
import socket
import ssl

READ_SIZE = 64 * 1024


class TlsStream:
    """Encrypts and decrypts in memory. The methods raise OSError if the connection fails."""

    def __init__(self, context: ssl.SSLContext, server_name: str) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=server_name)

    async def handshake(self, connected: socket.socket) -> None:
        """Verifies the server. The last message of the handshake is part of the first result of :meth:`encrypt`."""
        loop = asyncio.get_running_loop()
        while True:
            try:
                return self._tls.do_handshake()
            except ssl.SSLWantReadError:
                await loop.sock_sendall(connected, self._outgoing.read())
            if data := await loop.sock_recv(connected, READ_SIZE):
                self._incoming.write(data)
            else:
                self._incoming.write_eof()

    def encrypt(self, data: bytearray) -> bytes:
        self._tls.write(data)
        return self._outgoing.read()

    def decrypt(self, data: bytes) -> bytes:
        """Returns the content of the records that ``data`` completes."""
        self._incoming.write(data)
        content = b""
        try:
            while self._incoming.pending and (record := self._tls.read(READ_SIZE)):
                content += record
        except ssl.SSLWantReadError:
            pass  # The rest of the record has yet to arrive.
        return content

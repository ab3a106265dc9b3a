"""gRPC for asyncio: serves the servicers, and makes the calls, of generated code.

- ``server``: accepts connections, admits calls, runs them on servicers
- ``client``: connects to servers and calls them
- ``http2``: the protocol below both
- ``messages``, ``metadata``, ``status``: how gRPC uses HTTP/2
- ``addresses``, ``durations``, ``tls``, ``tls_secret``: helpers of both
- ``portable``: the differences between operating systems
"""

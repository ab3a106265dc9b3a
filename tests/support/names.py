"""A host name whose IP address a test can change, within its own process."""

import socket


class Name:
    host = "moving.test"

    def __init__(self, monkeypatch, ip):
        self.ip, self.lookups, look_up = ip, 0, socket.getaddrinfo

        def getaddrinfo(host, *arguments, **options):
            self.lookups += host == self.host
            return look_up(self.ip if host == self.host else host, *arguments, **options)

        monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)

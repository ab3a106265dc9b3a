"""Exceptions in a module of their own, whose base class registers them."""

REGISTERED = []


class ApiError(Exception):
    def __init_subclass__(cls, status):
        cls.status = status
        REGISTERED.append(cls)


class NotFoundError(ApiError, status=404): ...

from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class GrantRequest(_message.Message):
    __slots__ = ("ttl_seconds",)
    TTL_SECONDS_FIELD_NUMBER: _ClassVar[int]
    ttl_seconds: int
    def __init__(self, ttl_seconds: _Optional[int] = ...) -> None: ...

class LeaseRequest(_message.Message):
    __slots__ = ("lease",)
    LEASE_FIELD_NUMBER: _ClassVar[int]
    lease: int
    def __init__(self, lease: _Optional[int] = ...) -> None: ...

class Lease(_message.Message):
    __slots__ = ("id", "ttl_seconds")
    ID_FIELD_NUMBER: _ClassVar[int]
    TTL_SECONDS_FIELD_NUMBER: _ClassVar[int]
    id: int
    ttl_seconds: int
    def __init__(self, id: _Optional[int] = ..., ttl_seconds: _Optional[int] = ...) -> None: ...

class LockRequest(_message.Message):
    __slots__ = ("key", "lease")
    KEY_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    key: str
    lease: int
    def __init__(self, key: _Optional[str] = ..., lease: _Optional[int] = ...) -> None: ...

class KeyRequest(_message.Message):
    __slots__ = ("key",)
    KEY_FIELD_NUMBER: _ClassVar[int]
    key: str
    def __init__(self, key: _Optional[str] = ...) -> None: ...

class Lock(_message.Message):
    __slots__ = ("key", "lease", "token")
    KEY_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    key: str
    lease: int
    token: int
    def __init__(self, key: _Optional[str] = ..., lease: _Optional[int] = ..., token: _Optional[int] = ...) -> None: ...

class Command(_message.Message):
    __slots__ = ("grant", "renew", "revoke", "acquire", "release", "tick")
    GRANT_FIELD_NUMBER: _ClassVar[int]
    RENEW_FIELD_NUMBER: _ClassVar[int]
    REVOKE_FIELD_NUMBER: _ClassVar[int]
    ACQUIRE_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    TICK_FIELD_NUMBER: _ClassVar[int]
    grant: GrantRequest
    renew: LeaseRequest
    revoke: LeaseRequest
    acquire: LockRequest
    release: LockRequest
    tick: bool
    def __init__(self, grant: _Optional[_Union[GrantRequest, _Mapping]] = ..., renew: _Optional[_Union[LeaseRequest, _Mapping]] = ..., revoke: _Optional[_Union[LeaseRequest, _Mapping]] = ..., acquire: _Optional[_Union[LockRequest, _Mapping]] = ..., release: _Optional[_Union[LockRequest, _Mapping]] = ..., tick: _Optional[bool] = ...) -> None: ...

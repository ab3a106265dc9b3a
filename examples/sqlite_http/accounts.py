"""An ordinary SQLAlchemy application: accounts that lock after three failed logins."""

import hashlib
import hmac

from sqlalchemy import select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

MAX_FAILURES = 3


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"

    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(unique=True)
    salt: Mapped[bytes]
    digest: Mapped[bytes]
    failures: Mapped[int] = mapped_column(default=0)


def hash_password(password: str, salt: bytes) -> bytes:
    return hashlib.scrypt(password.encode(), salt=salt, n=2**14, r=8, p=5)


def find(session: Session, name: str) -> Account | None:
    return session.scalar(select(Account).where(Account.name == name))


def create(session: Session, name: str, salt: bytes, digest: bytes) -> int | None:
    """Returns the id of a new account, or None if the name is taken."""
    if find(session, name):
        return None
    account = Account(name=name, salt=salt, digest=digest)
    session.add(account)
    session.commit()
    return account.id


def log_in(session: Session, account_id: int, digest: bytes) -> bool:
    """Returns whether the login succeeds, and counts it if it fails."""
    account = session.get(Account, account_id)
    if account is None or account.failures >= MAX_FAILURES:
        return False
    is_correct = hmac.compare_digest(digest, account.digest)
    account.failures = 0 if is_correct else account.failures + 1
    return is_correct

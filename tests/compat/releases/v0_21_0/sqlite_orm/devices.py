"""An ordinary SQLAlchemy application. As a script, it registers its arguments in the file app.db."""

import sys

from sqlalchemy import create_engine, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column


class Base(DeclarativeBase):
    pass


class Device(Base):
    __tablename__ = "devices"

    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(unique=True)


def register(session: Session, name: str) -> int:
    device = Device(name=name)
    session.add(device)
    session.commit()
    return device.id


def find(session: Session, name: str) -> int | None:
    return session.scalar(select(Device.id).where(Device.name == name))


if __name__ == "__main__":
    engine = create_engine("sqlite:///app.db")
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        for name in sys.argv[1:]:
            print("device", register(session, name))

import os
from decimal import Decimal

from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

ADDRESS = f"tester@127.0.0.1:{os.environ['DATABASE_PORT']}/postgres"

Session = sessionmaker(create_engine(f"postgresql+psycopg://{ADDRESS}", pool_pre_ping=True))
AsyncSession = async_sessionmaker(
    create_async_engine(f"postgresql+asyncpg://{ADDRESS}", pool_pre_ping=True), expire_on_commit=False
)


class Base(DeclarativeBase):
    pass


class Order(Base):
    __tablename__ = "shop_order"

    id: Mapped[int] = mapped_column(primary_key=True)
    total: Mapped[Decimal]
    status: Mapped[str] = mapped_column(default="new")

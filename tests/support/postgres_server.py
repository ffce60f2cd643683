"""A PostgreSQL server of a test's own, and a pooler before it: in folders of their own, on free ports, as a user without
rights."""

import contextlib
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import psycopg

from tests.support.ports import free_ports
from tests.support.waiting import SECONDS, eventually

DEBIAN = Path("/usr/lib/postgresql")  # has a folder for each version, and none of them is on the path


def binary(name: str) -> str | Path:
    newest = max(DEBIAN.glob(f"*/bin/{name}"), key=lambda path: float(path.parts[4]), default=None)
    found = shutil.which(name, path=f"{os.environ.get('PATH', '')}:/usr/sbin") or newest
    assert found, f"{name} is not installed; tools/system-packages test says how to get it"
    return found


def plain_user() -> pwd.struct_passwd | None:
    """Whom to run servers as that refuse root; None: this is not root."""
    if os.geteuid() != 0:
        return None
    names = {entry.pw_name: entry for entry in pwd.getpwall()}
    return names.get("postgres") or names["nobody"]


def folder_for(user: pwd.struct_passwd | None, name: str) -> Path:
    """Not below pytest's own folders, which are closed to other users."""
    folder = Path(tempfile.mkdtemp(prefix=f"{name}-"))
    if user is not None:
        os.chown(folder, user.pw_uid, user.pw_gid)
    return folder


def identity(user: pwd.struct_passwd | None) -> dict[str, object]:
    """For Popen."""
    return {} if user is None else {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}


class PostgresServer:
    """Running after construction; `stop()` and `start()` keep what was committed. durable: also when the machine fails."""

    def __init__(self, *, durable: bool = False, **settings: object):
        self._user = plain_user()
        self.folder = folder_for(self._user, "postgres")
        subprocess.run(
            [
                binary("initdb"),
                "-D",
                self.folder / "data",
                "-U",
                "tester",
                "-A",
                "trust",
                "-E",
                "UTF8",
                "--no-locale",
                "-N",
            ],
            check=True,
            stdout=subprocess.DEVNULL,
            cwd=self.folder,
            **identity(self._user),  # type: ignore[call-overload]
        )
        (self.port,) = free_ports(1)
        self.settings = {
            "port": self.port,
            "listen_addresses": "127.0.0.1",
            "unix_socket_directories": self.folder,
            "fsync": "on" if durable else "off",
            "max_connections": 200,
            **settings,
        }
        self.dsn = f"host=127.0.0.1 port={self.port} user=tester dbname=postgres"
        self.start()

    def start(self) -> None:
        options = [word for name, value in self.settings.items() for word in ("-c", f"{name}={value}")]
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen(
                [binary("postgres"), "-D", self.folder / "data", *options],
                stdout=log,
                stderr=log,
                cwd=self.folder,
                **identity(self._user),  # type: ignore[call-overload]
            )
        try:
            eventually(self._answers, "postgres answers")
        except AssertionError:
            raise AssertionError((self.folder / "log").read_text()) from None

    def _answers(self) -> bool:
        assert self.process.poll() is None
        with contextlib.suppress(psycopg.OperationalError), psycopg.connect(self.dsn):
            return True
        return False

    def stop(self, number: int = signal.SIGINT) -> None:
        """SIGINT: connections are cut. SIGQUIT: as a crash, which is recovered from at the next start."""
        self.process.send_signal(number)
        self.process.wait(SECONDS)

    def run(self, statement: str, *parameters: object) -> list[tuple[object, ...]]:
        with psycopg.connect(self.dsn, autocommit=True) as connection:
            cursor = connection.execute(statement.encode(), parameters)
            return cursor.fetchall() if cursor.description else []

    def close(self) -> None:
        if self.process.poll() is None:
            self.stop(signal.SIGQUIT)
        shutil.rmtree(self.folder)

    def forget(self, schema: str) -> None:
        """As it was when it was made: that takes a tenth of the time."""
        with psycopg.connect(self.dsn, options=f"-c search_path={schema}") as connection:
            rows = connection.execute(
                "SELECT tablename FROM pg_tables WHERE schemaname = %s"
                " AND tablename NOT IN ('migrations', 'notification_channel')",
                (schema,),
            ).fetchall()
            if rows:
                tables = ", ".join(name for (name,) in rows)
                connection.execute(f"TRUNCATE {tables} RESTART IDENTITY".encode())
                connection.execute("INSERT INTO leader DEFAULT VALUES")
                connection.execute("INSERT INTO inbox_seen DEFAULT VALUES")


class Pooler:
    """pgbouncer, which gives a client another session of the server for each transaction."""

    def __init__(self, server: PostgresServer):
        user = plain_user()
        self.folder = folder_for(user, "pgbouncer")
        (self.port,) = free_ports(1)
        settings = self.folder / "pgbouncer.ini"
        settings.write_text(
            f"[databases]\n* = host=127.0.0.1 port={server.port} user=tester\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {self.port}\nunix_socket_dir =\n"
            "auth_type = any\npool_mode = transaction\ndefault_pool_size = 5\nmax_client_conn = 500\n"
        )
        self.dsn = server.dsn.replace(f"port={server.port}", f"port={self.port}")
        with (self.folder / "log").open("ab") as log:
            self.process = subprocess.Popen([binary("pgbouncer"), settings], stdout=log, stderr=log, **identity(user))  # type: ignore[call-overload]
        try:
            eventually(self._answers, "pgbouncer answers")
        except AssertionError:
            raise AssertionError((self.folder / "log").read_text()) from None

    def _answers(self) -> bool:
        with contextlib.suppress(psycopg.OperationalError), psycopg.connect(self.dsn):
            return True
        return False

    def close(self) -> None:
        self.process.kill()
        self.process.wait(SECONDS)
        shutil.rmtree(self.folder)

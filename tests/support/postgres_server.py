"""Temporary PostgreSQL and PgBouncer servers, which run on free ports as an unprivileged user."""

import contextlib
import functools
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import psycopg

from tests.support.ports import free_ports
from tests.support.waiting import SECONDS, eventually

DEBIAN = Path("/usr/lib/postgresql")  # Has one subdirectory per version; none of them is on PATH.


def binary(name: str) -> str | Path:
    newest = max(DEBIAN.glob(f"*/bin/{name}"), key=lambda path: float(path.parts[4]), default=None)
    found = shutil.which(name, path=f"{os.environ.get('PATH', '')}:/usr/sbin") or newest
    assert found, f"{name} is not installed; run tools/system-packages test"
    return found


def unprivileged_user() -> pwd.struct_passwd | None:
    """Return the user for servers that refuse to run as root, or None if the tests do not run as root."""
    if os.geteuid() != 0:
        return None
    names = {entry.pw_name: entry for entry in pwd.getpwall()}
    return names.get("postgres") or names["nobody"]


def make_directory_for(user: pwd.struct_passwd | None, name: str) -> Path:
    """Create a temporary directory owned by `user`. Other users cannot enter pytest's temporary directories."""
    directory = Path(tempfile.mkdtemp(prefix=f"{name}-"))
    if user is not None:
        os.chown(directory, user.pw_uid, user.pw_gid)
    return directory


def run_as(user: pwd.struct_passwd | None) -> dict[str, object]:
    """Return the Popen arguments that run a process as `user`."""
    return {} if user is None else {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}


@functools.cache
def initial_data() -> bytes:
    """Return a tar archive of a new `data` directory. Extracting it takes a fraction of the time that initdb needs."""
    user = unprivileged_user()
    directory = make_directory_for(user, "initdb")
    options: dict[str, Any] = {"check": True, "cwd": directory, "stdout": subprocess.PIPE, **run_as(user)}
    try:
        flags = ["-U", "tester", "-A", "trust", "-E", "UTF8", "--no-locale", "-N"]
        subprocess.run([binary("initdb"), "-D", "data", *flags], **options)
        return subprocess.run(["tar", "-cf", "-", "data"], **options).stdout
    finally:
        shutil.rmtree(directory)


class PostgresServer:
    """A PostgreSQL server that starts on construction. Committed data survives `stop()` and `start()`.

    Args:
        durable: Enable fsync.
        settings: Additional postgresql.conf settings.
    """

    def __init__(self, *, durable: bool = False, **settings: object):
        self._user = unprivileged_user()
        self.directory = make_directory_for(self._user, "postgres")
        subprocess.run(["tar", "-xpf", "-"], input=initial_data(), check=True, cwd=self.directory, **run_as(self._user))  # type: ignore[call-overload]
        (self.port,) = free_ports(1)
        self.settings = {
            "port": self.port,
            "listen_addresses": "127.0.0.1",
            "unix_socket_directories": self.directory,
            "fsync": "on" if durable else "off",
            "max_connections": 200,
            **settings,
        }
        self.dsn = f"host=127.0.0.1 port={self.port} user=tester dbname=postgres"
        self.start()

    def start(self) -> None:
        options = [word for name, value in self.settings.items() for word in ("-c", f"{name}={value}")]
        with (self.directory / "log").open("ab") as log:
            self.process = subprocess.Popen(
                [binary("postgres"), "-D", self.directory / "data", *options],
                stdout=log,
                stderr=log,
                cwd=self.directory,
                **run_as(self._user),  # type: ignore[call-overload]
            )
        try:
            eventually(self._is_ready, "PostgreSQL to accept connections")
        except AssertionError:
            raise AssertionError((self.directory / "log").read_text()) from None

    def _is_ready(self) -> bool:
        assert self.process.poll() is None
        with contextlib.suppress(psycopg.OperationalError), psycopg.connect(self.dsn):
            return True
        return False

    def stop(self, number: int = signal.SIGINT) -> None:
        """Stop the server. SIGINT is a fast shutdown; SIGQUIT simulates a crash, so the next start runs recovery."""
        self.process.send_signal(number)
        self.process.wait(SECONDS)

    def run(self, statement: str, *parameters: object) -> list[tuple[object, ...]]:
        with psycopg.connect(self.dsn, autocommit=True) as connection:
            cursor = connection.execute(statement.encode(), parameters)
            return cursor.fetchall() if cursor.description else []

    def close(self) -> None:
        if self.process.poll() is None:
            self.stop(signal.SIGQUIT)
        shutil.rmtree(self.directory)

    def reset_schema(self, schema: str) -> None:
        """Reset the task tables in `schema` to their initial content. This is ten times as fast as recreating them."""
        with psycopg.connect(self.dsn, options=f"-c search_path={schema}") as connection:
            # TRUNCATE replaces the files of a table and its indexes, which is slow, so unused tables are left out.
            rows = connection.execute(
                "SELECT relname FROM pg_class WHERE relnamespace = to_regnamespace(%s) AND relkind = 'r'"
                " AND relname NOT IN ('task_migrations', 'notification_channel')"
                " AND (pg_relation_size(oid) > 0 OR reltuples >= 0 OR relname IN ('leader', 'inbox_seen', 'last_flush')"
                " OR oid IN (SELECT attrelid FROM pg_attribute WHERE attidentity <> ''))",
                (schema,),
            ).fetchall()
            if rows:
                tables = ", ".join(name for (name,) in rows)
                connection.execute(f"TRUNCATE {tables} RESTART IDENTITY".encode())
                connection.execute("INSERT INTO leader DEFAULT VALUES")
                connection.execute("INSERT INTO inbox_seen DEFAULT VALUES")
                connection.execute("INSERT INTO token_floors DEFAULT VALUES")
                connection.execute("INSERT INTO last_flush DEFAULT VALUES")


class Pooler:
    """PgBouncer in transaction pooling mode, in which each transaction may use a different server session."""

    def __init__(self, server: PostgresServer):
        user = unprivileged_user()
        self.directory = make_directory_for(user, "pgbouncer")
        (self.port,) = free_ports(1)
        settings = self.directory / "pgbouncer.ini"
        settings.write_text(
            f"[databases]\n* = host=127.0.0.1 port={server.port} user=tester\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {self.port}\nunix_socket_dir =\n"
            "auth_type = any\npool_mode = transaction\ndefault_pool_size = 5\nmax_client_conn = 500\n"
        )
        self.dsn = server.dsn.replace(f"port={server.port}", f"port={self.port}")
        with (self.directory / "log").open("ab") as log:
            self.process = subprocess.Popen([binary("pgbouncer"), settings], stdout=log, stderr=log, **run_as(user))  # type: ignore[call-overload]
        try:
            eventually(self._is_ready, "PgBouncer to accept connections")
        except AssertionError:
            raise AssertionError((self.directory / "log").read_text()) from None

    def _is_ready(self) -> bool:
        with contextlib.suppress(psycopg.OperationalError), psycopg.connect(self.dsn):
            return True
        return False

    def close(self) -> None:
        self.process.kill()
        self.process.wait(SECONDS)
        shutil.rmtree(self.directory)

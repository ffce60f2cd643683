"""Published applications whose pins conflict run in production, each from an environment without fastcore."""

import base64
import os
import shutil
import signal
from pathlib import Path

import pytest

from tests.cli.support.production import Load, deploy, fetch, production, row, wait_for_end, wait_for_state
from tests.cli.support.sites import SiteEnvironment
from tests.support.installation import run_checked
from tests.support.up_command import Up
from tests.support.waiting import SECONDS, eventually

pytestmark = [pytest.mark.full, pytest.mark.timeout(900)]  # The first run installs and migrates the applications.

# pretalx requires redis-py 8.0, and Fief one below 6. fastcore requires newer versions of gunicorn and pydantic.
PRETALX = SiteEnvironment("pretalx", ("pretalx==2026.2.1", "gunicorn==26.0.0"), python="3.13")
# Its version of Typer fails with a newer Click.
FIEF = SiteEnvironment("fief", ("fief-server==0.30.0", "click<8.2"), python="3.12", without=("psycopg2",))
PRETALX_SETTINGS = """
import os
os.environ["PRETALX_REDIS"] = os.environ.get("FASTCORE_KV_URL", "redis://unused")
from pretalx.settings import *

# Building the front end would need npm.
STORAGES["staticfiles"] = {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"}
VITE_IGNORE = True
"""


def check_deploy_and_freeze(up: Up, path: str) -> None:
    wait_for_state(up, "running")
    with Load(up, path) as load:
        load.wait_for_more()
        wait_for_end(deploy(up))
        load.wait_for_more()
    load.assert_undisturbed()

    frozen = row(up)["pid"]
    os.killpg(frozen, signal.SIGSTOP)
    wait_for_state(up, "not responding")
    eventually(lambda: row(up)["restarts"] == 1, "the watchdog has replaced web", 30 + SECONDS)
    assert wait_for_state(up, "running")["last_exit"] == "killed after 30 s without an answer"
    assert fetch(up, path)[0] == 200
    wait_for_end(frozen)


def test_pretalx_runs_under_gunicorn(tmp_path: Path) -> None:
    (tmp_path / "site_settings.py").write_text(PRETALX_SETTINGS)
    variables = PRETALX.activate() | {"DJANGO_SETTINGS_MODULE": "site_settings", "PRETALX_DATA_DIR": str(tmp_path)}
    variables |= {"PRETALX_DEBUG": "False", "PRETALX_SITE_URL": "http://127.0.0.1"}
    migrated = PRETALX.directory / "db.sqlite3"  # Migrating is slow, so the result is kept with the environment.
    if not migrated.exists():
        run_checked("python", "-m", "django", "migrate", cwd=tmp_path, env=variables)
        shutil.move(tmp_path / "db.sqlite3", migrated)
    shutil.copy(migrated, tmp_path)
    with production(tmp_path, "web: gunicorn pretalx.wsgi\n", "--without=tasks,realtime", **variables) as up:
        check_deploy_and_freeze(up, "/orga/login/")
        assert "pretalx" in fetch(up, "/orga/login/")[1]
        assert fetch(up, "/healthcheck/")[0] == 200  # It reads the database, and writes to the key-value store.


def test_fief_runs_under_uvicorn(tmp_path: Path) -> None:
    variables = FIEF.activate() | {"TELEMETRY_ENABLED": "false", "GENERATED_JWK_SIZE": "2048"}
    variables |= {"SECRET": "secret", "FIEF_CLIENT_ID": "client", "FIEF_CLIENT_SECRET": "secret"}
    variables["ENCRYPTION_KEY"] = base64.urlsafe_b64encode(bytes(32)).decode()
    run_checked("fief", "migrate", cwd=tmp_path, env=variables)
    procfile = "web: REDIS_URL=$FASTCORE_KV_URL uvicorn fief.app:app\n"
    with production(tmp_path, procfile, "--without=tasks,realtime", **variables) as up:
        check_deploy_and_freeze(up, "/.well-known/jwks.json")
        assert '"kty":"RSA"' in fetch(up, "/.well-known/jwks.json")[1]

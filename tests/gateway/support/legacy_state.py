"""State that gateways of version 0.1.0 have written, in legacy_state.tar.gz, and the program that made them write it.

    python -m tests.gateway.support.legacy_state build/earlier/lib

The argument is the build that `make test-upgrade` leaves. The archive has these directories, each with the settings as
old.yaml and the state directory as state/:

    first    One machine without Redis.
    later    The same machine after more changes and requests.
    second   Another machine without Redis, which has loaded the same customer and keeps revocations in its own file.
    shared   A machine with Redis, whose keys are in redis.msgpack, and with shared quotas.
"""

import json
import os
import shutil
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import msgspec
import redis

from tests.gateway.support.process import Gateway
from tests.gateway.support.store_fleet import call, status_with
from tests.support.redis_server import RedisServer

ARCHIVE = Path(__file__).with_suffix(".tar.gz")
UNTIL = time.time() + 86_400
ROUTES = """
routes: [{path: /, auth: customers, respond: {status: 200}}]
"""
SETTINGS = """
auth:
  providers: {customers: {api_keys: {consumers: true}}}
  REVOCATIONS
rate_limits:
  monthly: {rate: 100, period: 30d, by: [user], shared: SHARED}
  daily: {rate: 20, period: 1d, by: ["claim:sub", "claim:plan"], shared: SHARED}
  bucket: {rate: 100, period: 30d, burst: 100, cost: 2, by: user, shared: SHARED}
  per_address: {rate: 1000, period: 1d, by: [ip]}
plans:
  free: {rate_limits: [daily, monthly]}
  paid: {rate_limits: [monthly]}
  metered: {rate_limits: [bucket]}
defaults: {rate_limits: [per_address]}
"""


def extract(directory: Path) -> float:
    """Unpack the archive, and return the Unix time at which it was written.

    The revocations are renewed, because they last at most a year.
    """
    subprocess.run(["tar", "-xf", ARCHIVE, "--no-same-owner", "-C", directory], check=True)
    for file in [*directory.glob("*/state/revocations"), directory / "second/revoked.jsonl"]:
        lines = [json.loads(line) | {"until": UNTIL} for line in file.read_text().splitlines()]
        file.write_text("".join(f"{json.dumps(line)}\n" for line in lines))
    return float((directory / "written").read_text())


def load_redis(client: redis.Redis, directory: Path) -> None:
    for command in msgspec.msgpack.decode((directory / "shared/redis.msgpack").read_bytes()):
        if command[1].endswith(b"{revocations}:log") and (member := command[3]):
            command[3] = member[:8] + struct.pack("<d", UNTIL) + member[16:]
        client.execute_command(*command)


def _dump_redis(client: redis.Redis) -> bytes:
    commands: list[tuple[object, ...]] = []
    for key in client.scan_iter():
        match client.type(key):
            case b"string":
                commands.append(("SET", key, client.get(key)))
            case b"list":
                commands.append(("RPUSH", key, *client.lrange(key, 0, -1)))
            case b"zset":
                commands += [("ZADD", key, score, text) for text, score in client.zrange(key, 0, -1, withscores=True)]
    return msgspec.msgpack.encode(commands)


def _start(directory: Path, extra: str = "", revocations: str = "", shared: str = "false") -> Gateway:
    directory.mkdir(exist_ok=True)
    os.chdir(directory)
    settings = SETTINGS.replace("REVOCATIONS", revocations).replace("SHARED", shared) + ROUTES + extra
    (directory / "old.yaml").write_text(settings)
    return Gateway(directory.parent.parent, settings, state=directory / "state", token=True)


def _call(gateway: Gateway, method: str, path: str, body: object = None) -> None:
    status, response = call(gateway, method, path, body)
    assert status < 300, response


def _create(gateway: Gateway, name: str, plan: str, *keys: str, **fields: object) -> None:
    _call(gateway, "POST", "/consumers", {"name": name, "plan": plan, "keys": [{"key": key} for key in keys], **fields})


def _revoke_last_key(gateway: Gateway, name: str) -> None:
    key_id = call(gateway, "GET", f"/consumers/{name}")[1]["keys"][-1]["id"]
    _call(gateway, "DELETE", f"/consumers/{name}/keys/{key_id}")


def _use(gateway: Gateway, key: str, requests: int) -> None:
    assert [status_with(gateway, key) for _ in range(requests)] == [200] * requests


def _populate(gateway: Gateway) -> None:
    _create(gateway, "acme", "paid", "acme-key", "acme-spare", "acme-revoked", groups=["eu"], scopes=["read"])
    _create(gateway, "hobby", "free", "hobby-key", "hobby-leaked")
    _create(gateway, "robot", "metered", "robot-key")
    _create(gateway, "former", "free", "former-key")
    _revoke_last_key(gateway, "acme")
    _call(gateway, "DELETE", "/consumers/former")
    _call(gateway, "POST", "/tokens/revoke", {"token": "hobby-leaked", "for": "300d"})
    _use(gateway, "acme-key", 7)
    _use(gateway, "hobby-key", 5)
    _use(gateway, "robot-key", 3)


def _write(root: Path) -> None:
    gateway = _start(root / "first")
    _populate(gateway)
    (root / "acme.json").write_bytes(msgspec.json.encode(call(gateway, "GET", "/consumers/acme")[1]))
    gateway.stop()

    shutil.copytree(root / "first", root / "later")
    gateway = _start(root / "later")
    _use(gateway, "acme-key", 2)
    _revoke_last_key(gateway, "acme")
    _call(gateway, "PUT", "/consumers", [{"name": "acme", "groups": ["us"]}])
    _call(gateway, "PUT", "/consumers", [{"name": "hobby", "groups": ["us"]}])
    _call(gateway, "POST", "/consumers/hobby/keys", {"key": "hobby-later"})
    _call(gateway, "DELETE", "/consumers/robot")
    _create(gateway, "newcomer", "free", "newcomer-key")
    gateway.stop()

    gateway = _start(root / "second", revocations="revocations: revoked.jsonl")
    _create(gateway, "acme", "paid", "acme-key", "acme-second", groups=["eu"], scopes=["read"])
    _call(gateway, "POST", "/tokens/revoke", {"token": "acme-second", "for": "300d"})
    _use(gateway, "acme-key", 4)
    gateway.stop()

    server = RedisServer(root.parent)
    os.environ["OLD_REDIS"] = server.url
    gateway = _start(root / "shared", "redis: {url: '${OLD_REDIS}', wait_for_revocations: true}\n", shared="true")
    _populate(gateway)
    gateway.stop()
    (root / "shared/redis.msgpack").write_bytes(_dump_redis(server.client(protocol=2)))
    server.close()
    (root / "written").write_text(str(time.time()))


def main(build: str) -> None:
    os.environ["PYTHONPATH"] = str(Path(build).absolute())
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory, "archive")
        root.mkdir()
        _write(root)
        subprocess.run(["tar", "-czf", ARCHIVE, "--owner=0", "--group=0", "-C", root, "."], check=True)


if __name__ == "__main__":
    main(*sys.argv[1:])

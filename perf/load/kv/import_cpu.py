"""Compare the CPU time of `fastcore kv import` and its target with that of a Redis replica that loads the same keys.

usage: python -m perf.load.kv.import_cpu [--keys N]

Half of the keys are strings, and the rest small collections of the five other types. A third have a TTL. The importer's
time includes its start-up; the servers' times do not.
"""

import argparse
import resource
import subprocess
import time
from contextlib import closing

from fastcore_services.kv.transfer.client import Connection
from perf.load.kv.restart import execute, service
from perf.support.loadlib import Service, cpu_seconds, fastcore_command, free_port, running, temp_directory

FILL = """
for n = tonumber(ARGV[1]), tonumber(ARGV[2]) do
    local text = redis.sha1hex(n)
    local command = ({
        {'RPUSH', 'list:' .. n, text, 'b', n}, {'SADD', 'set:' .. n, text, 'b', n},
        {'HSET', 'hash:' .. n, 'name', text, 'n', n}, {'ZADD', 'zset:' .. n, n, text, 1, 'a'},
        {'XADD', 'stream:' .. n, '*', 'name', text},
    })[n % 10 + 1] or {'SET', 'string:' .. n, text}
    redis.call(unpack(command))
    if n % 3 == 0 then redis.call('EXPIRE', command[2], 86400) end
end
"""


def fill(port: int, keys: int) -> None:
    with closing(Connection(("127.0.0.1", port), "", None)) as server:
        for first in range(0, keys, 50_000):
            server.execute("EVAL", FILL, 0, first, min(keys, first + 50_000) - 1)


def redis(name: str) -> Service:
    port = free_port()
    return Service(name, ["redis-server", "--port", str(port), "--save", "", "--repl-diskless-sync-delay", "0"], port)


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, default=1_000_000, help="number of keys (1000000)")
    args = parser.parse_args(argv)
    with temp_directory() as directory, running(redis("source"), directory) as source:
        fill(source.port, args.keys)
        with running(redis("replica"), directory) as replica:
            execute(replica.port, b"REPLICAOF 127.0.0.1 %d" % source.port)
            while b"master_link_status:up" not in execute(replica.port, b"INFO replication"):
                time.sleep(0.1)
            theirs = cpu_seconds(replica.pid)
        with running(service(directory), directory) as node:
            execute(node.port, b"PING")
            idle = cpu_seconds(node.pid)
            before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
            flags = [f"redis://127.0.0.1:{source.port}", "--port", str(node.port), "--work-dir", str(directory)]
            subprocess.run([*fastcore_command(), "kv", "import", *flags], check=True)
            importer = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before
            server = cpu_seconds(node.pid) - idle
    ratio = (importer + server) / theirs
    print(f"CPU seconds: Redis replica {theirs:.2f}, importer {importer:.2f}, server {server:.2f}; {ratio:.1f} times")


if __name__ == "__main__":
    main()

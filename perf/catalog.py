"""All benchmarks, in the order of the report, and the suite that `make bench` runs."""

from collections.abc import Iterable
from typing import NamedTuple

from perf.support.results import Result


class Benchmark(NamedTuple):
    module: str
    title: str
    quick: str
    """The options of a smoke test."""
    guarantees: str
    """What each side promises, and how they differ."""


SHORT = "--seconds 1 --pairs 1"
PROXY = "Both sides have one worker and keep upstream connections open. Only fastcore adds Via and X-Forwarded-*."
NO_PEER = "There is no peer."
BASELINE = "There is no peer: fastcore is compared with its own baseline."
IN_MEMORY = "Both sides keep their data in the memory of one process."

# fmt: off
BENCHMARKS = {
    "control": Benchmark(
        "perf.load.gateway.control", "Control: nginx against itself", SHORT,
        "Both sides are the same nginx with the same configuration, so the true ratio is 1.",
    ),
    "system": Benchmark(
        "perf.load.system.benchmark", "The whole system", SHORT,
        "One application runs on fastcore, and on nginx, Celery, Redis and Centrifugo. fastcore syncs every job and "
        "key before it replies. Redis does so in stack-synced, and has its defaults in stack-default. The application "
        "is the web process. The servers are all but the web process and the job processes.",
    ),
    "gateway": Benchmark("perf.load.gateway.http1", "Gateway", f"{SHORT} --idle 500 --latency-seconds 1", PROXY),
    "tls": Benchmark(
        "perf.load.gateway.tls", "Gateway, TLS", SHORT,
        f"{PROXY} The certificate, TLS version, cipher suite, key exchange and session ticket setting are equal.",
    ),
    "static": Benchmark(
        "perf.load.gateway.static", "Static files", SHORT,
        "fastcore checks the file for each request. nginx keeps it open for an hour without checking it.",
    ),
    "features": Benchmark(
        "perf.load.gateway.features", "Gateway with features on", f"{SHORT} --users 1000",
        f"{PROXY} fastcore also checks a JWT's nbf, iat and revocation, and caches the result. "
        "It caches responses in shared memory, and nginx in files.",
    ),
    "metering": Benchmark(
        "perf.load.gateway.metering", "Gateway, usage meter", "--seconds 1 --pairs 1 --consumers 1000", BASELINE,
    ),
    "periodic": Benchmark(
        "perf.load.gateway.periodic", "Gateway, periodic work", "--seconds 1 --routes 10 --consumers 100", NO_PEER
    ),
    "startup": Benchmark("perf.load.gateway.startup", "Gateway, latency after start", f"{SHORT} --settle 0", PROXY),
    "soak": Benchmark("perf.load.gateway.soak", "Gateway, soak test", "--seconds 2 --rate 1000 --no-search", PROXY),
    "reloads": Benchmark(
        "perf.load.gateway.reloads", "Gateway, configuration reloads under load",
        "--seconds 2 --pairs 1 --reloads 2 --routes 100 --sockets 20", BASELINE,
    ),
    "overload": Benchmark("perf.load.gateway.overload", "Gateway, overloaded upstream", SHORT, BASELINE),
    "transfers": Benchmark(
        "perf.load.gateway.transfers", "Small requests during large transfers", SHORT,
        "Each proxy is compared with itself without transfers.",
    ),
    "worker": Benchmark("perf.load.worker.wsgi", "WSGI worker", SHORT, "One worker serves the same application."),
    "gunicorn": Benchmark("perf.load.worker.stock_gunicorn", "Services under stock gunicorn", SHORT, BASELINE),
    "tasks": Benchmark(
        "perf.load.tasks.broker", "Task queue, the broker", "--seconds 0.5 --pairs 1 --jobs 20000",
        "Both brokers sync to disk before they reply, except that beanstalkd does not in the delay and restart rows. "
        "fastcore also syncs each lease, so that a power cut cannot start a running job again. A fetch and an "
        "acknowledgement therefore take two syncs, against one in beanstalkd.",
    ),
    "tasks-python": Benchmark(
        "perf.load.tasks.end_to_end", "Task queue, Python workers and clients", "--seconds 0.5 --pairs 1",
        "fastcore syncs to disk before it replies. Redis does so with --synced-peers, except that the rows of an "
        "enqueue every 20 ms name it.",
    ),
    "tasks-celery": Benchmark(
        "perf.load.tasks.celery_bridge", "Task queue, Celery's tasks on the bridge", "--seconds 0.5 --pairs 1",
        "fastcore syncs to disk before it replies. Redis does so only in the row with appendfsync always.",
    ),
    "tasks-enqueue": Benchmark(
        "perf.load.tasks.durable_enqueue", "Task queue, sequential durable enqueue", "--seconds 0.5 --pairs 1",
        "fastcore syncs to disk before it replies. Redis does so only in the row with appendfsync always.",
    ),
    "tasks-postgres": Benchmark(
        "perf.load.tasks.postgres_peers", "Task queue on PostgreSQL", "--seconds 0.5 --pairs 1",
        "Both sides use the same PostgreSQL server, which syncs every commit. pgqueuer also logs each state change.",
    ),
    "tasks-river": Benchmark(
        "perf.load.tasks.postgres_cost", "Task queue, cost to PostgreSQL", "--seconds 0.5 --pairs 1",
        "Both sides use the same PostgreSQL server, which syncs every commit. River keeps completed jobs for a day.",
    ),
    "tasks-backlog": Benchmark(
        "perf.load.tasks.backlog", "Task queue, large backlog", "--jobs 20000 --pairs 1", BASELINE
    ),
    "tasks-waiters": Benchmark(
        "perf.load.tasks.waiters", "Task queue, asyncio waiters", "--seconds 0.5 --pairs 1", BASELINE
    ),
    "realtime": Benchmark(
        "perf.load.realtime.fanout", "Real-time server", f"{SHORT} --clients 500 --only fanout,bursts,protobuf,stalled",
        "fastcore checks permissions and keeps a history. The peers are minimal broadcast servers that do neither.",
    ),
    "realtime-centrifugo": Benchmark(
        "perf.load.realtime.centrifugo", "Real-time server against Centrifugo", f"{SHORT} --clients 200",
        "Both sides verify tokens, keep a history and recover from it. On Redis, only fastcore detects that a restart "
        "or a failover has lost publications.",
    ),
    "realtime-personal": Benchmark(
        "perf.load.realtime.personal", "Real-time server, personal channels", "--seconds 0.1 --pairs 1 --clients 200",
        "The baseline is one request that the gateway proxies.",
    ),
    "realtime-streams": Benchmark(
        "perf.load.realtime.streams.benchmark", "Streams from jobs to browsers",
        "--seconds 0.2 --pairs 1 --jobs 20 --readers 100 --streams 2000",
        "Both sides keep a stream in memory, and resume it from an ID. fastcore also runs a task queue and a gateway, "
        "which the peer lacks. It collects the tokens of 40 ms, while the peer sends each at once.",
    ),
    "kv": Benchmark(
        "perf.load.kv.standalone", "Key-value server", "--requests 4000 --pairs 1",
        "In the synced rows, all servers sync to disk before they reply (appendfsync always). In the others, none "
        "has a log unless the row says so. CPU time includes the child processes that rewrite a log.",
    ),
    "kv-commands": Benchmark(
        "perf.load.kv.commands", "Key-value server, by command", "--seconds 0.01 --pairs 1 --match ^Z",
        "Both servers log writes, and sync once a second (appendfsync everysec).",
    ),
    "kv-jobs": Benchmark(
        "perf.load.kv.job_throughput", "Celery and BullMQ on the key-value server", "--jobs 100 --pairs 1",
        "Both servers sync to disk before they reply (appendfsync always).",
    ),
    "kv-cache": Benchmark(
        "perf.load.kv.cache", "Key-value server as a cache", "--only hits --requests 20000",
        "Both servers have the same memory limit and eviction policy.",
    ),
    "kv-replica-memory": Benchmark(
        "perf.load.kv.replica_memory", "Key-value store, memory of a replicated node", "--scale 0.02",
        "Both sides sync writes and replicate them. Redis's forked children are not counted.",
    ),
    "kv-forwarding": Benchmark(
        "perf.load.kv.forwarding", "Key-value store, through a follower", "--requests 20000 --pairs 1", BASELINE
    ),
    "kv-sharding": Benchmark(
        "perf.load.kv.sharding", "Key-value store, sharded against replicated", "--seconds 1 --pairs 1", BASELINE
    ),
    "kv-cluster": Benchmark(
        "perf.load.kv.cluster", "Key-value store, three nodes", SHORT,
        "Both sides sync a write on two of three nodes before they reply, and reads are linearizable. etcd also keeps "
        "each key's history. In sharded mode, fastcore orders writes only within a shard.",
    ),
    "scaling": Benchmark(
        "perf.load.scaling.study", "Scaling",
        "--seconds 1 --runs 1 --routes 10,100 --connections 200,400 --websockets 200,400 --jobs 1000,10000 "
        "--keys 1000,10000 --nodes 1,3",
        f"{NO_PEER} Jobs and keys are synced to disk before they are acknowledged.",
    ),
    "lsm": Benchmark(
        "perf.micro.bench_lsm", "LSM store", "--quick",
        "Each write row names its durability. fastcore verifies checksums when it reads a block; LevelDB does not.",
    ),
    "store": Benchmark(
        "perf.load.store.endurance", "LSM store, long runs", "--gigabytes 0.02 --log-gigabytes 0.02",
        "fastcore verifies checksums when it reads a block; LevelDB does not.",
    ),
    "wal": Benchmark(
        "perf.micro.bench_wal", "Write-ahead log", "--quick", "Both sides of a ratio sync before they return."
    ),
    "cache": Benchmark("perf.micro.bench_cache", "Caches in process", "--quick", f"{IN_MEMORY} A dict never evicts."),
    "sharedcache": Benchmark(
        "perf.micro.bench_sharedcache", "Cache in shared memory", "--quick",
        "fastcore shares entries between the processes of one machine. Redis can serve other machines too, and a dict "
        "is not shared.",
    ),
    "limiter": Benchmark(
        "perf.micro.bench_limiter", "Rate limiter", "--quick",
        "GCRA admits a burst on top of the rate. The moving window of limits enforces a strict count, as fastcore "
        "does only in rows that name a strict window.",
    ),
    "skiplist": Benchmark("perf.micro.bench_skiplist", "Skip list", "--quick", IN_MEMORY),
    "jobindex": Benchmark("perf.micro.bench_jobindex", "Job index and timers", "--quick", IN_MEMORY),
    "keyspace": Benchmark("perf.micro.bench_keyspace", "Keyspace commands", "--quick", NO_PEER),
    "router": Benchmark("perf.micro.bench_router", "Router", "", BASELINE),
    "parser": Benchmark(
        "perf.micro.bench_http", "HTTP/1.1 parser", "--rounds 1", "Both sides parse the same request head."
    ),
    "websocket": Benchmark(
        "perf.micro.bench_websocket", "WebSocket frames", "--quick", "Both sides process the same frames."
    ),
    "resp": Benchmark("perf.micro.bench_resp", "RESP", "--quick", "Both sides process the same messages."),
    "hashing": Benchmark(
        "perf.micro.bench_hashing", "Hashing", "--quick",
        "Only the ketama rows run the same algorithm on both sides. zlib.crc32 has another polynomial than CRC-32C.",
    ),
}
# fmt: on

SUITE = {
    "control": "--seconds 2",
    "system": "",
    "gateway": "--seconds 1 --only small,10k-logged,p99,connect,nginx,haproxy",
    "tls": "--seconds 1",
    "static": "--seconds 1",
    "features": "--seconds 1 --only jwt,jwt-rs256,forged,forward-auth,window,json,tracing,cached,"
    "h2-h1,h2-h2,h2-bearer,grpc",
    "periodic": "",
    "worker": "--seconds 1",
    "tasks": "--seconds 1 --only one,many,pickup",
    "tasks-python": "--seconds 0.5 --only enqueue,done,pickup --synced-peers",
    "tasks-postgres": "--seconds 1 --only sequential,done",
    "tasks-river": "--seconds 2",
    "realtime": "--seconds 1 --only fanout,bursts",
    "realtime-centrifugo": "--seconds 1",
    "kv": "--requests 50000 --slower-ms 0,1",
    "kv-commands": "--seconds 0.2",
    "kv-jobs": "--jobs 500",
    "kv-cache": "--megabytes 16",
    "kv-cluster": "--seconds 1",
    "lsm": "--only put,get",
    "cache": "",
    "limiter": "",
    "skiplist": "",
    "parser": "",
}
"""The options of each benchmark in a complete run, which takes about two hours on two cores."""


def group_results(results: Iterable[Result]) -> dict[Benchmark, list[Result]]:
    """Group results by benchmark, in the catalog's order. Those of other programs come last."""
    known = {benchmark.module: benchmark for benchmark in BENCHMARKS.values()}
    groups: dict[Benchmark, list[Result]] = {benchmark: [] for benchmark in known.values()}
    for result in results:
        other = Benchmark(result.module, result.name, "", "See the method below.")
        groups.setdefault(known.get(result.module, other), []).append(result)
    return {benchmark: each for benchmark, each in groups.items() if each}

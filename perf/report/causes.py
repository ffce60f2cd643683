"""Why fastcore loses each row that docs/benchmarks.md shows as a loss."""

import re

NOT_PROFILED = "not profiled"

CAUSES = {
    # The whole system.
    r"^\d+ requests/s, .*CPU ms per second": "the broker and the periodic work run Python, where Redis and nginx run C",
    r"^\d+ requests/s, .*p99 in ms": NOT_PROFILED,
    r"^memory, .*peer: stack": "each of the four servers is a Python process",
    # The gateway.
    r"^99 bytes, [\d,]+ requests/s": NOT_PROFILED,
    r"^99 bytes, 1,000 connections": NOT_PROFILED,
    r"^TLS, full handshakes.*peer: nginx": "OpenSSL takes 67%; not profiled further",
    r"^static file of 1 MB": NOT_PROFILED,
    r"^forward auth": NOT_PROFILED,
    r"^HTTP/2 .*bearer token.*peer: haproxy-headers": NOT_PROFILED,
    r"^(HTTP/2|unary gRPC) .*peer: haproxy\)": "only fastcore adds eight headers; compare haproxy-headers",
    r"^JWT \(HS256\), a new token": "verification takes 30% of a token's first request, half of it in CPython",
    r"^JWT \(RS256\), a new token": NOT_PROFILED,
    # The task queue.
    r"^put, 1 connection": "the broker makes 73 Python calls for a put, and hands the sync to a thread",
    r"^fetch and acknowledge, 1 connection": "two syncs against one, because beanstalkd does not log a reservation",
    r"^fetch and acknowledge, 64 connections": "fastcore also logs each lease; not profiled further",
    r"^idle worker, push to delivery": "fastcore also syncs the lease before it delivers; not profiled further",
    r"^enqueue, sequential.*CPU-second": "the broker makes 73 Python calls for a put, of which none stands out",
    r"^an enqueue every 20 ms.*peer: celery\)": "fastcore syncs before it replies, and this Redis does not",
    r"^single enqueues": "each job passes the broker (240 of 530 µs), which pgqueuer does not have",
    r"^idle, all processes \(peer: default River": "the broker polls for transactional jobs, and sends heartbeats",
    r"^200 jobs a second .*until the start, p99": "a job that misses a waiting worker takes a second commit",
    r"^transactional enqueue": "a job is validated in SQL, and written to the inbox before its queue",
    # The real-time server.
    r"on Redis \(peer: Centrifugo\), Redis's CPU": "each script also runs INFO, a tenth of it, to detect lost writes",
    r"^connect through a webhook": "the webhook's HTTP client, h11, is written in Python",
    r"peer: Centrifugo": "the Python interpreter takes over half of a request, and no function stands out",
    # The key-value store.
    r"^SET of 16 KB": "the profile has no hot spot: both servers copy a value five times, and our checksum takes 2%",
    r"^HGET ": NOT_PROFILED,
    r"^(bullmq|celery)\b": NOT_PROFILED,
    r"^set of 1,000 words.*bytes per key": "a member of a large set takes 64 bytes, and 31 to 38 in Redis 8.8",
    r"resident bytes per key$": NOT_PROFILED,
    r"^allkeys-.*% hits": NOT_PROFILED,
    # The toolkit.
    r"^get, present": "copying blocks from the kernel takes 17%, and replacing cached ones 13%; LMDB maps its file",
    r"^(LRU|TTL) (hit|miss) by .*\(peer: dict": "a dict keeps neither an order of use nor times of expiry",
    r"^look up \(peer: SortedDict": "SortedDict looks a key up in a hash table, and a skip list searches for it",
    r"^iterate \(peer: SortedDict": NOT_PROFILED,
    r"peer: picohttpparser": NOT_PROFILED,
}
"""A regular expression for the labels of rows, and their cause in one line. The first match applies.

A cause comes from a profile, as in docs/performance-limits.md, or from a difference in the work. Do not guess one.
"""


def find_cause(label: str) -> str | None:
    for pattern, cause in CAUSES.items():
        if re.search(pattern, label):
            return cause
    return None

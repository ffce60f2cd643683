"""Jobs in a state, page by page. Each part is read along an index; a page goes on behind the last job that was looked
at."""

from collections.abc import Iterator
from typing import LiteralString

import msgspec
from msgspec import Struct

from fastcore_services.tasks.core.job import Job
from fastcore_services.tasks.store.interface import Filter, Page, State
from fastcore_services.tasks.store.postgres.lanes import Lanes
from fastcore_services.tasks.store.postgres.pool import Connections
from fastcore_services.tasks.store.postgres.rows import COLUMNS, found

LOOKED_AT = 10_000  # jobs for one page
AT_ONCE = 100  # read by one statement: each may have a megabyte
WIDTH = COLUMNS.count(",") + 1
KEY: tuple[LiteralString, ...] = ("key1", "key2", "key3", "key4")


class Part(Struct):
    where: LiteralString
    order: LiteralString
    lane: int = 0
    backwards: bool = False


DUE: dict[State, LiteralString] = {"ready": "run_at <= %(now)s", "scheduled": "run_at > %(now)s AND NOT failed"}


def parts(state: State, chosen: Filter, lanes: Lanes) -> list[Part]:
    match state:
        case "dead":
            return [Part("state = 'd'", "run_at, id", backwards=chosen.newest_first)]
        case "leased":
            return [Part("state IN ('t', 'l', 'c')", "token, id")]
        case "retries":
            return [Part("failed AND state IN ('w', 'p') AND run_at > %(now)s", "run_at, id")]
    queues = lanes.names() if chosen.queue is None else [chosen.queue]
    in_line = [lane.id for queue in queues for lane in lanes.of_queue(queue)]
    return [
        *(Part("state = 'w' AND lane = %(lane)s AND " + DUE[state], "run_at, id", lane) for lane in in_line),
        Part("state = 'p' AND " + DUE[state], "limited, lane, run_at, id"),
    ]


def page(db: Connections, lanes: Lanes, state: State, chosen: Filter, now: int, after: str | None, limit: int) -> Page:
    jobs: list[Job] = []
    mark: str | None = None
    for looked_at, (job, mark) in enumerate(_from(db, parts(state, chosen, lanes), now, after), 1):
        if chosen.matches(job):
            jobs.append(job)
        if len(jobs) == limit or looked_at == LOOKED_AT:
            return Page(jobs, mark)
    return Page(jobs, None)


def _from(db: Connections, all_parts: list[Part], now: int, after: str | None) -> Iterator[tuple[Job, str]]:
    """Each job with the mark behind which to go on: the number of its part, and its place there. Where lanes came
    meanwhile some jobs may be seen twice, or not."""
    number, *key = msgspec.json.decode(after) if after else [0]
    while number < len(all_parts):
        part = all_parts[number]
        behind: LiteralString = ""
        further: LiteralString = "<" if part.backwards else ">"
        order = part.order.replace(", ", " DESC, ") + " DESC" if part.backwards else part.order
        if key:
            behind = (
                " AND ("
                + part.order
                + ") "
                + further
                + " ("
                + ", ".join(["%(" + name + ")s" for name in KEY[: len(key)]])
                + ")"
            )
        statement = "SELECT " + COLUMNS + ", " + part.order + " FROM fastcore.jobs WHERE " + part.where + behind  # noqa: S608
        rows = db.run(
            statement + " ORDER BY " + order + " LIMIT %(most)s",
            {"now": now, "lane": part.lane, "most": AT_ONCE, **dict(zip(KEY, key, strict=False))},
        )
        for row in rows:
            key = list(row[WIDTH:])
            yield found(row[:WIDTH]).job, msgspec.json.encode([number, *key]).decode()
        if len(rows) < AT_ONCE:
            number, key = number + 1, []

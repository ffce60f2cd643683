"""Decides which problems to post to the webhook, so that a fleet posts each of them once. Does no I/O itself."""

from collections.abc import Callable, Iterable, Sequence

from msgspec import Struct

from fastcore_services.common.problems.conditions import CRITICAL, Layer
from fastcore_services.common.problems.listing import Problem
from fastcore_services.common.problems.wording import duration

FLAP_SECONDS = 900.0
FLAPS_MAX = 3
"""A problem that returns after this many endings within FLAP_SECONDS counts as open until it stays away that long."""
LINES_MAX = 20


class Notice(Struct):
    """What this instance knows about the posts for one problem. The times are seconds on the monotonic clock."""

    problem: Problem
    opened_at: float
    is_mine: bool = False
    """Whether this instance posts the present occurrence. It is decided once, when the problem opens."""
    is_open: bool = False
    is_posted: bool = False
    """Whether the receiver has been told of the opening, and not yet of the end."""
    closed_at: float = 0
    endings: list[float] = []

    @property
    def is_flapping(self) -> bool:
        return len(self.endings) > FLAPS_MAX


class Notifier(Struct):
    """The state of the posts. It is serializable, so that another worker can continue with it."""

    notices: dict[str, Notice] = {}

    def update(self, problems: Iterable[Problem], now: float, claim: Callable[[Problem], bool]) -> None:
        """Record the open problems.

        Args:
            claim: Returns whether this instance is to post a problem. It is called when the problem opens and, to keep
                the other instances from posting it later, again for as long as it lasts.
        """
        current = {problem.key: problem for problem in problems}
        for key, problem in current.items():
            if not problem.is_recovering:
                self._keep_open(self.notices.setdefault(key, Notice(problem, now)), problem, now, claim)
        for key, notice in list(self.notices.items()):
            if notice.is_open and key not in current:
                notice.is_open = False
                notice.closed_at = now
                notice.endings = [at for at in notice.endings if now - at < FLAP_SECONDS] + [now]
                self._excuse_symptoms(notice)
            if not notice.is_open and not notice.is_posted and now - notice.closed_at >= FLAP_SECONDS:
                del self.notices[key]

    def due(self, now: float) -> list[Notice]:
        """Return the notices whose opening or end has yet to be posted."""
        return [notice for notice in self.notices.values() if _is_due(notice, now)]

    def mark_posted(self, notices: Iterable[Notice]) -> None:
        for notice in notices:
            notice.is_posted = notice.is_open

    def _excuse_symptoms(self, ended: Notice) -> None:
        """Forget the endings of symptoms once an outage is over. One that comes with each outage does not flap."""
        cause = ended.problem
        if cause.severity != CRITICAL or cause.layer == Layer.SYMPTOM or ended.is_flapping:
            return
        for notice in self.notices.values():
            if notice.problem.layer == Layer.SYMPTOM and notice.is_open:
                notice.endings = []

    def _keep_open(self, notice: Notice, problem: Problem, now: float, claim: Callable[[Problem], bool]) -> None:
        notice.problem = problem
        if not notice.is_open:
            notice.is_open = True
            if not notice.is_posted:
                notice.opened_at = now
            is_claimed = claim(problem)
            notice.is_mine = is_claimed or notice.is_posted
        elif notice.is_mine:
            claim(problem)


def _is_due(notice: Notice, now: float) -> bool:
    if notice.is_open:
        return notice.is_mine and not notice.is_posted
    if notice.is_flapping and now - notice.closed_at < FLAP_SECONDS:
        return False
    return notice.is_posted


def compose(notices: Sequence[Notice], sender: str) -> str:
    """Return one message for `notices`, in Slack's markup: the new problems with causes first, then the ended ones."""
    ordered = sorted(notices, key=lambda notice: (not notice.is_open, notice.problem.layer))
    lines = [_describe(notice) for notice in ordered[:LINES_MAX]]
    if len(ordered) > LINES_MAX:
        lines.append(f"There are {len(ordered) - LINES_MAX} more changes; see `fastcore status`.")
    lines.append(f"_{sender}_")
    # Slack takes <...> for links and mentions, such as <!channel>.
    return "\n".join(lines).replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")


def _describe(notice: Notice) -> str:
    problem = notice.problem
    if not notice.is_open:
        lasted = duration(notice.closed_at - notice.opened_at)
        subject = f" `{problem.subject.replace('`', "'")}`" if problem.subject else ""
        return f"*Resolved* after {lasted}: {problem.name}{subject}"
    line = f"*{problem.severity.capitalize()}:* {problem.brief}\n{problem.advice} ({problem.runbook})"
    if len(notice.endings) == FLAPS_MAX:
        line += f"\nIt keeps returning, so its end is reported only after {duration(FLAP_SECONDS)} without it."
    return line

"""The options in a job's `custom` object that the broker interprets."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from fastcore_client._shared.retry_backoff import Backoff

NAME_MAX = 255  # Maximum length of a jid, job type or queue name, in bytes.
DEFAULT_PRIORITY = 128
YEAR = 366 * 86_400
TRACK_SECONDS = 1800
"""Default number of seconds to keep the final status and result of a job that has the `track` option."""

Name = Annotated[str, Meta(min_length=1, max_length=NAME_MAX)]


class Limit(Struct, omit_defaults=True, forbid_unknown_fields=True):
    """A concurrency or rate limit shared by all jobs with the same `key`, across queues.

    If jobs specify different values for one key, those of the most recently enqueued job apply.
    """

    key: Annotated[str, Meta(min_length=1, max_length=255)]
    concurrency: Annotated[int, Meta(ge=1, le=1_000_000)] | None = None
    """Maximum number of running jobs."""
    rate: Annotated[int, Meta(ge=1, le=1_000_000)] | None = None
    """Maximum number of job starts in any window of `per` seconds. They may all happen in one burst."""
    per: Annotated[float, Meta(gt=0, le=YEAR)] = 1.0


class Custom(Struct, omit_defaults=True):
    """The options in a job's `custom` object that the broker interprets. Other fields are user data.

    This is their only declaration. The C parser receives the names, the SQL trigger receives the types and bounds, and
    eager mode validates with this class. test_job_options.py fails until the SDK and the gRPC API know a new field.
    """

    priority: Annotated[int, Meta(ge=0, le=255)] | None = None
    expires_at: str | None = None
    unique_for: Annotated[int, Meta(ge=1, le=YEAR)] | None = None
    unique_until: Literal["success", "start", "end"] = "success"
    unique_key: Name | None = None
    arg_names: tuple[str, ...] = ()
    backoff: Backoff | None = None
    limit: Limit | None = None
    fairness_key: Annotated[str, Meta(max_length=NAME_MAX)] | None = None
    track: Annotated[int, Meta(ge=0, le=YEAR)] | bool | None = None
    takes_result: bool = False
    dedupe_for: Annotated[int, Meta(ge=1, le=YEAR)] | None = None
    enqueue_token: Annotated[str, Meta(pattern=r"^[!-~]{1,64}\Z")] | None = None
    enqueue_token_ttl: Annotated[int, Meta(ge=1, le=YEAR)] = 60
    notify: bool = False
    """Whether the broker enqueues a notice if the job is cancelled or dies, so that the application learns of it."""

    @property
    def uses_receipts(self) -> bool:
        """Whether the job asks the broker to remember its ID after it ends, so that a late duplicate is not run again.

        See the broker's `core/duplicates.py`.
        """
        return bool(self.dedupe_for or self.enqueue_token)

    @property
    def track_seconds(self) -> int:
        """The number of seconds to keep the job's status and result after it ends, or 0 to keep nothing.

        Faktory clients send `track: 1` to mean "enabled", so 1 selects the default, TRACK_SECONDS, not one second.
        """
        return TRACK_SECONDS if self.track in (True, 1) else int(self.track or 0)

    @property
    def is_linked(self) -> bool:
        """Whether the job uses an option that needs extra bookkeeping when the job ends.

        Those options are uniqueness, rate or concurrency limits, status tracking and deduplication.
        """
        return bool(self.unique_for or self.limit or self.track or self.uses_receipts or self.notify)

-- The tables of the job store. Times are Unix milliseconds from the brokers, whose clocks are expected to agree.
--
-- A job keeps one row for its whole life, so it is always in exactly one state. The partial indexes below are the
-- queues. Each update names the state and lease that it expects, so no lock is held between statements.
--
-- Functions, views and triggers are in ../sql, except for the functions that indexes need.

-- USAGE is public, so that one GRANT lets a role call `push`. The other functions run with the caller's privileges, and
-- the tables are private.
GRANT USAGE ON SCHEMA fastcore TO PUBLIC;

-- --- brokers ---

CREATE TABLE fastcore.brokers (
    id integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    name text NOT NULL,
    until bigint NOT NULL  -- When the broker's membership expires.
);

CREATE TABLE fastcore.leader (
    only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    broker integer,
    term bigint NOT NULL DEFAULT 0,
    until bigint NOT NULL DEFAULT 0
);
INSERT INTO fastcore.leader DEFAULT VALUES;

-- PostgreSQL has no privileges for LISTEN and NOTIFY. The brokers' notifications carry job ids and trigger queries, so
-- they use a channel whose name only roles with access to this table can learn.
CREATE TABLE fastcore.notification_channel (name text NOT NULL);
INSERT INTO fastcore.notification_channel VALUES (gen_random_uuid());

-- --- jobs ---

-- A lane has the jobs of one queue and priority.
CREATE TABLE fastcore.lanes (
    id integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    queue text COLLATE "C" NOT NULL,
    priority smallint NOT NULL,
    UNIQUE (queue, priority)
);

-- A lane's floor is a lower bound on `run_at` of its waiting jobs. Claims scan from there, which skips the dead tuples
-- of claimed jobs that a long transaction keeps from being vacuumed. Each floor update also leaves a dead tuple, so
-- floors are kept apart from `lanes` and read once per call.
CREATE TABLE fastcore.floors (
    lane integer PRIMARY KEY,
    floor bigint NOT NULL
);

-- Lower bounds on the tokens of leased and of parked jobs, which serve the same purpose.
CREATE TABLE fastcore.token_floors (
    only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    leased bigint NOT NULL DEFAULT 0,
    parked bigint NOT NULL DEFAULT 0
);
INSERT INTO fastcore.token_floors DEFAULT VALUES;

CREATE TABLE fastcore.queues (
    name text COLLATE "C" PRIMARY KEY,
    paused boolean NOT NULL
);

-- The waiting jobs of these queues whose `id` is at most `last_id` count as deleted, and are being deleted.
CREATE TABLE fastcore.purges (
    queue text COLLATE "C" PRIMARY KEY,
    last_id bigint NOT NULL
);

CREATE SEQUENCE fastcore.arrivals;
CREATE SEQUENCE fastcore.tokens;  -- Uncached, so that fencing tokens increase across all brokers.

-- Return the name of the line that a job waits in: that of its limit if it is parked, and otherwise ''.
CREATE FUNCTION fastcore.line_of(state "char", limited text) RETURNS text LANGUAGE sql IMMUTABLE AS
    $$ SELECT CASE WHEN state = 'p' THEN limited ELSE '' END $$;

CREATE TABLE fastcore.jobs (
    id bigint NOT NULL,               -- Increases in enqueue order.
    run_at bigint NOT NULL,           -- The due time or, for a dead job, the time of death.
    token bigint NOT NULL DEFAULT 0,  -- The fencing token of the last lease. Parking and unparking draw new ones.
    lane integer NOT NULL,
    broker integer,                   -- The broker that granted the lease.
    -- w: waiting; p: parked by its limit; t: claimed, with limits not checked yet; l: leased; c: leased and cancelled;
    -- d: dead.
    state "char" NOT NULL,
    failed boolean NOT NULL DEFAULT false,
    jid text COLLATE "C" PRIMARY KEY,
    limited text COLLATE "C",         -- The name of the job's limit.
    worker text,                      -- The worker that holds the lease.
    job bytea NOT NULL,               -- fastcore_services.tasks.core.job.Job in MessagePack
    claimed bigint,                   -- When the last lease began.
    claim_number bigint,              -- With `broker`, identifies the claim in case its result is lost.
    fairness_key text COLLATE "C",
    -- The `run_at` that the job received when it was last unparked. If it is parked again with that value, another
    -- queue or priority used the limit's capacity first.
    unparked_at bigint
) WITH (
    -- Dead tuples slow down every claim, so vacuum early and without throttling.
    autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 5000, autovacuum_vacuum_cost_delay = 0,
    autovacuum_analyze_scale_factor = 0.2, autovacuum_analyze_threshold = 5000
);
CREATE INDEX jobs_waiting ON fastcore.jobs (lane, run_at, id) WHERE state = 'w';
CREATE INDEX jobs_leased ON fastcore.jobs (token, lane) WHERE state IN ('t', 'l', 'c');
CREATE INDEX jobs_retries ON fastcore.jobs (run_at, id) WHERE failed AND state IN ('w', 'p');
CREATE INDEX jobs_dead ON fastcore.jobs (run_at, id) WHERE state = 'd';
-- Indexes of the parked, waiting and running jobs of each limit.
CREATE INDEX jobs_parked ON fastcore.jobs (limited, lane, run_at, id) WHERE state = 'p';
CREATE INDEX jobs_limited_waiting ON fastcore.jobs (limited, lane, run_at) WHERE limited IS NOT NULL AND state = 'w';
CREATE INDEX jobs_running ON fastcore.jobs (limited, token) WHERE limited IS NOT NULL AND state IN ('l', 'c');
CREATE INDEX jobs_by_share ON fastcore.jobs (lane, fastcore.line_of(state, limited), fairness_key, run_at, id)
WHERE fairness_key IS NOT NULL AND state IN ('w', 'p');
CREATE INDEX jobs_parked_by_token ON fastcore.jobs (token) INCLUDE (lane, run_at, id) WHERE state = 'p';
CREATE INDEX jobs_unparked ON fastcore.jobs (run_at) WHERE state = 'w' AND run_at = unparked_at;
CREATE INDEX jobs_parked_again ON fastcore.jobs (limited, id) WHERE state = 'p' AND run_at = unparked_at;

-- Leased jobs that were cancelled. Heartbeats read this small table, because an index on `jobs` would contain the dead
-- tuples of all past leases.
CREATE TABLE fastcore.cancelled (
    jid text COLLATE "C" PRIMARY KEY
);

-- Limits of job keys ("key:...") and of queues ("queue:..."). Starting a job increments `version`. Running jobs are
-- counted in `jobs`, so a crash cannot leak a permit.
CREATE TABLE fastcore.limits (
    name text COLLATE "C" PRIMARY KEY,
    rule text NOT NULL,               -- fastcore_services.tasks.core.limits.Limit as JSON
    starts text NOT NULL DEFAULT '[]', -- fastcore_services.tasks.core.limits.Starts as JSON
    until bigint NOT NULL DEFAULT 0,  -- When the last start leaves the rate window.
    version bigint NOT NULL DEFAULT 0,
    since bigint NOT NULL DEFAULT 0   -- A lower bound on the tokens of running jobs, where counting starts.
);

-- The order in which shares are served. A share that has only delayed jobs has a delayed turn, so claims skip it.
--
-- No statement waits for a row of this table. A transaction that adds a job to a share holds a KEY SHARE lock on the
-- share's turn, or inserts another turn if it cannot. A turn is deleted only under an exclusive lock, so no job is left
-- without one. Surplus turns are deleted when the share is served.
CREATE TABLE fastcore.turns (
    lane integer NOT NULL,
    line text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    due bigint NOT NULL,                     -- When the share was last served, or when its first job is due.
    id bigint NOT NULL DEFAULT nextval('fastcore.arrivals'),
    is_active boolean NOT NULL DEFAULT false -- Whether `due` is when the share was last served.
) WITH (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 1000, autovacuum_vacuum_cost_delay = 0);
CREATE INDEX turns_in_order ON fastcore.turns (lane, line, due, id);
CREATE INDEX turns_by_key ON fastcore.turns (key, lane, line);
ALTER TABLE fastcore.turns REPLICA IDENTITY FULL;

CREATE TABLE fastcore.schedules (
    name text COLLATE "C" PRIMARY KEY,
    last bigint NOT NULL,             -- The time of the last enqueued run.
    schedule text NOT NULL            -- fastcore_services.tasks.core.cron.Schedule as JSON
);

-- --- workers ---

-- One broker's record of one worker. A worker is alive while any of its sessions is. Each broker writes only its
-- own rows, and they outlive it.
CREATE TABLE fastcore.sessions (
    wid text COLLATE "C" NOT NULL,
    broker integer NOT NULL,
    seen bigint NOT NULL,                -- The time of the last request, by the broker's clock.
    timeout bigint NOT NULL,
    expires bigint NOT NULL,             -- By the database's clock.
    extended bigint NOT NULL DEFAULT 0,  -- Overrides an earlier `expires` after an outage; see `extend_sessions`.
    process text,                        -- Host name and pid, if the worker names them.
    info text NOT NULL,                  -- postgres.sessions.Info as JSON.
    PRIMARY KEY (wid, broker)
) WITH (fillfactor = 50);

-- Worker state that all brokers enforce. Workers without a row have the defaults.
CREATE TABLE fastcore.workers (
    wid text COLLATE "C" PRIMARY KEY,
    state text NOT NULL DEFAULT '',           -- '', 'quiet' or 'terminate'.
    process text,                             -- The process that `state` is meant for. A later one may reuse the wid.
    epoch bigint NOT NULL DEFAULT 0,          -- Connections with a lower epoch get no jobs.
    departed boolean NOT NULL DEFAULT false   -- The worker has sent BYE.
);

-- When leases expire. Most leases end long before the shortest reservation does, so the leader adds a row only for
-- those that have lasted for a while. This keeps an index off the hot path.
CREATE TABLE fastcore.lease_timers (
    jid text COLLATE "C" PRIMARY KEY,
    token bigint NOT NULL,
    until bigint NOT NULL
);
CREATE INDEX ON fastcore.lease_timers (until);

-- --- deduplication ---

-- Uniqueness keys, with the job that holds each one and its expiry time.
CREATE TABLE fastcore.unique_keys (
    key bytea PRIMARY KEY,
    jid text COLLATE "C" NOT NULL,
    until bigint NOT NULL
);
CREATE INDEX ON fastcore.unique_keys (until);

CREATE TABLE fastcore.receipts (  -- fastcore_services.tasks.core.duplicates.Receipt
    jid text COLLATE "C" PRIMARY KEY,
    token text NOT NULL,
    blocks_until bigint NOT NULL,
    until bigint NOT NULL
);
CREATE INDEX ON fastcore.receipts (until);

CREATE TABLE fastcore.idempotency_keys (
    key text COLLATE "C" PRIMARY KEY,
    until bigint NOT NULL,
    record bytea NOT NULL
);
CREATE INDEX ON fastcore.idempotency_keys (until);

-- --- outcomes ---

CREATE TABLE fastcore.tracks (
    jid text COLLATE "C" PRIMARY KEY,
    until bigint NOT NULL,
    ended boolean NOT NULL,
    status text NOT NULL              -- fastcore_services.tasks.store.interface.Track as JSON
);
CREATE INDEX ON fastcore.tracks (until);

CREATE TABLE fastcore.history (
    ordinal bigint NOT NULL,          -- The finish time in microseconds.
    jid text COLLATE "C" PRIMARY KEY,
    record bytea NOT NULL             -- fastcore_services.tasks.core.finished.FinishedJob as JSON
);
CREATE INDEX ON fastcore.history (ordinal, jid);

-- Brokers buffer their job history, so FLUSH cannot delete all of it. It records a bound instead, and brokers skip the
-- jobs below it when they write their buffers. Unlike finish times, row ids do not depend on the brokers' clocks.
CREATE TABLE fastcore.last_flush (
    only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    job_id bigint NOT NULL DEFAULT -1  -- Jobs whose `id` is at most this were enqueued before the last FLUSH.
);
INSERT INTO fastcore.last_flush DEFAULT VALUES;

-- --- batches and workflows ---

CREATE TABLE fastcore.groups (
    bid text COLLATE "C" PRIMARY KEY,
    until bigint NOT NULL,
    record bytea NOT NULL,            -- fastcore_services.tasks.core.groups.Group in MessagePack, as created
    collects_results boolean NOT NULL,
    total bigint NOT NULL DEFAULT 0,
    ended bigint NOT NULL DEFAULT 0,
    done bigint NOT NULL DEFAULT 0,
    committed boolean NOT NULL DEFAULT false,
    complete_state text NOT NULL DEFAULT '',
    success_state text NOT NULL DEFAULT ''
);
CREATE INDEX ON fastcore.groups (until);

CREATE TABLE fastcore.results (
    bid text COLLATE "C" NOT NULL,
    member bigint NOT NULL,           -- The member job's row id.
    result text NOT NULL,             -- JSON
    PRIMARY KEY (bid, member)
);

-- Finds a batch's callback by its jid before it is enqueued.
CREATE TABLE fastcore.callbacks (
    jid text COLLATE "C" PRIMARY KEY,
    bid text COLLATE "C" NOT NULL,
    until bigint NOT NULL  -- When the batch is forgotten.
);
CREATE INDEX ON fastcore.callbacks (until);

-- The records of workflows and steps are those of fastcore_services.tasks.core.workflow_records, in MessagePack.
CREATE TABLE fastcore.workflows (
    id text COLLATE "C" PRIMARY KEY,
    version bigint NOT NULL DEFAULT 0,  -- Changes whenever the workflow or one of its steps does.
    -- The next three columns repeat attributes of the record.
    created bigint NOT NULL,
    wake_at bigint,
    blocks_until bigint NOT NULL,
    record bytea NOT NULL               -- Workflow
) WITH (fillfactor = 70);
CREATE INDEX ON fastcore.workflows (created, id);
CREATE INDEX ON fastcore.workflows (wake_at) WHERE wake_at IS NOT NULL;

CREATE TABLE fastcore.steps (
    workflow text COLLATE "C" NOT NULL,
    number integer NOT NULL,
    arrival bigint GENERATED ALWAYS AS IDENTITY,  -- Orders the steps of different workflows that have the same jid.
    jid text COLLATE "C",                         -- NULL for a join.
    state bytea NOT NULL,                         -- Step
    definition bytea NOT NULL,                    -- Definition
    output bytea,                                 -- JSON
    PRIMARY KEY (workflow, number)
) WITH (fillfactor = 70);
CREATE INDEX ON fastcore.steps (jid);

-- --- transactional enqueue ---

-- Return the jids of the steps of a workflow in the inbox. `push` has checked that `args` is an array.
CREATE FUNCTION fastcore.workflow_jids(job text) RETURNS text[]
LANGUAGE sql IMMUTABLE
AS $$
    SELECT ARRAY(SELECT left(step #>> '{job,jid}', 256)
        FROM json_array_elements(replace(job, '\u0000', '\u0001')::json -> 'args') step)
$$;

-- Jobs that applications enqueued in their own transactions, until a broker imports them. They are read by transaction
-- id, because sequence numbers can commit out of order, even hours later.
CREATE TABLE fastcore.inbox (
    xid xid8 NOT NULL DEFAULT pg_current_xact_id(),
    id bigint GENERATED ALWAYS AS IDENTITY,
    job text NOT NULL,
    -- The unique index makes concurrent transactions that push one id wait for each other, so only one creates it.
    jid text COLLATE "C" UNIQUE,
    share integer NOT NULL DEFAULT 0,  -- Rows with the same share are imported in order.
    PRIMARY KEY (xid, id)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000, autovacuum_vacuum_cost_delay = 0);
CREATE INDEX ON fastcore.inbox USING gin (fastcore.workflow_jids(job)) WITH (fastupdate = off)
WHERE strpos(job, '.workflow"') > 0;
-- The predicate is always true, but hides the index from queries without `share`. If the statistics say that the table
-- is empty, the planner would otherwise search for an `xid` by scanning this whole index.
CREATE INDEX ON fastcore.inbox (share, id, xid) WHERE share IS NOT NULL;

-- One row. Every update increments `version`, so the index leads to the live row without passing the dead ones.
CREATE TABLE fastcore.inbox_seen (
    version bigint PRIMARY KEY DEFAULT 0,
    snapshot pg_snapshot              -- All rows visible in this snapshot have been imported.
);
INSERT INTO fastcore.inbox_seen DEFAULT VALUES;

-- One row, with `limits.line_bytes` of the broker that started last.
CREATE TABLE fastcore.job_limits (
    only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    line_bytes bigint NOT NULL
);

-- --- transfers ---

-- Records that `fastcore tasks migrate` has filled this schema, so that repeating the command adds no job twice.
CREATE TABLE fastcore.transfers (
    id text PRIMARY KEY,  -- Also stored in the embedded store that the data came from.
    finished timestamptz NOT NULL DEFAULT now()
);

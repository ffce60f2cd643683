-- The tables of the job store. Times are Unix milliseconds from the brokers, whose clocks are expected to agree.
--
-- A job keeps one row for its whole life, so it is always in exactly one state. The partial indexes below are the
-- queues. Each update names the state and lease that it expects, so no lock is held between statements.

CREATE TABLE fastcore.brokers (
    id integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    name text NOT NULL,
    until bigint NOT NULL,  -- When the broker's membership and its leases expire.
    lost bigint,            -- When the broker was declared dead, after which others may take over its leases.
    queues text[] NOT NULL DEFAULT '{}', -- The queues that its workers fetch from.
    tokens bigint NOT NULL DEFAULT 0     -- Leases up to this token had been delivered at its last heartbeat.
);

CREATE TABLE fastcore.leader (
    one boolean PRIMARY KEY DEFAULT true CHECK (one),
    broker integer,
    term bigint NOT NULL DEFAULT 0,
    until bigint NOT NULL DEFAULT 0
);
INSERT INTO fastcore.leader DEFAULT VALUES;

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

CREATE TABLE fastcore.queues (
    name text COLLATE "C" PRIMARY KEY,
    paused boolean NOT NULL
);

CREATE SEQUENCE fastcore.arrivals;
CREATE SEQUENCE fastcore.tokens;  -- Uncached, so that fencing tokens increase across all brokers.

CREATE TABLE fastcore.jobs (
    id bigint NOT NULL,               -- Increases in enqueue order.
    run_at bigint NOT NULL,           -- The due time or, for a dead job, the time of death.
    token bigint NOT NULL DEFAULT 0,  -- The fencing token of the last lease.
    lane integer NOT NULL,
    broker integer,                   -- The broker that granted the lease.
    -- w: waiting; p: parked by its limit; t: claimed, with limits not checked yet; l: leased; c: leased and cancelled;
    -- d: dead.
    state "char" NOT NULL,
    failed boolean NOT NULL DEFAULT false,
    jid text COLLATE "C" PRIMARY KEY,
    limited text COLLATE "C",         -- The name of the job's limit.
    worker text,                      -- The worker that holds the lease.
    job bytea NOT NULL                -- fastcore_services.tasks.core.job.Job in MessagePack
) WITH (
    -- Dead tuples slow down every claim, so vacuum early and without throttling.
    autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 5000, autovacuum_vacuum_cost_delay = 0,
    autovacuum_analyze_scale_factor = 0.2, autovacuum_analyze_threshold = 5000
);
CREATE INDEX jobs_waiting ON fastcore.jobs (lane, run_at, id) WHERE state = 'w';
CREATE INDEX jobs_leased ON fastcore.jobs (lane, token) WHERE state IN ('t', 'l', 'c');
CREATE INDEX jobs_retries ON fastcore.jobs (run_at, id) WHERE failed AND state IN ('w', 'p');
CREATE INDEX jobs_dead ON fastcore.jobs (run_at, id) WHERE state = 'd';
-- Indexes of the parked, waiting and running jobs of each limit.
CREATE INDEX jobs_parked ON fastcore.jobs (limited, lane, run_at, id) WHERE state = 'p';
CREATE INDEX jobs_in_line ON fastcore.jobs (limited, lane, run_at) WHERE limited IS NOT NULL AND state = 'w';
CREATE INDEX jobs_running ON fastcore.jobs (limited, token) WHERE limited IS NOT NULL AND state IN ('l', 'c');

-- Leased jobs that were cancelled. Heartbeats read this small table, because an index on `jobs` would contain the dead
-- tuples of all past leases.
CREATE TABLE fastcore.cancelled (
    jid text COLLATE "C" PRIMARY KEY
);

-- Uniqueness keys, with the job that holds each one and its expiry time.
CREATE TABLE fastcore.unique_keys (
    key bytea PRIMARY KEY,
    jid text COLLATE "C" NOT NULL,
    until bigint NOT NULL
);
CREATE INDEX ON fastcore.unique_keys (until);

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

CREATE TABLE fastcore.tracks (
    jid text COLLATE "C" PRIMARY KEY,
    until bigint NOT NULL,
    ended boolean NOT NULL,
    told text NOT NULL                -- fastcore_services.tasks.store.interface.Track as JSON
);
CREATE INDEX ON fastcore.tracks (until);

CREATE TABLE fastcore.groups (
    bid text COLLATE "C" PRIMARY KEY,
    until bigint NOT NULL,
    told bytea NOT NULL,              -- fastcore_services.tasks.core.groups.Group in MessagePack, as created
    gathers boolean NOT NULL,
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
    member bigint NOT NULL,           -- The member job's row id or, for a chain, that of its first job.
    result text NOT NULL,             -- JSON
    PRIMARY KEY (bid, member)
);

CREATE TABLE fastcore.schedules (
    name text COLLATE "C" PRIMARY KEY,
    last bigint NOT NULL,             -- The time of the last enqueued run.
    schedule text NOT NULL            -- fastcore_services.tasks.core.cron.Schedule as JSON
);

-- Jobs that applications enqueued in their own transactions, until a broker imports them. They are read by transaction
-- id, because sequence numbers can commit out of order, even hours later.
CREATE TABLE fastcore.inbox (
    xid xid8 NOT NULL DEFAULT pg_current_xact_id(),
    id bigint GENERATED ALWAYS AS IDENTITY,
    job text NOT NULL,
    PRIMARY KEY (xid, id)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000, autovacuum_vacuum_cost_delay = 0);

CREATE TABLE fastcore.inbox_seen (
    one boolean PRIMARY KEY DEFAULT true CHECK (one),
    snapshot pg_snapshot              -- All rows visible in this snapshot have been imported.
);
INSERT INTO fastcore.inbox_seen DEFAULT VALUES;

-- What is kept. Times are milliseconds since 1970 and come from brokers, whose clocks are expected to agree.
--
-- A job is one row in all its life, for a row is in one state at a time, whatever happens; the partial indexes below
-- are the queues. What changes a row says which state and lease it was in, so that nothing is ever locked between two
-- messages.

CREATE TABLE fastcore.brokers (
    id integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    name text NOT NULL,
    until bigint NOT NULL,  -- its lease, and that of all that it holds
    lost bigint,            -- since when it is taken for dead: others may take over what it holds
    queues text[] NOT NULL DEFAULT '{}', -- its workers fetch from
    tokens bigint NOT NULL DEFAULT 0     -- of leases before its last beat: their workers have heard of them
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

-- No job waits in a lane that is due before its floor: a claim starts there, and not at the beginning of the index,
-- where the dead rows of all that has been claimed lie for as long as any transaction anywhere may still look at them.
-- For the same reason this is not a column of `lanes`, and read once a call: each new floor leaves a dead row as well.
CREATE TABLE fastcore.floors (
    lane integer PRIMARY KEY,
    floor bigint NOT NULL
);

CREATE TABLE fastcore.queues (
    name text COLLATE "C" PRIMARY KEY,
    paused boolean NOT NULL
);

CREATE SEQUENCE fastcore.arrivals;
CREATE SEQUENCE fastcore.tokens;  -- without a cache: a later lease has a greater number, whoever gives it

CREATE TABLE fastcore.jobs (
    id bigint NOT NULL,               -- in the order in which they came
    run_at bigint NOT NULL,           -- of a dead one: when it died
    token bigint NOT NULL DEFAULT 0,  -- of its last lease
    lane integer NOT NULL,
    broker integer,                   -- which has it leased
    -- w: waits; p: waits behind others of its limit; t: taken by a broker that has not asked its limits yet; l: leased;
    -- c: leased, and its worker is to give it up; d: dead
    state "char" NOT NULL,
    failed boolean NOT NULL DEFAULT false,
    jid text COLLATE "C" PRIMARY KEY,
    limited text COLLATE "C",         -- by which of the limits
    worker text,                      -- which has it leased
    job bytea NOT NULL                -- fastcore_services.tasks.core.job.Job in MessagePack
) WITH (
    -- It is all churn: dead rows cost every claim a little, so they go early and without breaks.
    autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 5000, autovacuum_vacuum_cost_delay = 0,
    autovacuum_analyze_scale_factor = 0.2, autovacuum_analyze_threshold = 5000
);
CREATE INDEX jobs_waiting ON fastcore.jobs (lane, run_at, id) WHERE state = 'w';
CREATE INDEX jobs_leased ON fastcore.jobs (lane, token) WHERE state IN ('t', 'l', 'c');
CREATE INDEX jobs_retries ON fastcore.jobs (run_at, id) WHERE failed AND state IN ('w', 'p');
CREATE INDEX jobs_dead ON fastcore.jobs (run_at, id) WHERE state = 'd';
-- Of jobs with a limit: those behind others of it, those in line, those that run.
CREATE INDEX jobs_parked ON fastcore.jobs (limited, lane, run_at, id) WHERE state = 'p';
CREATE INDEX jobs_in_line ON fastcore.jobs (limited, lane, run_at) WHERE limited IS NOT NULL AND state = 'w';
CREATE INDEX jobs_running ON fastcore.jobs (limited, token) WHERE limited IS NOT NULL AND state IN ('l', 'c');

-- Leased jobs that are to be given up. Brokers look here with each beat: an index of `jobs` has the dead rows of all
-- leases.
CREATE TABLE fastcore.cancelled (
    jid text COLLATE "C" PRIMARY KEY
);

-- Windows in which no other job like one is taken.
CREATE TABLE fastcore.unique_keys (
    key bytea PRIMARY KEY,
    jid text COLLATE "C" NOT NULL,
    until bigint NOT NULL
);
CREATE INDEX ON fastcore.unique_keys (until);

-- Of a key that jobs name ("key:..."), or of a whole queue ("queue:..."). Who starts a job within a limit counts
-- `version` up; how many run is counted in `jobs`, where no crash can make it wrong.
CREATE TABLE fastcore.limits (
    name text COLLATE "C" PRIMARY KEY,
    rule text NOT NULL,               -- fastcore_services.tasks.core.limits.Limit as JSON
    starts text NOT NULL DEFAULT '[]', -- fastcore_services.tasks.core.limits.Starts as JSON
    until bigint NOT NULL DEFAULT 0,  -- then its rate remembers none of them
    version bigint NOT NULL DEFAULT 0,
    since bigint NOT NULL DEFAULT 0   -- no job that runs within it has a lesser token: counting starts there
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
    told bytea NOT NULL,              -- fastcore_services.tasks.core.groups.Group in MessagePack, as it was when it was made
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
    member bigint NOT NULL,           -- its job's id; of jobs that follow one another the first one's
    result text NOT NULL,             -- JSON
    PRIMARY KEY (bid, member)
);

CREATE TABLE fastcore.schedules (
    name text COLLATE "C" PRIMARY KEY,
    last bigint NOT NULL,             -- the tick that was pushed last
    schedule text NOT NULL            -- fastcore_services.tasks.core.cron.Schedule as JSON
);

-- Jobs from transactions of others, until a broker takes them in. They are read by transaction and not by number:
-- numbers are given before their transactions end, in any order and perhaps hours later.
CREATE TABLE fastcore.inbox (
    xid xid8 NOT NULL DEFAULT pg_current_xact_id(),
    id bigint GENERATED ALWAYS AS IDENTITY,
    job text NOT NULL,
    PRIMARY KEY (xid, id)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000, autovacuum_vacuum_cost_delay = 0);

CREATE TABLE fastcore.inbox_seen (
    one boolean PRIMARY KEY DEFAULT true CHECK (one),
    snapshot pg_snapshot              -- whatever it shows has been taken in
);
INSERT INTO fastcore.inbox_seen DEFAULT VALUES;

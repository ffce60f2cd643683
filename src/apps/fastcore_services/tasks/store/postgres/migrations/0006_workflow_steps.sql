-- Find workflow steps by their jid before they are enqueued. Until then they exist only inside another job or a batch.

CREATE TABLE fastcore.workflow_steps (
    jid text COLLATE "C" PRIMARY KEY,
    parent text COLLATE "C" NOT NULL,  -- The jid or bid that the step waits for.
    until bigint                       -- When the batch is forgotten, or NULL if the parent is a job.
);
CREATE INDEX ON fastcore.workflow_steps (until) WHERE until IS NOT NULL;

-- Called in the same statement as `change`, with its `refused`. `removed` and `added` are arrays of jid and parent.
CREATE FUNCTION fastcore.index_steps(removed json, added json, refused json) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    one record;
    not_created text[] := ARRAY(SELECT r.jid FROM json_to_recordset(refused) AS r (jid text));
BEGIN
    FOR one IN SELECT * FROM json_to_recordset(removed) AS t (jid text, parent text) ORDER BY jid LOOP
        DELETE FROM fastcore.workflow_steps WHERE jid = one.jid AND parent = one.parent AND until IS NULL;
    END LOOP;
    FOR one IN SELECT * FROM json_to_recordset(added) AS t (jid text, parent text)
        WHERE parent <> ALL (not_created) ORDER BY jid
    LOOP
        INSERT INTO fastcore.workflow_steps VALUES (one.jid, one.parent, NULL)
        ON CONFLICT (jid) DO UPDATE SET parent = one.parent, until = NULL;
    END LOOP;
END $$;

-- Return the jids of a job's later steps, like `chains.step_ids`. `push` has checked that `job` is JSON.
CREATE FUNCTION fastcore.step_ids(job text) RETURNS text[]
LANGUAGE plpgsql IMMUTABLE
AS $$
DECLARE
    steps json := replace(job, '\u0000', '\u0001')::json #> '{custom,then}';
    jids text[] := '{}';
BEGIN
    FOR depth IN 1 .. 200 LOOP  -- The broker accepts no deeper nesting.
        EXIT WHEN json_typeof(steps) IS DISTINCT FROM 'array';
        jids := jids || ARRAY(SELECT left(step ->> 'jid', 256) FROM json_array_elements(steps) step);
        steps := steps -> -1 #> '{custom,then}';
    END LOOP;
    RETURN jids;
END $$;

CREATE INDEX ON fastcore.inbox USING gin (fastcore.step_ids(job)) WITH (fastupdate = off) WHERE strpos(job, '"then"') > 0;

-- Return everything that determines a job's state. The function is STABLE, so it reads one snapshot: a job that moves
-- from one table to the next is always in one of them.
CREATE FUNCTION fastcore.track(
    a_jid text, now bigint,
    OUT job_row fastcore.jobs, OUT track_row fastcore.tracks, OUT lease_until bigint, OUT in_inbox boolean,
    OUT parent_job bytea, OUT parent_group fastcore.groups
)
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    step fastcore.workflow_steps;
BEGIN
    SELECT * INTO track_row FROM fastcore.tracks WHERE jid = a_jid AND until > now;
    SELECT * INTO job_row FROM fastcore.jobs WHERE jid = a_jid;
    IF FOUND THEN
        SELECT until INTO lease_until FROM fastcore.lease_timers WHERE jid = a_jid AND token = job_row.token;
        RETURN;
    END IF;
    in_inbox := EXISTS (SELECT FROM fastcore.inbox WHERE jid = a_jid)
        OR EXISTS (SELECT FROM fastcore.inbox WHERE strpos(job, '"then"') > 0 AND fastcore.step_ids(job) @> ARRAY[a_jid]);
    SELECT * INTO step FROM fastcore.workflow_steps WHERE jid = a_jid;
    IF step.until IS NOT NULL THEN
        SELECT * INTO parent_group FROM fastcore.groups WHERE bid = step.parent;
    ELSIF FOUND THEN
        SELECT job INTO parent_job FROM fastcore.jobs WHERE jid = step.parent;
    END IF;
END $$;

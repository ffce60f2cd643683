-- Inserting, updating and deleting jobs. All but the last two functions are parts of `change`.

-- Delete jobs. Return the jids of those that no longer have the expected state, token and row id.
CREATE OR REPLACE FUNCTION fastcore.end_jobs(ends jsonb, OUT conflicts text[])
LANGUAGE plpgsql STRICT
AS $$
DECLARE
    item record;
BEGIN
    FOR item IN SELECT * FROM jsonb_to_recordset(ends) AS t (jid text, expected "char", token bigint, id bigint) LOOP
        DELETE FROM fastcore.jobs
        WHERE jid = item.jid AND state = item.expected AND token = item.token AND id = coalesce(item.id, id);
        IF NOT FOUND THEN
            conflicts := conflicts || item.jid;
        END IF;
    END LOOP;
END $$;

-- Change the states of jobs. Return the jids of those that no longer have the expected state, token and size.
CREATE OR REPLACE FUNCTION fastcore.move_jobs(moves jsonb, OUT conflicts text[])
LANGUAGE plpgsql STRICT
AS $$
DECLARE
    item record;
BEGIN
    FOR item IN SELECT * FROM jsonb_to_recordset(moves) AS t (
        jid text, expected "char", token bigint, state "char", run_at bigint, failed boolean, job text, size integer
    ) LOOP
        UPDATE fastcore.jobs j SET
            state = item.state,
            -- A purge must spare a job that was running or dead when it started.
            id = CASE
                WHEN j.state IN (:LEASED, :CANCELLED, :DEAD) AND item.state = :WAITING
                    AND EXISTS (SELECT FROM fastcore.purges)
                THEN nextval('fastcore.arrivals') ELSE j.id END,
            job = coalesce(decode(item.job, 'base64'), j.job),
            failed = coalesce(item.failed, j.failed),
            run_at = greatest(
                coalesce(item.run_at, j.run_at), CASE item.state WHEN :WAITING THEN fastcore.floor_of(j.lane) END),
            broker = CASE WHEN item.state IN :RUNNING THEN j.broker END,
            worker = CASE WHEN item.state IN :RUNNING THEN j.worker END
        WHERE j.jid = item.jid AND j.state = item.expected AND j.token = item.token
            AND (item.size IS NULL OR octet_length(j.job) = item.size);
        IF NOT FOUND THEN
            conflicts := conflicts || item.jid;
        ELSIF item.state = :CANCELLED THEN
            INSERT INTO fastcore.cancelled (jid) VALUES (item.jid) ON CONFLICT DO NOTHING;
        END IF;
    END LOOP;
END $$;

-- Add new jobs, each of which may be refused. `taken` has the jids that are in use. `not_unique` has the jids of the
-- jobs whose uniqueness keys are held, and `key_holders` has the holder for each. If the id of a job in `required` is
-- in use, the call fails with the conflict "id JID".
CREATE OR REPLACE FUNCTION fastcore.push_jobs(
    pushes jsonb, guards jsonb, uniques jsonb, required jsonb,
    OUT taken text[], OUT not_unique text[], OUT key_holders text[]
)
LANGUAGE plpgsql
AS $$
DECLARE
    refused text[];
    inserted text[];
    conflicts text[];
BEGIN
    taken := coalesce(fastcore.with_receipts(guards), '{}');
    IF uniques IS NOT NULL THEN
        SELECT * INTO taken, not_unique, key_holders FROM fastcore.acquire_unique_keys(uniques, taken);
    END IF;
    refused := taken || not_unique;
    inserted := fastcore.insert_jobs(pushes, refused);
    IF cardinality(inserted) < jsonb_array_length(pushes) THEN
        taken := taken || ARRAY(
            SELECT t.jid FROM jsonb_to_recordset(pushes) AS t (jid text) EXCEPT SELECT unnest(inserted || refused));
    END IF;
    IF guards IS NOT NULL THEN  -- A job may have ended between the first check and the insertion.
        conflicts := ARRAY(SELECT unnest(fastcore.with_receipts(guards)) INTERSECT SELECT unnest(inserted));
    END IF;
    IF cardinality(taken) > 0 THEN
        conflicts := conflicts || ARRAY(
            SELECT 'id ' || jid FROM jsonb_array_elements_text(required) AS jid WHERE jid = ANY (taken));
    END IF;
    IF cardinality(conflicts) > 0 THEN
        PERFORM fastcore.raise_conflict(conflicts);
    END IF;
END $$;

-- Insert the rows of new jobs, except for those in `refused` and those whose jids exist. Return the inserted jids.
CREATE OR REPLACE FUNCTION fastcore.insert_jobs(pushes jsonb, refused text[], OUT inserted text[])
LANGUAGE plpgsql
AS $$
DECLARE
    -- This check reads each lane's floor once, and usually saves reading it for each job.
    is_below_floor boolean := (SELECT bool_or(run_at < fastcore.floor_of(lane)) FROM (
        SELECT lane, min(run_at) AS run_at FROM jsonb_to_recordset(pushes) AS t (lane integer, run_at bigint)
        GROUP BY lane
    ) earliest);
BEGIN
    WITH new AS (
        INSERT INTO fastcore.jobs (id, run_at, lane, state, token, jid, limited, job)
        SELECT nextval('fastcore.arrivals'),
            CASE WHEN is_below_floor THEN greatest(t.run_at, fastcore.floor_of(t.lane)) ELSE t.run_at END, t.lane,
            CASE WHEN t.is_parked THEN :PARKED ELSE t.state END,
            CASE WHEN t.is_parked THEN nextval('fastcore.tokens') ELSE 0 END,
            t.jid, t.limited, decode(t.job, 'base64')
        FROM (
            -- A new job must not overtake the parked jobs of its limit and lane.
            SELECT *, t.limited IS NOT NULL AND (SELECT fastcore.any_parked()) AND EXISTS (
                SELECT FROM fastcore.jobs p WHERE p.limited = t.limited AND p.state = :PARKED AND p.lane = t.lane
            ) AS is_parked
            FROM jsonb_to_recordset(pushes)
                AS t (jid text, lane integer, run_at bigint, state "char", limited text, job text)
            WHERE t.jid <> ALL (refused) OFFSET 0
        ) t
        ON CONFLICT (jid) DO NOTHING RETURNING jid
    ) SELECT coalesce(array_agg(jid), '{}') INTO inserted FROM new;
END $$;

-- Insert one waiting job, like a call of `change` that has no other effect. Return false if a job or a workflow holds
-- its id.
CREATE OR REPLACE FUNCTION fastcore.insert_job(a_jid text, a_lane integer, a_run_at bigint, a_job bytea) RETURNS boolean
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    -- Each step needs a snapshot that is taken after the previous one has waited for its locks. Unlike PERFORM, an
    -- initializer does not start the executor.
    locked text := pg_advisory_xact_lock_shared(fastcore.lock_key(), :FLOORS_LOCK);
BEGIN
    INSERT INTO fastcore.jobs (id, run_at, lane, state, jid, job)
    VALUES (
        nextval('fastcore.arrivals'), greatest(a_run_at, (SELECT floor FROM fastcore.floors WHERE lane = a_lane)),
        a_lane, :WAITING, a_jid, a_job)
    ON CONFLICT (jid) DO NOTHING;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM FROM fastcore.held_ids WHERE id = a_jid;
    IF FOUND THEN
        DELETE FROM fastcore.jobs WHERE jid = a_jid;
        RETURN false;
    END IF;
    RETURN true;
END $$;

-- Delete jobs with one statement, like a call of `change` that has only `ends`. `expected` maps each jid to the state
-- and the token that its row must have, as one string. Otherwise the call fails with CONFLICT and names the jids.
CREATE OR REPLACE FUNCTION fastcore.delete_jobs(expected jsonb) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    jids text[] := ARRAY(SELECT jsonb_object_keys(expected));
    deleted text[];
BEGIN
    WITH ended AS (
        DELETE FROM fastcore.jobs WHERE jid = ANY (jids) AND expected ->> jid = state::text || token RETURNING jid
    ) SELECT array_agg(jid) INTO deleted FROM ended;
    IF cardinality(deleted) IS DISTINCT FROM cardinality(jids) THEN
        PERFORM fastcore.raise_conflict(ARRAY(SELECT unnest(jids) EXCEPT SELECT unnest(deleted)));
    END IF;
END $$;

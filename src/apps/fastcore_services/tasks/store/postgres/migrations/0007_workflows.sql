-- Workflows. The records are those of fastcore_services.tasks.core.workflow_records, in MessagePack.

-- A broker of an earlier version would finish a step without advancing its workflow, and cannot use the version of
-- `claim` in the next migration.
DO $$
BEGIN
    IF EXISTS (SELECT FROM fastcore.brokers WHERE until > extract(epoch FROM now()) * 1000) THEN
        RAISE EXCEPTION USING MESSAGE = 'brokers of an earlier version are using it. Stop all of them, wait 10 seconds'
            || ' if one was killed, and start this version again. Workers can keep running';
    END IF;
END $$;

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

-- Called in the same statement as `change`. It runs afterwards, because it takes that function's `refused`.
CREATE FUNCTION fastcore.change_workflows(
    workflows json,  -- id, was, clears, and the columns: `was` is the expected version, or null for a new workflow;
                     -- `clears` deletes its steps; without a record, the workflow is deleted too
    steps json,      -- the columns: a step with a definition is new; a null output keeps the stored one
    refused json
) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    one record;
BEGIN
    FOR one IN SELECT * FROM json_to_recordset(workflows) AS t (
        id text, was bigint, clears boolean, version bigint, created bigint, wake_at bigint, blocks_until bigint,
        record text
    ) ORDER BY id LOOP
        IF one.record IS NULL THEN
            DELETE FROM fastcore.workflows WHERE id = one.id AND version = one.was;
        ELSIF one.was IS NULL THEN
            INSERT INTO fastcore.workflows
            VALUES (one.id, one.version, one.created, one.wake_at, one.blocks_until, decode(one.record, 'base64'))
            ON CONFLICT DO NOTHING;
        ELSE
            UPDATE fastcore.workflows
            SET version = one.version, created = one.created, wake_at = one.wake_at, blocks_until = one.blocks_until,
                record = decode(one.record, 'base64')
            WHERE id = one.id AND version = one.was;
        END IF;
        IF NOT FOUND THEN
            RAISE EXCEPTION 'a precondition no longer holds'
            USING ERRCODE = 'FC001', DETAIL = json_build_array('workflow ' || one.id);
        END IF;
        IF one.clears THEN
            DELETE FROM fastcore.steps WHERE workflow = one.id;
        END IF;
    END LOOP;
    FOR one IN SELECT * FROM json_to_recordset(steps)
        AS t (workflow text, number integer, jid text, state text, definition text, output text)
    LOOP
        IF one.definition IS NULL THEN
            UPDATE fastcore.steps
            SET jid = one.jid, state = decode(one.state, 'base64'),
                output = coalesce(decode(one.output, 'base64'), output)
            WHERE workflow = one.workflow AND number = one.number;
        ELSE
            INSERT INTO fastcore.steps (workflow, number, jid, state, definition, output)
            VALUES (one.workflow, one.number, one.jid, decode(one.state, 'base64'), decode(one.definition, 'base64'),
                decode(one.output, 'base64'));
        END IF;
    END LOOP;
END $$;

-- Called in the same statement as `flush`.
CREATE FUNCTION fastcore.flush_workflows() RETURNS void LANGUAGE sql AS
    $$ DELETE FROM fastcore.workflows; DELETE FROM fastcore.steps $$;

-- Make `push` treat a workflow whose id is in use like such a job. `blocks_until` is -1 for a failed workflow.
CREATE FUNCTION fastcore.skip_duplicate_workflow() RETURNS trigger
LANGUAGE plpgsql
AS $$
DECLARE
    until bigint := (SELECT blocks_until FROM fastcore.workflows WHERE id = NEW.jid);
BEGIN
    IF until < 0 THEN
        RAISE EXCEPTION 'workflow % has failed, or its steps are still stopping; resume it, or cancel it and wait',
            NEW.jid
        USING ERRCODE = 'unique_violation';
    END IF;
    RETURN CASE WHEN until > extract(epoch FROM clock_timestamp()) * 1000 THEN NULL ELSE NEW END;
END $$;

-- The schema's name is substituted in this file, so the job type is matched without its first part.
CREATE TRIGGER skip_duplicate_workflow BEFORE INSERT ON fastcore.inbox
FOR EACH ROW WHEN (strpos(NEW.job, '.workflow"') > 0) EXECUTE FUNCTION fastcore.skip_duplicate_workflow();

-- Return the jids of the steps of a workflow in the inbox. `push` has checked that `args` is an array.
CREATE FUNCTION fastcore.workflow_jids(job text) RETURNS text[]
LANGUAGE sql IMMUTABLE
AS $$
    SELECT ARRAY(SELECT left(step #>> '{job,jid}', 256)
        FROM json_array_elements(replace(job, '\u0000', '\u0001')::json -> 'args') step)
$$;

CREATE INDEX ON fastcore.inbox USING gin (fastcore.workflow_jids(job)) WITH (fastupdate = off)
WHERE strpos(job, '.workflow"') > 0;

-- Return whether an id belongs to a step in the inbox, and whether it belongs to a stored workflow or step.
CREATE FUNCTION fastcore.locate_in_workflows(a_jid text, OUT step_in_inbox boolean, OUT in_workflow boolean)
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    step_in_inbox := EXISTS (
        SELECT FROM fastcore.inbox WHERE strpos(job, '.workflow"') > 0 AND fastcore.workflow_jids(job) @> ARRAY[a_jid]);
    in_workflow := EXISTS (SELECT FROM fastcore.workflows WHERE id = a_jid)
        OR EXISTS (SELECT FROM fastcore.steps WHERE jid = a_jid);
END $$;

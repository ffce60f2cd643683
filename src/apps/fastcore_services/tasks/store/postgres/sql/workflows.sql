-- Workflows and their steps.

-- Called in the same statement as `change`. It runs afterwards, because it takes that function's `refused`.
CREATE OR REPLACE FUNCTION fastcore.change_workflows(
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
CREATE OR REPLACE FUNCTION fastcore.flush_workflows() RETURNS void LANGUAGE sql AS
    $$ DELETE FROM fastcore.workflows; DELETE FROM fastcore.steps $$;

-- Return whether an id belongs to a step in the inbox, and whether it belongs to a stored workflow or step.
CREATE OR REPLACE FUNCTION fastcore.locate_in_workflows(a_jid text, OUT step_in_inbox boolean, OUT in_workflow boolean)
LANGUAGE plpgsql STABLE
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
BEGIN
    step_in_inbox := EXISTS (
        SELECT FROM fastcore.inbox WHERE strpos(job, '.workflow"') > 0 AND fastcore.workflow_jids(job) @> ARRAY[a_jid]);
    in_workflow := EXISTS (SELECT FROM fastcore.workflows WHERE id = a_jid)
        OR EXISTS (SELECT FROM fastcore.steps WHERE jid = a_jid);
END $$;

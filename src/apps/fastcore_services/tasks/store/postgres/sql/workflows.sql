-- Workflows and their steps.

-- Store the workflows that a `change` affects, or fail with the conflict "workflow ID". `expected` is a version, or
-- null for a new workflow. `clears` deletes its steps. Without a record, the workflow is deleted too.
CREATE OR REPLACE FUNCTION fastcore.store_workflows(workflows jsonb) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
    item record;
BEGIN
    FOR item IN SELECT * FROM jsonb_to_recordset(workflows) AS t (
        id text, expected bigint, clears boolean, version bigint, created bigint, wake_at bigint, blocks_until bigint,
        record text
    ) ORDER BY id LOOP
        IF item.record IS NULL THEN
            DELETE FROM fastcore.workflows WHERE id = item.id AND version = item.expected;
        ELSIF item.expected IS NULL THEN
            INSERT INTO fastcore.workflows
            VALUES (item.id, item.version, item.created, item.wake_at, item.blocks_until, decode(item.record, 'base64'))
            ON CONFLICT DO NOTHING;
        ELSE
            UPDATE fastcore.workflows
            SET version = item.version, created = item.created, wake_at = item.wake_at,
                blocks_until = item.blocks_until, record = decode(item.record, 'base64')
            WHERE id = item.id AND version = item.expected;
        END IF;
        IF NOT FOUND THEN
            PERFORM fastcore.raise_conflict(ARRAY['workflow ' || item.id]);
        END IF;
        IF item.clears THEN
            DELETE FROM fastcore.steps WHERE workflow = item.id;
        END IF;
    END LOOP;
END $$;

-- Store the steps that a `change` affects. One with a definition is new. A null output keeps the stored one.
CREATE OR REPLACE FUNCTION fastcore.store_steps(steps jsonb) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
    item record;
BEGIN
    FOR item IN SELECT * FROM jsonb_to_recordset(steps)
        AS t (workflow text, number integer, jid text, state text, definition text, output text)
    LOOP
        IF item.definition IS NULL THEN
            UPDATE fastcore.steps
            SET jid = item.jid, state = decode(item.state, 'base64'),
                output = coalesce(decode(item.output, 'base64'), output)
            WHERE workflow = item.workflow AND number = item.number;
        ELSE
            INSERT INTO fastcore.steps (workflow, number, jid, state, definition, output)
            VALUES (item.workflow, item.number, item.jid, decode(item.state, 'base64'),
                decode(item.definition, 'base64'), decode(item.output, 'base64'));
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

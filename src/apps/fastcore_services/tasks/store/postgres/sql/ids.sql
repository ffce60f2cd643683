-- Keeping jobs and workflows from taking an id that is in use. The functions are parts of `change`.

-- `Workflow.holds_id`: the workflow has failed, or it is unfinished.
CREATE OR REPLACE VIEW fastcore.held_ids AS
    SELECT id FROM fastcore.workflows WHERE blocks_until IN (:WORKFLOW_FAILED, :WORKFLOW_UNFINISHED);

-- Return the jids to which a receipt applies (see `Receipt.applies_to`), or that a workflow holds if the guard has
-- `is_held`.
CREATE OR REPLACE FUNCTION fastcore.with_receipts(guards jsonb) RETURNS text[]
LANGUAGE plpgsql STRICT
AS $$
BEGIN
    RETURN ARRAY(
        SELECT DISTINCT g.jid FROM jsonb_to_recordset(guards) AS g (jid text, token text, now bigint, is_held boolean)
        WHERE CASE WHEN g.is_held THEN (SELECT true FROM fastcore.held_ids WHERE id = g.jid) ELSE (
            SELECT g.now < r.blocks_until OR (g.now < r.until AND r.token = g.token)
            FROM fastcore.receipts r WHERE r.jid = g.jid) END);
END $$;

-- Store the receipts of jobs that end.
CREATE OR REPLACE FUNCTION fastcore.store_receipts(new_receipts jsonb) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
    item record;
BEGIN
    FOR item IN SELECT * FROM jsonb_to_recordset(new_receipts)
        AS t (jid text, token text, blocks_until bigint, until bigint) ORDER BY jid
    LOOP
        INSERT INTO fastcore.receipts VALUES (item.jid, item.token, item.blocks_until, item.until)
        ON CONFLICT (jid) DO UPDATE SET token = item.token, blocks_until = item.blocks_until, until = item.until;
    END LOOP;
END $$;

-- Fail with the conflict "guard JID" if a workflow holds the id of one of the pushes that have no guard with `is_held`.
CREATE OR REPLACE FUNCTION fastcore.check_unguarded(jids jsonb) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
    conflicts text[];
BEGIN
    SELECT array_agg('guard ' || id) INTO conflicts FROM fastcore.held_ids
    WHERE id = ANY (ARRAY(SELECT jsonb_array_elements_text(jids)));
    IF conflicts IS NOT NULL THEN
        PERFORM fastcore.raise_conflict(conflicts);
    END IF;
END $$;

-- Fail with the conflict "workflow ID" if a job has the id of a new workflow. The temporary row makes a concurrent push
-- of that id wait for the commit, so that its own check sees the workflow.
CREATE OR REPLACE FUNCTION fastcore.reserve_ids(ids jsonb) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
    item text;
BEGIN
    FOR item IN SELECT * FROM jsonb_array_elements_text(ids) ORDER BY 1 LOOP
        INSERT INTO fastcore.jobs (id, run_at, lane, state, jid, job) VALUES (0, 0, 0, :DEAD, item, '')
        ON CONFLICT (jid) DO NOTHING;
        IF NOT FOUND THEN
            PERFORM fastcore.raise_conflict(ARRAY['workflow ' || item]);
        END IF;
        DELETE FROM fastcore.jobs WHERE jid = item;
    END LOOP;
END $$;

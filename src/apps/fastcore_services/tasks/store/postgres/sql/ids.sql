-- Keeping jobs and workflows from taking an id that is in use.

-- `Workflow.holds_id`: the workflow has failed, or it is unfinished.
CREATE OR REPLACE VIEW fastcore.held_ids AS
    SELECT id FROM fastcore.workflows WHERE blocks_until IN (:WORKFLOW_FAILED, :WORKFLOW_UNFINISHED);

-- Return the jids to which a receipt applies (see `Receipt.applies_to`), or that a workflow holds if the guard has
-- `is_held`.
CREATE OR REPLACE FUNCTION fastcore.with_receipts(guards json) RETURNS text[]
LANGUAGE sql
SET jit = off SET enable_seqscan = off
AS $$
    SELECT ARRAY(
        SELECT DISTINCT g.jid FROM json_to_recordset(guards) AS g (jid text, token text, now bigint, is_held boolean)
        WHERE CASE WHEN g.is_held THEN (SELECT true FROM fastcore.held_ids WHERE id = g.jid) ELSE (
            SELECT g.now < r.blocks_until OR (g.now < r.until AND r.token = g.token)
            FROM fastcore.receipts r WHERE r.jid = g.jid) END)
$$;

-- Called in the same statement as `change`. It runs afterwards, because it takes that function's `refused`. If a
-- workflow holds the id of a push without such a guard, the call fails with CONFLICT and the detail "guard JID".
CREATE OR REPLACE FUNCTION fastcore.check_unguarded(jids json, refused json) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    conflicts json;
BEGIN
    SELECT json_agg('guard ' || id) INTO conflicts FROM fastcore.held_ids
    WHERE id = ANY (ARRAY(SELECT json_array_elements_text(jids)));
    IF conflicts IS NOT NULL THEN
        RAISE EXCEPTION 'a precondition no longer holds' USING ERRCODE = :CONFLICT, DETAIL = conflicts;
    END IF;
END $$;

-- Called in the same statement as `change`, like `check_unguarded`. It fails if a job has the id of a new workflow. The
-- temporary row makes a concurrent push of that id wait for the commit, so that its own check sees the workflow.
CREATE OR REPLACE FUNCTION fastcore.reserve_ids(ids json, refused json) RETURNS void
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    item text;
BEGIN
    FOR item IN SELECT * FROM json_array_elements_text(ids) ORDER BY 1 LOOP
        INSERT INTO fastcore.jobs (id, run_at, lane, state, jid, job) VALUES (0, 0, 0, :DEAD, item, '')
        ON CONFLICT (jid) DO NOTHING;
        IF NOT FOUND THEN
            RAISE EXCEPTION 'a precondition no longer holds'
            USING ERRCODE = :CONFLICT, DETAIL = json_build_array('workflow ' || item);
        END IF;
        DELETE FROM fastcore.jobs WHERE jid = item;
    END LOOP;
END $$;

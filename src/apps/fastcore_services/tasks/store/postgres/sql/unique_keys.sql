-- The uniqueness keys of jobs. These functions are parts of `change`.

-- Release keys, unless other jobs hold them by now.
CREATE OR REPLACE FUNCTION fastcore.release_unique_keys(keys jsonb) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
    item record;
BEGIN
    FOR item IN SELECT * FROM jsonb_to_recordset(keys) AS t (key text, jid text) ORDER BY key LOOP
        DELETE FROM fastcore.unique_keys WHERE key = decode(item.key, 'base64') AND jid = item.jid;
    END LOOP;
END $$;

-- Acquire the keys of new jobs, except for those whose ids are in use. See `push_jobs` for the results. A job that
-- `follows` another has no client that could be refused, so the call fails with its jid if its key is held.
CREATE OR REPLACE FUNCTION fastcore.acquire_unique_keys(
    uniques jsonb, INOUT taken text[], OUT not_unique text[], OUT key_holders text[]
)
LANGUAGE plpgsql
AS $$
DECLARE
    item record;
    holder text;
BEGIN
    FOR item IN SELECT *
        FROM ROWS FROM (jsonb_to_recordset(uniques) AS (jid text, key text, now bigint, until bigint, follows boolean))
            WITH ORDINALITY AS t (jid, key, now, until, follows, place)
        ORDER BY key, place
    LOOP
        CONTINUE WHEN item.jid = ANY (taken) OR EXISTS (SELECT FROM fastcore.jobs WHERE jid = item.jid);
        INSERT INTO fastcore.unique_keys AS u (key, jid, until)
        VALUES (decode(item.key, 'base64'), item.jid, item.until)
        ON CONFLICT (key) DO UPDATE SET jid = excluded.jid, until = excluded.until WHERE u.until <= item.now;
        CONTINUE WHEN FOUND;
        SELECT jid INTO holder FROM fastcore.unique_keys WHERE key = decode(item.key, 'base64');
        IF holder = item.jid THEN  -- An earlier job with this id has ended, and has `unique_until: end`.
            taken := taken || item.jid;
        ELSIF holder IS NULL OR item.follows THEN  -- Without a holder, it has just ended, and the caller tries again.
            PERFORM fastcore.raise_conflict(ARRAY[item.jid]);
        ELSE
            not_unique := not_unique || item.jid;
            key_holders := key_holders || holder;
        END IF;
    END LOOP;
END $$;

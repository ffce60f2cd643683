-- The schedules of periodic jobs.

-- Record the times of the runs that a `change` enqueues. Return "tick NAME" for each schedule whose last run is not the
-- expected one.
CREATE OR REPLACE FUNCTION fastcore.advance_schedules(ticks jsonb, OUT conflicts text[])
LANGUAGE plpgsql STRICT
AS $$
DECLARE
    item record;
BEGIN
    FOR item IN SELECT * FROM jsonb_to_recordset(ticks) AS t (name text, expected bigint, last bigint) ORDER BY name
    LOOP
        UPDATE fastcore.schedules SET last = item.last WHERE name = item.name AND last = item.expected;
        IF NOT FOUND THEN
            conflicts := conflicts || ('tick ' || item.name);
        END IF;
    END LOOP;
END $$;

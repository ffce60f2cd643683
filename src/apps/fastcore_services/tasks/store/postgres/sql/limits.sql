-- Rate and concurrency limits. A job that its limit holds back is parked, so that claims do not scan it.

-- Return each limit's number of running jobs, their lowest token, and whether any job is parked.
CREATE OR REPLACE FUNCTION fastcore.limit_usage(names text[])
RETURNS TABLE (
    name text, rule text, starts text, version bigint, running bigint, first bigint, has_parked boolean
)
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off
AS $$
    SELECT name, rule, starts, version, used[1], used[2],
        fastcore.any_parked() AND EXISTS (SELECT FROM fastcore.jobs j WHERE j.limited = r.name AND j.state = :PARKED)
    FROM (
        SELECT *, CASE WHEN l.name LIKE 'queue:%' THEN (
            SELECT ARRAY[count(*), min(j.token)] FROM fastcore.jobs j
            WHERE j.state IN :RUNNING AND j.token >= greatest(l.since, (SELECT leased FROM fastcore.token_floors))
                AND j.lane = ANY (ARRAY(
                    SELECT a.id FROM fastcore.lanes a WHERE a.queue = substr(l.name, length('queue:') + 1)))
        ) ELSE (
            SELECT ARRAY[count(*), min(j.token)] FROM fastcore.jobs j
            WHERE j.limited = l.name AND j.state IN :RUNNING AND j.token >= l.since
        ) END AS used FROM fastcore.limits l WHERE l.name = ANY (names) OFFSET 0
    ) r
$$;

-- Store the usage of the limits under which a `change` starts jobs. Return "limit NAME" for each whose version is not
-- the expected one, because other jobs have started since its usage was read.
CREATE OR REPLACE FUNCTION fastcore.record_starts(usages jsonb, OUT conflicts text[])
LANGUAGE plpgsql STRICT
AS $$
DECLARE
    item record;
BEGIN
    FOR item IN SELECT * FROM jsonb_to_recordset(usages)
        AS t (name text, expected bigint, starts text, until bigint, since bigint) ORDER BY name
    LOOP
        UPDATE fastcore.limits SET starts = item.starts, until = item.until, since = item.since, version = version + 1
        WHERE name = item.name AND version = item.expected;
        IF NOT FOUND THEN
            conflicts := conflicts || ('limit ' || item.name);
        END IF;
    END LOOP;
END $$;

-- Store the rules of the jobs that a `change` pushes; the last one for a name applies. Return the names of the limits
-- that are new or have changed.
CREATE OR REPLACE FUNCTION fastcore.define_limits(rules jsonb, OUT changed text[])
LANGUAGE plpgsql STRICT
AS $$
DECLARE
    item record;
BEGIN
    FOR item IN SELECT DISTINCT ON (name) *
        FROM ROWS FROM (jsonb_to_recordset(rules) AS (name text, rule text)) WITH ORDINALITY AS t (name, rule, place)
        ORDER BY name, place DESC
    LOOP
        INSERT INTO fastcore.limits AS l (name, rule) VALUES (item.name, item.rule)
        ON CONFLICT (name) DO UPDATE SET rule = excluded.rule WHERE l.rule <> excluded.rule;
        IF FOUND THEN
            changed := changed || item.name;
        END IF;
    END LOOP;
END $$;

-- Unpark a limit's jobs until each queue and priority has `capacity` of them due at the time `at`. Return the affected
-- lanes.
CREATE OR REPLACE FUNCTION fastcore.unpark_jobs(name text, capacity integer, at bigint) RETURNS SETOF integer
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off SET enable_sort = off SET plan_cache_mode = force_generic_plan
AS $$
DECLARE
    a_lane integer := 0;
    paired integer;
    is_keyed boolean;
    is_parking boolean;
    in_turn boolean;
    wanted integer;
    chosen text[];
BEGIN
    PERFORM pg_advisory_xact_lock_shared(fastcore.lock_key(), :FLOORS_LOCK);
    LOOP  -- Skip from lane to lane, because each can hold millions of parked jobs.
        SELECT lane INTO a_lane FROM fastcore.jobs WHERE limited = name AND state = :PARKED AND lane > a_lane
        ORDER BY lane LIMIT 1;
        EXIT WHEN NOT FOUND;
        SELECT priority >= :KEYED, fastcore.paired_lane(id) INTO is_keyed, paired FROM fastcore.lanes WHERE id = a_lane;
        IF NOT is_keyed AND paired IS NOT NULL THEN  -- The keyed lane also gives these jobs their turns.
            CONTINUE WHEN EXISTS (
                SELECT FROM fastcore.jobs WHERE limited = name AND state = :PARKED AND lane = paired AND run_at <= at);
        END IF;
        -- Count the jobs that are in their queue already. A call with a later time may have overtaken this one, so that
        -- includes the jobs that were unparked for a slightly later time. The bound keeps the scan away from scheduled
        -- jobs. A call that lags further behind unparks too many jobs, which admission then parks again.
        SELECT capacity - count(*) INTO wanted FROM (
            SELECT FROM fastcore.jobs
            WHERE limited = name AND state = :WAITING AND lane = ANY (ARRAY[a_lane, paired])
                AND run_at <= at + :OVERTAKING_MS AND (run_at <= at OR run_at = unparked_at)
            LIMIT capacity + 1
        ) w;
        -- A backlog is parked gradually. The other shares must not wait for the part that is still in its queue.
        is_parking := wanted < 0 AND (is_keyed OR paired IS NOT NULL);
        IF is_parking THEN
            wanted := capacity;
        END IF;
        in_turn := is_keyed;
        WHILE wanted > 0 LOOP
            -- Jobs that were parked again have already had their turn, so no other job may overtake them.
            chosen := ARRAY(
                SELECT jid FROM fastcore.jobs
                WHERE limited = name AND state = :PARKED AND run_at = unparked_at AND lane IN (a_lane, paired)
                ORDER BY id LIMIT wanted FOR UPDATE SKIP LOCKED);
            IF cardinality(chosen) > 0 THEN
                in_turn := false;
            ELSIF in_turn THEN
                SELECT t.chosen INTO chosen FROM fastcore.take_turns(a_lane, name, wanted, at, :UNBOUNDED) t;
                in_turn := cardinality(chosen) > 0;
            END IF;
            IF cardinality(chosen) = 0 THEN
                chosen := ARRAY(
                    SELECT jid FROM fastcore.jobs WHERE limited = name AND state = :PARKED AND lane = a_lane
                    ORDER BY run_at, id LIMIT wanted FOR UPDATE SKIP LOCKED);
            END IF;
            UPDATE fastcore.jobs
            SET token = nextval('fastcore.tokens'), (state, run_at, unparked_at) = (
                SELECT :WAITING::"char", t, CASE WHEN NOT is_parking THEN t END
                FROM greatest(run_at, at, fastcore.floor_of(lane)) t)
            WHERE jid = ANY (chosen);
            -- A job that a fetch has already refused goes first. After the backlog's turn, it would be refused again.
            IF is_parking AND is_keyed THEN
                PERFORM fastcore.add_turn(a_lane, '', coalesce(fairness_key, ''), 0) FROM fastcore.jobs
                WHERE jid = ANY (chosen) AND claim_number IS NOT NULL;
            END IF;
            IF is_keyed OR paired IS NOT NULL THEN
                PERFORM fastcore.add_turns(chosen);
            END IF;
            EXIT WHEN NOT in_turn;
            wanted := wanted - cardinality(chosen);
        END LOOP;
        RETURN NEXT a_lane;
        IF is_keyed AND paired IS NOT NULL THEN
            RETURN NEXT paired;
        END IF;
    END LOOP;
END $$;

-- Park the due jobs of a limit that is exhausted, at most PARK_MAX of them.
CREATE OR REPLACE FUNCTION fastcore.park_jobs(name text, now bigint, OUT has_more boolean)
LANGUAGE plpgsql
SET jit = off SET enable_seqscan = off
AS $$
DECLARE
    keyed text[];
BEGIN
    PERFORM pg_advisory_xact_lock_shared(fastcore.lock_key(), :FLOORS_LOCK);
    WITH parked AS (
        UPDATE fastcore.jobs SET state = :PARKED, token = nextval('fastcore.tokens') WHERE jid = ANY (ARRAY(
            SELECT jid FROM fastcore.jobs WHERE limited = name AND state = :WAITING AND run_at <= now LIMIT :PARK_MAX
            FOR UPDATE SKIP LOCKED))
        RETURNING jid, fairness_key
    ) SELECT array_agg(jid) FILTER (WHERE fairness_key IS NOT NULL), count(*) = :PARK_MAX
    INTO keyed, has_more FROM parked;
    IF keyed IS NOT NULL THEN
        PERFORM fastcore.add_turns(keyed);
    END IF;
END $$;

-- Return the limits that have parked jobs, after the given name. It is a skip scan, because each can have millions.
CREATE OR REPLACE FUNCTION fastcore.limits_with_parked_jobs(after text, max_rows integer) RETURNS SETOF text
LANGUAGE sql STABLE
SET jit = off SET enable_seqscan = off
AS $$
    WITH RECURSIVE names (name) AS (
        SELECT min(limited) FROM fastcore.jobs WHERE state = :PARKED AND limited > after
        UNION ALL
        SELECT (SELECT min(limited) FROM fastcore.jobs WHERE state = :PARKED AND limited > names.name) FROM names
        WHERE names.name IS NOT NULL
    ) SELECT name FROM names WHERE name IS NOT NULL AND fastcore.any_parked() LIMIT max_rows
$$;

-- Rejecting oversized and invalid jobs in the application's transaction, so that the application gets the error. A
-- fault that these checks miss is found after the commit, when a broker reads the job and dead-letters it.
-- The schema's name is substituted in this file, so the job type of a workflow is written in two parts.

CREATE OR REPLACE FUNCTION fastcore.is_job_time(value text) RETURNS boolean
LANGUAGE plpgsql STABLE
SET timezone = 'UTC'
AS $$
BEGIN
    RETURN value ~ '^\d{4}-?\d\d-?\d\d([Tt ][\d:.,]+ ?([Zz]|[+-][\d:]+)?)?$'
        AND replace(value, ',', '.')::timestamptz >= 'epoch';
EXCEPTION WHEN data_exception THEN
    RETURN false;
END $$;

-- Return the first rule that a job or one of a workflow's steps violates, or NULL.
CREATE OR REPLACE FUNCTION fastcore.job_fault(job jsonb) RETURNS text
LANGUAGE plpgsql STABLE
AS $$
DECLARE
    fault text;
    step jsonb;
    is_workflow boolean := job ->> 'jobtype' = 'fast' || 'core.workflow';
    limits jsonb := nullif(job #> '{custom,limit}', 'null');
    backoff jsonb := nullif(job #> '{custom,backoff}', 'null');
BEGIN
    SELECT format('%s must be printable text of 1 to 255 bytes, not %s', name, left(value::text, 60)) INTO fault
    FROM (VALUES ('jid', job -> 'jid'), ('jobtype', job -> 'jobtype'),
        ('queue', nullif(nullif(job -> 'queue', 'null'), '""'))) names (name, value)
    WHERE jsonb_typeof(value) <> 'string' OR octet_length(value #>> '{}') NOT BETWEEN 1 AND 255
        OR value #>> '{}' ~ '[\x01-\x1f\x7f]'
    UNION ALL
    SELECT format('%s must be a JSON %s, not %s', name, type, left(value::text, 60))
    FROM (VALUES ('custom', job -> 'custom', 'object'), ('limit', limits, 'object'), ('backoff', backoff, 'object'),
        ('takes_result', job #> '{custom,takes_result}', 'boolean')
    ) types (name, value, type)
    WHERE jsonb_typeof(value) NOT IN (type, 'null')
    UNION ALL
    SELECT format('%s must be one of %s, not %L', name, array_to_string(choices, ', '), left(value, 60))
    FROM (VALUES ('unique_until', job #>> '{custom,unique_until}', '{success,start,end}'::text[]),
        ('backoff.kind', ('{"kind":""}' || backoff) ->> 'kind', '{exponential,linear,fixed,list}')
    ) enums (name, value, choices)
    WHERE value <> ALL (choices)
    UNION ALL
    SELECT format('%s must be text of 1 to 255 characters, not %s', name, left(value::text, 60))
    FROM (VALUES ('unique_key', job #> '{custom,unique_key}'), ('limit.key', ('{"key":""}' || limits) -> 'key'),
        ('bid', job #> '{custom,bid}'), ('fairness_key', nullif(job #> '{custom,fairness_key}', '""'))
    ) keys (name, value)
    WHERE value <> 'null' AND (jsonb_typeof(value) <> 'string' OR length(value #>> '{}') NOT BETWEEN 1 AND 255)
    UNION ALL
    SELECT format('%s must be an integer from %s to %s, not %s', name, minimum, maximum, left(value::text, 60))
    FROM (VALUES
        ('retry', job -> 'retry', -1, 1000000),
        ('priority', job -> 'priority', 0, 9),
        ('custom.priority', job #> '{custom,priority}', 0, 255),
        ('the number of steps', CASE WHEN is_workflow THEN jsonb_path_query_first(job, '$.args.size()') END, 1, 25000),
        ('unique_for', job #> '{custom,unique_for}', 1, 31622400),
        ('dedupe_for', job #> '{custom,dedupe_for}', 1, 31622400),
        ('track', nullif(nullif(job #> '{custom,track}', 'true'), 'false'), 0, 31622400),
        ('limit.concurrency', limits -> 'concurrency', 1, 1000000),
        ('limit.rate', limits -> 'rate', 1, 1000000)) numbers (name, value, minimum, maximum)
    WHERE value <> 'null' AND (value::text !~ '^-?[0-9]+$' OR value < to_jsonb(minimum) OR value > to_jsonb(maximum))
    UNION ALL
    SELECT format('%s must be a number of seconds from %s to %s, not %s', name, minimum, maximum, left(value::text, 60))
    FROM (VALUES ('reserve_for', job -> 'reserve_for', 0, 9223372036854775807),
        ('limit.per', limits -> 'per', 0.000000001, 31622400),
        ('a delay in backoff', jsonb_path_query_first(backoff, '$.* ? (@ < 0 || @ > 31622400)'), 0, 31622400)
    ) durations (name, value, minimum, maximum)
    WHERE value <> 'null' AND value NOT BETWEEN to_jsonb(minimum) AND to_jsonb(maximum)  -- Other types sort outside.
    UNION ALL
    SELECT format('%s must be an RFC 3339 time not before 1970, not %s', name, left(value, 60))
    FROM (VALUES ('at', job ->> 'at'), ('created_at', job ->> 'created_at'),
        ('expires_at', job #>> '{custom,expires_at}')) times (name, value)
    WHERE CASE WHEN value <> '' THEN NOT fastcore.is_job_time(value) END
    LIMIT 1;
    IF is_workflow THEN
        FOR step IN SELECT jsonb_path_query(job, '$.args[*].job') LOOP
            fault := coalesce(fault, fastcore.job_fault(step));
        END LOOP;
    END IF;
    RETURN fault;
END $$;

CREATE OR REPLACE FUNCTION fastcore.check_job() RETURNS trigger
LANGUAGE plpgsql
AS $$
DECLARE
    bytes_max bigint := coalesce((SELECT line_bytes FROM fastcore.job_limits), 1048576);
    job jsonb := replace(NEW.job, '\u0000', '\u0001');  -- PostgreSQL cannot parse a string that contains a NUL.
    fault text;
BEGIN
    IF job ->> 'jobtype' = 'fast' || 'core.workflow' THEN
        IF octet_length(NEW.job) > 8 << 20 THEN
            RAISE EXCEPTION 'job rejected: it has % bytes, but the broker accepts at most % for a workflow',
                octet_length(NEW.job), 8 << 20
            USING ERRCODE = 'program_limit_exceeded';
        END IF;
    ELSIF octet_length(NEW.job) > bytes_max THEN
        RAISE EXCEPTION 'job rejected: it has % bytes, but the broker accepts at most % (limits.line_bytes)',
            octet_length(NEW.job), bytes_max
        USING ERRCODE = 'program_limit_exceeded';
    END IF;
    fault := CASE WHEN job @? 'strict $.**{514}' THEN 'its JSON must be nested at most 513 levels deep'
        ELSE fastcore.job_fault(job) END;
    IF fault IS NOT NULL THEN
        RAISE EXCEPTION 'job rejected: %', fault USING ERRCODE = 'invalid_parameter_value';
    END IF;
    RETURN NEW;
END $$;

CREATE OR REPLACE TRIGGER check_job BEFORE INSERT ON fastcore.inbox FOR EACH ROW EXECUTE FUNCTION fastcore.check_job();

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

-- Return how the option `value`, which is called `path`, violates `rule`, or NULL. See option_rules.py.
CREATE OR REPLACE FUNCTION fastcore.option_fault(path text, value jsonb, rule jsonb) RETURNS text
LANGUAGE plpgsql IMMUTABLE
AS $$
DECLARE
    json_type text := jsonb_typeof(value);
    bounds jsonb := rule -> json_type;
    size jsonb := CASE json_type
        WHEN 'number' THEN value
        WHEN 'string' THEN to_jsonb(length(value #>> '{}'))
        WHEN 'array' THEN to_jsonb(jsonb_array_length(value)) END;
BEGIN
    -- A constraint that the rule lacks is NULL, and so is its comparison.
    IF bounds IS NULL OR size < bounds -> 'min' OR size <= bounds -> 'above' OR size > bounds -> 'max'
        OR (bounds -> 'is_integer' = 'true' AND value::text !~ '^-?[0-9]+$')
        OR value #>> '{}' !~ (bounds ->> 'pattern')
        OR NOT (bounds -> 'choices') @> value
    THEN
        RETURN format('%s must be %s, not %s', path, rule ->> 'expected', coalesce(left(value::text, 60), 'missing'));
    ELSIF json_type = 'array' THEN
        RETURN (
            SELECT fault FROM jsonb_array_elements(value) AS items (item),
                fastcore.option_fault('each item of ' || path, item, bounds -> 'items') AS fault
            WHERE fault IS NOT NULL LIMIT 1);
    ELSIF json_type = 'object' THEN
        RETURN fastcore.members_fault(path, value, bounds);
    END IF;
    RETURN NULL;
END $$;

-- Return how the members of the JSON object `value` violate the constraints for an object, or NULL.
CREATE OR REPLACE FUNCTION fastcore.members_fault(path text, value jsonb, bounds jsonb) RETURNS text
LANGUAGE plpgsql IMMUTABLE
AS $$
DECLARE
    tag_field text := bounds ->> 'tag_field';
    variant jsonb := bounds -> 'variants' -> coalesce(value ->> tag_field, '');
    name text;
    fault text;
BEGIN
    IF variant IS NULL THEN
        RETURN format('%s.%s must be one of %s', path, tag_field,
            (SELECT string_agg(tag, ', ') FROM jsonb_object_keys(bounds -> 'variants') AS tag));
    END IF;
    FOR name IN SELECT jsonb_object_keys(value) UNION ALL SELECT jsonb_array_elements_text(variant -> 'required') LOOP
        IF variant -> 'fields' ? name THEN
            fault := fastcore.option_fault(path || '.' || name, value -> name, variant -> 'fields' -> name);
        ELSIF variant -> 'is_closed' = 'true' AND name IS DISTINCT FROM tag_field THEN
            fault := format('%s must not have the unknown field %L', path, left(name, 60));
        END IF;
        EXIT WHEN fault IS NOT NULL;
    END LOOP;
    RETURN fault;
END $$;

-- Return the first rule that a job or one of a workflow's steps violates, or NULL.
CREATE OR REPLACE FUNCTION fastcore.job_fault(job jsonb) RETURNS text
LANGUAGE plpgsql STABLE
AS $$
DECLARE
    fault text;
    step jsonb;
    is_workflow boolean := job ->> 'jobtype' = :WORKFLOW_JOBTYPE;
BEGIN
    SELECT format('%s must be printable text of 1 to %s bytes, not %s', name, :NAME_MAX, left(value::text, 60))
    INTO fault
    FROM (VALUES ('jid', job -> 'jid'), ('jobtype', job -> 'jobtype'),
        ('queue', nullif(nullif(job -> 'queue', 'null'), '""'))) names (name, value)
    WHERE jsonb_typeof(value) <> 'string' OR octet_length(value #>> '{}') NOT BETWEEN 1 AND :NAME_MAX
        OR value #>> '{}' ~ '[\x01-\x1f\x7f]'
    UNION ALL
    SELECT format('%s must be an integer from %s to %s, not %s', name, minimum, maximum, left(value::text, 60))
    FROM (VALUES
        ('retry', job -> 'retry', -1, :RETRIES_MAX),
        ('priority', job -> 'priority', 0, 9),
        ('the number of steps', CASE WHEN is_workflow THEN jsonb_path_query_first(job, '$.args.size()') END,
            1, :WORKFLOW_STEPS_MAX)
    ) numbers (name, value, minimum, maximum)
    WHERE value <> 'null' AND (value::text !~ '^-?[0-9]+$' OR value < to_jsonb(minimum) OR value > to_jsonb(maximum))
    UNION ALL
    SELECT format('reserve_for must be a number of seconds, at least 0, not %s', left(value::text, 60))
    FROM (VALUES (job -> 'reserve_for')) durations (value)
    WHERE value <> 'null' AND (jsonb_typeof(value) <> 'number' OR value < '0')
    UNION ALL
    SELECT format('%s must be an RFC 3339 time not before 1970, not %s', name, left(value, 60))
    FROM (VALUES ('at', job ->> 'at'), ('created_at', job ->> 'created_at'),
        ('expires_at', job #>> '{custom,expires_at}')) times (name, value)
    WHERE CASE WHEN value <> '' THEN NOT fastcore.is_job_time(value) END
    LIMIT 1;
    IF fault IS NULL AND job ? 'custom' THEN
        SELECT fastcore.option_fault('custom', job -> 'custom', rule) INTO fault FROM fastcore.option_rules;
    END IF;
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
    bytes_max bigint := coalesce((SELECT line_bytes FROM fastcore.job_limits), 16777216);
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

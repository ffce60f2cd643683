-- Rejecting oversized and invalid jobs in the application's transaction, so that the application gets the error. A
-- fault that these checks miss is found after the commit, when a broker reads the job and dead-letters it.
--
-- The checks are plain expressions, which PL/pgSQL evaluates without the executor. A STRICT function is skipped if the
-- job lacks its field.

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

CREATE OR REPLACE FUNCTION fastcore.name_fault(field text, value jsonb) RETURNS text
LANGUAGE plpgsql STABLE STRICT
AS $$
BEGIN
    IF jsonb_typeof(value) <> 'string' OR octet_length(value #>> '{}') NOT BETWEEN 1 AND :NAME_MAX
        OR value #>> '{}' ~ '[\x01-\x1f\x7f]'
    THEN
        RETURN format('%s must be printable text of 1 to %s bytes, not %s', field, :NAME_MAX, left(value::text, 60));
    END IF;
    RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION fastcore.integer_fault(field text, value jsonb, minimum bigint, maximum bigint) RETURNS text
LANGUAGE plpgsql STABLE STRICT
AS $$
BEGIN
    IF value <> 'null' AND (value::text !~ '^-?[0-9]+$' OR value < to_jsonb(minimum) OR value > to_jsonb(maximum)) THEN
        RETURN format('%s must be an integer from %s to %s, not %s', field, minimum, maximum, left(value::text, 60));
    END IF;
    RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION fastcore.seconds_fault(field text, value jsonb) RETURNS text
LANGUAGE plpgsql STABLE STRICT
AS $$
BEGIN
    IF value <> 'null' AND (jsonb_typeof(value) <> 'number' OR value < '0') THEN
        RETURN format('%s must be a number of seconds, at least 0, not %s', field, left(value::text, 60));
    END IF;
    RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION fastcore.time_fault(field text, value text) RETURNS text
LANGUAGE plpgsql STABLE STRICT
AS $$
BEGIN
    IF value <> '' AND NOT fastcore.is_job_time(value) THEN
        RETURN format('%s must be an RFC 3339 time not before 1970, not %s', field, left(value, 60));
    END IF;
    RETURN NULL;
END $$;

-- Return the first rule that a job or one of a workflow's steps violates, or NULL.
CREATE OR REPLACE FUNCTION fastcore.job_fault(job jsonb) RETURNS text
LANGUAGE plpgsql STABLE
AS $$
DECLARE
    fault text := coalesce(
        fastcore.name_fault('jid', job -> 'jid'),
        fastcore.name_fault('jobtype', job -> 'jobtype'),
        fastcore.name_fault('queue', nullif(nullif(job -> 'queue', 'null'), '""')),
        fastcore.integer_fault('retry', job -> 'retry', -1, :RETRIES_MAX),
        fastcore.integer_fault('priority', job -> 'priority', 0, 9),
        fastcore.seconds_fault('reserve_for', job -> 'reserve_for'),
        fastcore.time_fault('at', job ->> 'at'),
        fastcore.time_fault('created_at', job ->> 'created_at'));
    step jsonb;
BEGIN
    IF job ? 'custom' THEN
        fault := coalesce(fault, fastcore.time_fault('expires_at', job #>> '{custom,expires_at}'), (
            SELECT fastcore.option_fault('custom', job -> 'custom', rule) FROM fastcore.option_rules));
    END IF;
    IF job ->> 'jobtype' = :WORKFLOW_JOBTYPE THEN
        fault := coalesce(fault, fastcore.integer_fault(
            'the number of steps', jsonb_path_query_first(job, '$.args.size()'), 1, :WORKFLOW_STEPS_MAX));
        FOR step IN SELECT jsonb_path_query(job, '$.args[*].job') LOOP
            fault := coalesce(fault, fastcore.job_fault(step));
        END LOOP;
    END IF;
    RETURN fault;
END $$;

-- Fail if a job, whose text has `bytes` bytes, is too large or too deeply nested.
CREATE OR REPLACE FUNCTION fastcore.check_size(job jsonb, bytes integer) RETURNS void
LANGUAGE plpgsql
AS $$
DECLARE
    bytes_max bigint := coalesce((SELECT line_bytes FROM fastcore.job_limits), 16777216);
BEGIN
    IF job ->> 'jobtype' = :WORKFLOW_JOBTYPE THEN
        IF bytes > 8 << 20 THEN
            RAISE EXCEPTION 'job rejected: it has % bytes, but the broker accepts at most % for a workflow',
                bytes, 8 << 20
            USING ERRCODE = 'program_limit_exceeded';
        END IF;
    ELSIF bytes > bytes_max THEN
        RAISE EXCEPTION 'job rejected: it has % bytes, but the broker accepts at most % (limits.line_bytes)',
            bytes, bytes_max
        USING ERRCODE = 'program_limit_exceeded';
    END IF;
    IF job @? 'strict $.**{514}' THEN
        RAISE EXCEPTION 'job rejected: its JSON must be nested at most 513 levels deep'
        USING ERRCODE = 'invalid_parameter_value';
    END IF;
END $$;

-- One row, with the rules for the `custom` object of a job, from the broker that started last. See option_rules.py.
CREATE TABLE fastcore.option_rules (
    only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    rule jsonb NOT NULL
);

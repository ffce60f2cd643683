-- Installs the functions that make jobs cheaper at ordinary rates.
--
-- Brokers of 0.1.0 keep running during a rolling upgrade, and call the `claim` whose first parameter is a text array.
-- A migration of the next release must drop it.

-- `push` now does the work of the inbox's triggers, which these statements drop with their functions.
DROP FUNCTION IF EXISTS fastcore.check_job(), fastcore.check_workflow_id(), fastcore.set_share() CASCADE;

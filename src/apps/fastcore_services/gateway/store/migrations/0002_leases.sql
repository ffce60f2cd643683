-- Which gateway posts each problem to the webhook.
CREATE TABLE fastcore.gateway_leases (name text PRIMARY KEY, holder text NOT NULL, expires double precision NOT NULL);

"""PostgreSQL connections and schema migrations. Importing a module of this package requires psycopg."""

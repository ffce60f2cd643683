"""What a running worker needs in every service: background loops, resource budgets, file watches and threads."""

"""One SQLite file, its connections, and the rules for their SQL. It knows no log and no node."""

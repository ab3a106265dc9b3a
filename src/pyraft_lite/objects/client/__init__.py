"""The caller's side of a replicated class: sessions, retries and threads."""

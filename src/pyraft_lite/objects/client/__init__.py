"""The caller's side of a replicated class: sessions, retries and threads.

Theory of operation
-------------------

A client that gets no response cannot tell whether its request was lost, or only the response. It must retry without
running a command twice (G1), and it may report that a command did not run only if no attempt can still run (G3).
Three parts share that work:

- A ``ClientSession`` (``session.py``) gives each command a sequence number. All attempts of the command carry the same
  number, by which the nodes deduplicate them.
- A ``Call`` (``call.py``) makes the decisions. It counts the attempts that may have reached the log, and maps the
  outcome of each attempt to the next step: ``Done``, ``Retry``, ``NeedsSession`` or ``Failed``. It does no I/O.
- A driver (``drivers/``) does the waiting. ``EventLoopDriver`` runs on the client's event loop, and can take any call
  from start to finish. A caller on a different thread saves two thread switches by making the first attempt itself, on
  a connection from ``direct/``. Unless that attempt succeeds, it hands its ``Call`` to the ``EventLoopDriver``.

``ObjectClient`` (``calls.py``) assembles these parts, and opens and closes their connections.

Example: a thread calls ``jobs.submit("resize")`` just before the leader crashes.

1. The proxy encodes the arguments. ``DirectCaller`` creates the ``Call``, reserves number 7 in the session, and sends
   the command from the calling thread.
2. The leader commits the command, and crashes before it responds. The outcome of the attempt is UNAVAILABLE, so the
   thread hands the call to the event loop, and blocks.
3. ``Call.on_outcome`` counts one attempt that may have run, and returns ``Retry``. The driver waits for the backoff,
   and sends number 7 again.
4. The new leader finds the stored response for number 7, and returns it without running ``submit`` again.
   ``on_outcome`` returns ``Done``, and the thread decodes the result. Command 8 will confirm number 7, so that the
   nodes can drop that response.

If no leader is elected before the deadline, step 4 instead returns ``Failed`` with an ``OutcomeUnknownError``, because
the first attempt may have run. The session then records number 7 as abandoned, and the client's next command or
linearizable query settles its outcome (G2).
"""

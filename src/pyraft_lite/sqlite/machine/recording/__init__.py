"""Turns the functions of transactions into SQL that any node can replay (G26).

The leader runs a batch of functions in a *trial* (``trial.py``), on a connection that never commits. ``recorder.py``
notes each statement that may write, with its values and its effect. The records of a batch form one log entry
(``entry.py``), which every node applies, including the leader (``replay.py``).

Only the leader decides what may be recorded, so those rules can change in any release. The replay must not change.
"""

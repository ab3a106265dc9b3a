"""The path of an application's call through a node.

These modules wrap a servicer that was written for ``grpc.aio``, so that its calls reach the leader, and its errors tell
the client whether to retry. When in doubt, a call fails: no write may happen twice.

``registration.py`` checks the arguments of ``add_service``, and ``interceptor.py`` assembles these steps for each
method:

1. ``served_call.py`` starts to track the call's writes, and ``used_ids.py`` its request ids.
2. If the service forwards, ``forwarder.py`` holds the call during a planned change of leader. ``origin.py`` restores
   the client's identity if a different node has forwarded the call. On a follower, the call gets a ``Relay`` from
   ``relay.py`` as its context, which keeps what is needed to forward it.
3. ``interceptor.py`` runs the application's interceptors, and then the method. They get a proxy of the context from
   ``call_scope.py``, which makes an abort work without ``await``. ``awaited.py`` and ``special_methods.py`` serve that
   proxy.
4. If the method raises NotLeaderError, ``routing.py`` decides whether the call is forwarded, waits, or fails. A stream
   is routed before its method starts. The relay sends the call to the leader, where it starts at step 1. ``detours.py``
   handles the calls that the stub would send to the wrong service.
5. If the call fails, ``failures.py`` picks the deciding error, ``retries.py`` turns it into a status, and
   ``served_call.py`` adds the trailers that say whether the call has written.

``stale_streams.py`` cancels the streams of a removed node. ``router.py`` uses the same machinery to forward an
administrator's call to a named member.
"""

"""A web application that submits jobs, and a worker that does them. Both run beside the nodes of jobs.py.

Run them on any machine, with the addresses of the nodes in the environment::

    export RAFT_TLS_SECRET_FILE=raft.secret  # The same on all machines; see docs/operations/security.md.
    NODES=10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000 gunicorn --workers 4 workers:app
    NODES=10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000 python workers.py
"""

import os

from flask import Flask, request
from jobs import JobQueue

queue = JobQueue.connect(os.environ["NODES"]).open()
app = Flask(__name__)


@app.post("/jobs")
def submit() -> dict[str, int]:
    return {"id": queue.submit(request.get_data(as_text=True))}


@app.get("/jobs")
def waiting() -> dict[str, int]:
    return {"waiting": queue.waiting()}


if __name__ == "__main__":
    while True:
        if job := queue.claim(seconds=30):  # If this process dies, another one gets the job after 30 seconds.
            job_id, payload = job
            print(payload, flush=True)  # The work.
            queue.done(job_id)
        else:
            queue.wait(JobQueue.can_claim)

"""The guide's recipes for Django and Flask, in a worker whose cluster has lost its quorum."""

import re
import subprocess
import sys

from pyraft_lite.store import Store
from pyraft_lite.testing import LocalCluster
from pyraft_lite.testing.processes import WAIT_TIMEOUT
from tests.docs.walk_through import ROOT

PROGRAM = """
import sys
import django, django.conf, django.test, django.urls, flask
from pyraft_lite.store import Store

address, data, peers, recipes = sys.argv[1:]
app = flask.Flask(__name__)
exec(recipes)
django.conf.settings.configure(ROOT_URLCONF=__name__, MIDDLEWARE=["__main__.Unavailable"], SECRET_KEY="test")
django.setup()

def write(request=None):
    store.set("flags/new", False)

urlpatterns = [django.urls.path("", write)]
app.post("/")(write)
store = Store.node(address, data=data, peers=peers, timeout=0.2).open()
print(django.test.Client().post("/").status_code, app.test_client().post("/").status_code)
while not is_enabled(store, "new"):  # The node may still be replaying its log.
    pass
"""


def test_writes_get_503_and_flags_stay_readable(tmp_path):
    section = (ROOT / "docs/classes/embedding.md").read_text().partition("### Without a quorum")[2].partition("\n##")[0]
    recipes = "".join(re.findall(r"```python\n(.*?)```", section, re.DOTALL))
    with LocalCluster(Store, tmp_path, size=2) as cluster, Store.connect(cluster.addresses, WAIT_TIMEOUT) as store:
        store.set("flags/new", True)
        cluster.wait_until_equal()
        cluster.stop("a")
    arguments = cluster.nodes["a"].address, tmp_path / "a", cluster.addresses, recipes
    output = subprocess.check_output([sys.executable, "-c", PROGRAM, *arguments], text=True, timeout=WAIT_TIMEOUT)
    assert output == "503 503\n"

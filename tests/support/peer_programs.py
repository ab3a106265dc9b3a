"""The programs of the nodes in clusters that mix Python and Go."""

from pathlib import Path

GO_PEER = Path(__file__).resolve().parents[2] / "build" / "interop" / "bin" / "peer"
LOG_NODE = Path(__file__).with_name("log_node.py")

"""Code generated from proto/*.proto by scripts/generate. Do not edit the *_pb2* files."""

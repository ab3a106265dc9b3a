from tests.support.timing import patient_connects  # noqa: F401

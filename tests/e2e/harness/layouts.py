"""The two layouts of the Redis databases, as lines of a configuration file."""

import pytest

SHARDED = 'values.sharded = ["*"]\n'
# For a test that takes `layout`.
in_both_layouts = pytest.mark.parametrize("layout", ["", SHARDED], ids=["whole", "sharded"])
# For a long test that takes `version` and `layout`. The version of RESP only affects how replies are encoded.
in_both_versions_and_layouts = pytest.mark.parametrize(
    ("version", "layout"), [(2, ""), (3, SHARDED)], ids=["RESP2, whole", "RESP3, sharded"]
)

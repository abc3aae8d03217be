import json
import tempfile
import unittest
from pathlib import Path

import skips

LOG = """\
=== RUN   TestGPU
=== RUN   TestGPU/real
    gpu_test.go:46: too slow
--- PASS: TestGPU (1.00s)
    --- SKIP: TestGPU/real (0.00s)
ok  \ttandem/a\t1.0s
  \ufe63 pins (0.1ms) # needs the stand-in
  ✔ pins (10.5ms)
\ufe63 a real cluster (0.2ms) # needs NODE_BINARY
skip README.md: make run (it builds)
SKIP api-01  needs a browser
SKIP RDMA tests: no libfabric
govulncheck: NOT RUN: offline
3 passed, 0 failed, 1 skipped
"""


class SkipsTest(unittest.TestCase):
    def test_lists_what_no_stage_ran(self):
        events = [
            {"Action": "skip", "Package": "tandem/empty"},
            {"Action": "skip", "Package": "tandem/a", "Test": "TestGPU"},
            {"Action": "output", "Package": "tandem/a", "Test": "TestV6", "Output": "    a_test.go:1: no IPv6\n"},
            {"Action": "skip", "Package": "tandem/a", "Test": "TestV6"},
            {"Action": "pass", "Package": "tandem/b", "Test": "TestV6"},
        ]
        with tempfile.TemporaryDirectory() as logs:
            Path(logs, "go.json").write_text("\n".join(map(json.dumps, events)))
            Path(logs, "stage.log").write_text(LOG, "utf-8")
            found = skips.skipped(Path(logs))
        want = {
            "tandem/a TestV6": "no IPv6",
            "tandem/a TestGPU/real": "too slow",
            "a real cluster": "needs NODE_BINARY",
            "README.md: make run": "it builds",
            "api-01": "needs a browser",
            "RDMA tests": "no libfabric",
            "govulncheck": "offline",
        }
        self.assertEqual(found, want)


if __name__ == "__main__":
    unittest.main()

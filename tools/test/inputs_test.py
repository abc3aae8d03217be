"""Tests which stages of `make test-full` a change of the project's own files selects."""

import os
import re
import subprocess
import unittest
from fnmatch import fnmatchcase

import inputs

STAGES = subprocess.check_output(["make", "-s", "--no-print-directory", "test-full-stages", "TEST_ALL=1"], cwd=inputs.ROOT, text=True).splitlines()
PARTS = [stage.partition("=")[2] for stage in STAGES if stage.startswith("test-e2e-full ")]


def selected(file):
    assert file in inputs.all_files(), f"{file} no longer exists"
    return {stage for stage in STAGES if file in inputs.inputs_of(stage)}


class InputsTest(unittest.TestCase):
    def test_the_manual_selects_only_its_own_stage(self):
        for page in [file for file in inputs.all_files() if file.startswith("docs/")] + ["README.md"]:
            self.assertEqual(selected(page), {"test-e2e-full PART=manual"}, page)

    def test_files_that_only_one_stage_covers(self):
        for file, want in {
            "CHANGELOG.md": [],
            "ship/chart/values.yaml": ["test-e2e-full PART=chart"],
            "tools/e2e/kubelet.py": ["test-e2e-full PART=chart"],  # chart.py imports it
            "tools/e2e/bodies.py": ["test-e2e-full PART=single"],
            "tools/windows/wine.sh": ["test-windows"],
            "tools/macos/clash.py": ["test-macos"],
            "tools/vm/rdma.py": ["test-vm SCENARIOS=rdma"],
            "Dockerfile": ["test-vm SCENARIOS=containers"],
        }.items():
            self.assertEqual(selected(file), set(want), file)

    def test_files_select_the_stages_that_cover_them(self):
        for file, want in {
            "internal/platform/power/power_windows.go": ["test-windows"],
            "tools/vm/deletions.py": ["test-vm SCENARIOS=power-cuts"],
            "tools/vm/guest.py": [stage for stage in STAGES if stage.startswith("test-vm ")],
            "node/engine/stock/decode.go": ["test-model", "test-gpu", "test-architectures", "test-e2e-full PART=trained"],
            "tools/e2e/testdata/faulty_gpu.c": ["test-long INITIALS=A", "test-e2e-full PART=single"],
            "tools/e2e/localnode.py": ["test-upgrade-access", *(f"test-e2e-full PART={part}" for part in PARTS)],
            "go.mod": STAGES,
        }.items():
            self.assertLessEqual(set(want), selected(file), file)

    def test_the_scheduler_selects_no_other_platform_and_no_single_node(self):
        kinds = {re.sub(r" (FROM|INITIALS)=.*|test-e2e-full PART=", "", stage) for stage in selected("scheduler/cost.go")}
        self.assertEqual(kinds, {"test-upgrade", "test-long", "test-fuzz", "test-simulation", "networks", "small", "routing", "clients"})

    def test_each_stage_has_a_row_and_each_row_a_stage(self):
        rows = {next((row for row in inputs.STAGES if fnmatchcase(stage, row)), stage) for stage in STAGES}
        self.assertEqual(rows, set(inputs.STAGES))

    def test_each_pattern_matches_a_file(self):
        patterns = {pattern for row in inputs.STAGES.values() for pattern in row.split()} - set(inputs.AREAS)
        self.assertEqual([p for p in patterns if not any(fnmatchcase(file, p) for file in inputs.all_files())], [])

    def test_each_script_of_a_step_belongs_to_ci_or_a_part(self):
        runner = (inputs.ROOT / inputs.E2E_RUNNER).read_text()
        full = runner[runner.index("\nfull() {"):runner.index("\n# A failed installation")]
        scripts = {f"tools/e2e/{name}" for name in re.findall(r"(?<![\w-])\w+\.py\b", full)} & inputs.all_files()
        self.assertEqual(scripts - set().union(*map(inputs.scripts_of_part, PARTS)), set())

    def test_the_program_has_no_source_outside_its_areas(self):
        command = ["go", "list", "-deps", "-f", '{{if and .Module .Module.Main}}{{range .GoFiles}}{{$.Dir}}/{{.}}\n{{end}}{{end}}', "."]
        sources = subprocess.check_output(command, cwd=inputs.ROOT, text=True).split("\n")
        areas = {inputs.area_of(os.path.relpath(file, inputs.ROOT)) for file in sources if file}
        self.assertEqual(areas, {*inputs.PROGRAM.split(), "web"})


if __name__ == "__main__":
    unittest.main()

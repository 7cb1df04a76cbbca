"""Which stages of a release run again. The compiler and the training, which take hours, only log their calls."""

import platform
import unittest

from sandbox import SandboxTest

BUILD = "scripts/dist-binary shoal"
COMMIT = "git add -A; git -c user.name=test -c user.email=test@example.com commit -qm change"
ALL_STAGES = "clean instrumented training merge clean guided"
PROGRAMS = {
    # Logs a stage, and runs $ACTION during the stage $AT.
    "bin/stage": 'echo "$1" >>target/log; [ "$1" != "${AT:-}" ] || eval "$ACTION"',
    "bin/cargo": """
        [ "$1" != clean ] || exec stage clean
        install -D src/main.rs "$CARGO_TARGET_DIR/release/shoal"
        stage "${PGO_GENERATE:+instrumented}${PGO_USE:+guided}"
        [ -z "${PGO_USE:-}" ] || cat "$PGO_USE" >>"$CARGO_TARGET_DIR/release/shoal" """,
    "bin/python3": 'mkdir -p "${LLVM_PROFILE_FILE%/*}"; echo counts >>"$LLVM_PROFILE_FILE"; stage training',
    "bin/profdata": ': >"$3"; stage merge; cat "$4" >"$3"',
    "bin/rustc": 'echo "rustc ${RUST:-1}"',
    "scripts/web": "",
}


@unittest.skipUnless(platform.machine() == "x86_64", "only amd64 has a profile-guided build")
class ResumeTest(SandboxTest):
    def setUp(self) -> None:
        super().setUp()
        for name, body in PROGRAMS.items():
            self.write_script(name, body)
        self.environment["LLVM_PROFDATA"] = "profdata"
        self.succeed(f"""
            cp "$ROOT"/scripts/{{build-inputs,dist-binary,optimize,release}} scripts
            mkdir -p src/api/tests docs tests packaging
            echo code >src/main.rs
            echo target >.gitignore
            git init -q
            {COMMIT}""")

    def assert_builds(self, stages: str, variables: str = "") -> None:
        binary = self.succeed(f"mkdir -p target; : >target/log; {variables} {BUILD}")
        self.assertEqual(self.succeed("xargs <target/log"), stages)
        self.assertEqual(self.succeed(f"cat '{binary}'"), self.succeed("cat src/main.rs; echo counts"))

    def kill_during(self, stage: str) -> None:
        self.assertEqual(self.shell(f"rm -rf target; AT={stage} ACTION='kill -KILL 0' {BUILD}").returncode, -9)

    def test_build_resumes_at_each_stage(self) -> None:
        # Without `clean` before it, Cargo compiles only the missing crates.
        for stage, remaining in (
            ("clean", ALL_STAGES),
            ("instrumented", "instrumented training merge clean guided"),
            ("training", "instrumented training merge clean guided"),
            ("merge", "instrumented training merge clean guided"),
            ("guided", "guided"),
        ):
            with self.subTest(stage):
                self.kill_during(stage)
                self.assert_builds(remaining)

    def test_build_of_another_source_does_not_resume(self) -> None:
        self.kill_during("guided")
        self.succeed("echo more >>src/main.rs")
        self.assert_builds(ALL_STAGES)

    def test_only_inputs_cause_a_build(self) -> None:
        self.assert_builds(ALL_STAGES)
        for change, stages in (
            ("touch README.md docs/a.md tests/soak-passes.tsv src/api/tests/a.rs packaging/install.sh scripts/soak", ""),
            ("rm scripts/soak", ""),
            ("touch packaging/shoal.service", ALL_STAGES),
            ("touch Cargo.lock", ALL_STAGES),
        ):
            with self.subTest(change):
                self.succeed(f"{change}; {COMMIT}")
                self.assert_builds(stages)
        self.assert_builds(ALL_STAGES, "RUST=2")

    def test_edit_during_a_build_discards_the_binary(self) -> None:
        self.assert_fails(f"AT=guided ACTION='touch -d tomorrow src/main.rs' {BUILD}", "source changed during the build")
        self.assertEqual(self.succeed("find target/binaries -name shoal"), "")

    def test_release_rejects_bad_input_before_it_builds(self) -> None:
        for command, error in (
            ("scripts/release riscv", "unknown architecture"),
            ("RELEASE_URL=\"https://example.com/'a\" scripts/release", "RELEASE_URL must be"),
            ("RELEASE_DIRECTORY=src scripts/release", "does not hold a release"),
            ("RELEASE_TRIAL=1 scripts/release", "needs a RELEASE_DIRECTORY"),
            ("echo more >>src/main.rs; scripts/release", "uncommitted changes"),
            (f"{COMMIT}; SOURCE_COMMIT=HEAD~ scripts/release", "another source"),
        ):
            self.assert_fails(command, error)
        self.succeed("test ! -e target")

    def test_release_locks_only_its_own_directory(self) -> None:
        # The first release starts the second while it holds the lock.
        self.write_script(
            "scripts/tools",
            """
            [ -z "$SECOND" ] || RELEASE_DIRECTORY=$SECOND SECOND= scripts/release
            echo "the second release got the lock" >&2
            exit 1""",
        )
        self.succeed(COMMIT)
        self.assert_fails("SECOND=target/publish scripts/release", "another release is writing")
        self.assert_fails("SECOND=target/trial/publish scripts/release", "the second release got the lock")

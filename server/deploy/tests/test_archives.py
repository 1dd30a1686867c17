"""The archives, the wheel and the sources in git, used outside the checkout."""

import os
import re
import shutil
import sys

from rig import DIST, ROOT, Isolated, built, run

PYTHON = """
import leasehold
with leasehold.connect("127.0.0.1:7400") as client, client.lock("job") as lock:
    print(lock.token)
"""

RUST = """
fn main() -> Result<(), leasehold::Error> {
    let client = leasehold::blocking::Client::connect("127.0.0.1:7400")?;
    let session = client.session(std::time::Duration::from_secs(15))?;
    println!("{}", session.lock("job").acquire()?.token());
    Ok(())
}
"""


def c_example():
    """Returns the first program of the C library's README."""
    return re.search(r"```c\n(.*?)```", (ROOT / "client-c/README.md").read_text(), re.DOTALL)[1]


class Built(Isolated):
    def test_the_checksums_cover_all_files(self):
        checked = run("sha256sum", "--check", "SHA256SUMS", cwd=DIST).splitlines()
        self.assertEqual(len(checked), len(list(DIST.iterdir())) - 1)

    def test_the_programs_are_small_name_their_commit_and_take_a_lock(self):
        # A tenth above the usual size, so that a heavy dependency or stray files are noticed.
        self.assertLess(built("leasehold-[0-9]*.tar.gz").stat().st_size, 21_000_000)
        programs, debug = self.unpack("leasehold") / "bin", self.unpack("leasehold-debug")
        for name in ["leasehold", "leaseholdd", "leasehold-grpc"]:
            version = run(programs / name, "--version")
            commit = re.fullmatch(rf"{name} \d+\.\d+\.\d+ \(([0-9a-f]+)(-dirty)?\)\n", version)[1]
            run("git", "cat-file", "-e", commit, cwd=ROOT)
            self.assertNotIn(".symtab", run("readelf", "-SW", programs / name))
            self.assertIn(".debug_line", run("readelf", "-SW", debug / f"{name}.debug"))
            self.assertNotIn(str(ROOT).encode(), (programs / name).read_bytes())
        self.start_node(programs)
        self.assertEqual(self.inside(programs / "leasehold", "lock", "job", "--", "echo", "mine"), "mine\n")

    def test_the_tutorial_can_run_its_script_from_the_package(self):
        run("dpkg", "--extract", built("leasehold_*.deb"), self.home)
        script = self.home / "usr/share/doc/leasehold/docs/fencing/file.sh"
        self.inside("env", "LEASEHOLD_TOKEN=1", script, "report", "echo", "started")
        self.assertEqual(self.inside(script, "report"), "started\n")

    def test_the_installed_manual_has_the_changelog_that_an_upgrade_needs(self):
        run("dpkg", "--extract", built("leasehold_*.deb"), self.home)
        for prefix in [self.home / "usr", self.unpack("leasehold")]:
            self.assertIn("### Before you upgrade", (prefix / "share/doc/leasehold/CHANGELOG.md").read_text())

    def test_a_c_program_takes_a_lock_with_either_library(self):
        self.start_node(self.unpack("leasehold") / "bin")
        library = self.unpack("libleasehold")
        (self.home / "lock.c").write_text(c_example())
        shared = [f"-L{library}/lib", f"-Wl,-rpath,{library}/lib", "-lleasehold"]
        for linked in [shared, [library / "lib/libleasehold.a", "-lpthread", "-ldl", "-lm"]]:
            self.inside("gcc", "lock.c", f"-I{library}/include", *linked)
            self.assertRegex(self.inside("./a.out"), r"\d{15}")

    def test_the_wheel_takes_a_lock_without_rust(self):
        wheel = built("*.whl")
        self.assertLessEqual(int(re.search(r"manylinux_2_(\d+)_", wheel.name)[1]), 28)
        self.start_node(self.unpack("leasehold") / "bin")
        run(sys.executable, "-m", "venv", self.home / "venv")
        self.environment = {"PATH": f"{self.home}/venv/bin:/usr/bin"}
        self.assertEqual(self.inside("sh", "-c", "command -v cargo", code=None), "")
        self.inside("pip", "install", "--no-index", wheel)
        self.assertRegex(self.inside("python", "-c", PYTHON), r"^\d+\n")


class FromGit(Isolated):
    """These build the last commit, and not the working tree."""

    url = ROOT.as_uri()
    target = ROOT / "target/from-git"

    def build(self, *command, cwd=None):
        # Only the dependencies are reused: cargo would take our crates of another commit for these.
        for package in self.target.glob("*/build/leasehold*"):
            shutil.rmtree(package)
        environment = {**os.environ, "CARGO_TARGET_DIR": str(self.target)}
        environment.pop("MAKEFLAGS", None)
        run(*command, cwd=cwd or self.home, env=environment)

    def test_cargo_install(self):
        packages = ["leasehold-server", "leasehold-cli"]
        options = ["--locked", "--profile=optimised", "--root=."]
        self.build("cargo", "install", "--git", self.url, *options, *packages)
        commit = run("git", "rev-parse", "HEAD", cwd=ROOT)[:7]
        self.assertIn(f"({commit}", run(self.home / "bin/leaseholdd", "--version"))
        self.start_node(self.home / "bin")
        self.assertEqual(self.inside("bin/leasehold", "lock", "job", "--", "echo", "mine"), "mine\n")

    def test_cargo_add(self):
        self.build("cargo", "new", "newcomer")
        program = self.home / "newcomer"
        self.build("cargo", "add", "--git", self.url, "leasehold", cwd=program)
        (program / "src/main.rs").write_text(RUST)
        self.build("cargo", "build", cwd=program)
        self.start_node(self.unpack("leasehold") / "bin")
        self.assertRegex(self.inside(self.target / "debug/newcomer"), r"^\d+\n")

    def test_pip_install(self):
        run(sys.executable, "-m", "venv", self.home / "venv")
        self.build("venv/bin/pip", "install", f"git+{self.url}#subdirectory=client-c/python")
        self.start_node(self.unpack("leasehold") / "bin")
        self.assertRegex(self.inside("venv/bin/python", "-c", PYTHON), r"^\d+\n")

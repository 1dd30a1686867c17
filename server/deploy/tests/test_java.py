"""The jars and the POM, used outside the checkout."""

import os
import re
import shutil
import zipfile
from pathlib import Path

from rig import DIST, ROOT, Isolated, built, run

PACKAGE = ROOT / "client-c/java"
JAR = "leasehold-*[0-9].jar"
NATIVE = f"leasehold/native/linux-{os.uname().machine}/libleasehold.so"
PRINTED = r"\A(record \d, fencing token \d+\n){3}\Z"


def tool(name):
    """Finds a program of the JDK, as the library's Makefile does."""
    own = ROOT / "target/tools/jdk"
    home = own if own.exists() else os.environ.get("JAVA_HOME")
    return Path(home, "bin", name) if home else shutil.which(name)


def example():
    """Returns the program of the library's README."""
    return re.search(r"```java\n(.*?)```", (PACKAGE / "README.md").read_text(), re.DOTALL)[1]


class Java(Isolated):
    def setUp(self):
        if "was not found" in run("make", "-C", PACKAGE, "jdk", code=None):
            self.skipTest("Maven or JDK 17 or newer is missing")
        super().setUp()
        self.jar = shutil.copy(built(JAR), self.home)
        self.environment = {"PATH": "/usr/bin"}

    def assert_takes_a_lock(self, *arguments):
        """Runs a JVM, which must print no warning and leave no temporary file."""
        self.start_node(self.unpack("leasehold") / "bin")
        temporary = self.home / "tmp"
        temporary.mkdir()
        printed = self.inside(tool("java"), f"-Djava.io.tmpdir={temporary}", *arguments, merged=True)
        self.assertRegex(printed, PRINTED)
        self.assertEqual(list(temporary.iterdir()), [])

    def test_a_program_needs_only_the_jar_on_its_class_path(self):
        (self.home / "Nightly.java").write_text(example())
        self.assert_takes_a_lock("--enable-native-access=ALL-UNNAMED", "-cp", self.jar, "Nightly.java")

    def test_a_module_needs_only_the_jar_on_its_module_path(self):
        (self.home / "Nightly.java").write_text(f"package job;\n{example()}")
        (self.home / "module-info.java").write_text("module job { requires leasehold; }")
        self.inside(tool("javac"), "-p", self.jar, "-d", "job", "module-info.java", "Nightly.java")
        self.assert_takes_a_lock("--enable-native-access=leasehold", "-p", f"{self.jar}:job", "-m", "job/job.Nightly")

    def test_a_jar_for_another_machine_uses_the_installed_libraries(self):
        (self.home / "Nightly.java").write_text(example())
        self.environment["LD_LIBRARY_PATH"] = str(self.unpack("libleasehold") / "lib")
        self.assert_takes_a_lock(
            "--enable-native-access=ALL-UNNAMED", "-Dos.arch=another", "-cp", self.jar, "Nightly.java"
        )

    def test_the_jars_are_complete(self):
        for pattern, expected in [
            (JAR, {NATIVE, NATIVE.replace(".so", "_jni.so"), "module-info.class", "META-INF/THIRD-PARTY.txt.gz"}),
            ("*-sources.jar", {"module-info.java", "leasehold/Client.java"}),
            ("*-javadoc.jar", {"index.html", "leasehold/leasehold/Client.html"}),
        ]:
            with zipfile.ZipFile(built(pattern)) as jar:
                missing = {*expected, "META-INF/LICENSE-APACHE", "META-INF/LICENSE-MIT"} - set(jar.namelist())
            self.assertEqual(missing, set(), pattern)
        version = built(JAR).stem.removeprefix("leasehold-")
        self.assertIn(f"<version>{version}</version>", built(f"leasehold-{version}.pom").read_text())

    def test_a_second_build_from_the_stripped_library_is_identical(self):
        library, again = self.unpack("libleasehold"), self.home / "again"
        inputs = [
            f"LIBRARY={library}/lib/libleasehold.so",
            f"NOTICES={library}/share/doc/libleasehold/THIRD-PARTY.txt.gz",
        ]
        run("make", "-C", PACKAGE, "dist", f"OUT={again}", *inputs, env={**os.environ, "TZ": "JST-9"}, umask=0o077)
        self.assertEqual(len(list(again.iterdir())), 4)
        for path in again.iterdir():
            run("cmp", path, DIST / path.name)

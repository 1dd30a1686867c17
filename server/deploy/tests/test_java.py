"""The jars, the POM and the Maven repository, used outside the checkout."""

import os
import re
import shutil
import subprocess
import zipfile
from pathlib import Path

from rig import DIST, ROOT, Isolated, built, run, until

PACKAGE = ROOT / "client-c/java"
JAR = "leasehold-*[0-9].jar"
NATIVE = f"leasehold/native/linux-{os.uname().machine}/libleasehold.so"
PRINTED = r"\A(record \d, fencing token \d+\n){3}\Z"
PROJECT = """<project>
  <modelVersion>4.0.0</modelVersion>
  <parent>
    <groupId>org.springframework.boot</groupId>
    <artifactId>spring-boot-starter-parent</artifactId>
    <version>{spring-boot}</version>
  </parent>
  <artifactId>billing</artifactId>
  {repositories}
  <dependencies>
    <dependency><groupId>org.springframework.boot</groupId><artifactId>spring-boot-starter</artifactId></dependency>
    <dependency>
      <groupId>net.javacrumbs.shedlock</groupId>
      <artifactId>shedlock-spring</artifactId>
      <version>{shedlock}</version>
    </dependency>
    {dependencies}
  </dependencies>
  <build><finalName>billing</finalName></build>
</project>"""
APPLICATION = """@org.springframework.boot.autoconfigure.SpringBootApplication
class Billing {
    public static void main(String[] args) {
        org.springframework.boot.SpringApplication.run(Billing.class, args);
    }
}"""


def tool(name):
    """Finds a program of the JDK, as the library's Makefile does."""
    home = os.environ.get("JAVA_HOME")
    return Path(home, "bin", name) if home else shutil.which(name)


def example():
    """Returns the program of the library's README."""
    return re.search(r"```java\n(.*?)```", (PACKAGE / "README.md").read_text(), re.DOTALL)[1]


def blocks(language, page):
    """Returns the code blocks of a page of the manual."""
    text = (ROOT / "docs" / page).read_text()
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)


def write_spring_project(home, repository):
    """Puts the manual's examples for the adapters into one Spring Boot project."""
    page = "use/spring.md"
    parts = dict(re.findall(r"<([\w-]+)\.version>(.*?)<", (PACKAGE / "adapters/pom.xml").read_text()))
    parts["repositories"] = blocks("xml", "operate/install.md")[0].replace("/srv/maven", str(repository))
    parts["dependencies"] = "".join(blocks("xml", page))
    (home / "pom.xml").write_text(PROJECT.format_map(parts))
    sources = home / "src/main/java/billing"
    sources.mkdir(parents=True)
    for number, source in enumerate([APPLICATION, *blocks("java", page)]):
        (sources / f"Part{number}.java").write_text(f"package billing;\n{source}")


class Java(Isolated):
    def setUp(self):
        if "was not found" in run("make", "-C", PACKAGE, "jdk", code=None):
            self.skipTest("Maven or JDK 25 or newer is missing")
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

    def test_a_spring_boot_application_builds_from_the_repository(self):
        write_spring_project(self.home, self.unpack("leasehold-maven"))
        # A shared local repository could hold an earlier build of this version.
        options = ["--batch-mode", "--strict-checksums", f"-Dmaven.repo.local={self.home}/m2"]
        run("mvn", *options, "package", "spring-boot:repackage", cwd=self.home)
        self.start_node(self.unpack("leasehold") / "bin")
        log = self.home / "log"
        with log.open("w") as output:
            jar = self.home / "target/billing.jar"
            self.start(*self.enter, tool("java"), "-jar", jar, stdout=output, stderr=subprocess.STDOUT)
        for work in ["reporting", "sending", "leading"]:
            until(work, lambda work=work: f"{work} with fencing token" in log.read_text())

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
        run("diff", "--recursive", again / "maven", self.unpack("leasehold-maven"))
        files = list(again.glob("leasehold-*"))
        self.assertEqual(len(files), 4)
        for path in files:
            run("cmp", path, DIST / path.name)

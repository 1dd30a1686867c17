"""The licence texts of other people's code."""

import runpy
import tempfile
import unittest
import zipfile
from pathlib import Path

from rig import ROOT, built

script = runpy.run_path(str(ROOT / "server/deploy/notices.py"))
Crate, texts = script["Crate"], script["texts"]
REPOSITORY = "https://example.org/somebody/heap"


class Rules(unittest.TestCase):
    """These need no packages, so `make dist-check` runs them too."""

    def directory(self, files: dict[str, str]) -> Path:
        temporary = tempfile.TemporaryDirectory()
        self.addCleanup(temporary.cleanup)
        for name, text in files.items():
            path = Path(temporary.name, name)
            path.parent.mkdir(exist_ok=True)
            path.write_text(text)
        return Path(temporary.name)

    def test_a_crate_without_its_text_fails_unless_it_offers_the_apache_licence(self) -> None:
        directory = self.directory({"bundled/LICENSE": "of the bundled code"})
        crate = Crate(directory, "MIT", REPOSITORY)
        for licence in ["MIT", "ISC AND (MIT OR Apache-2.0 OR Zlib)"]:
            self.assertRaises(SystemExit, texts, crate._replace(licence=licence), [])
        self.assertIn("LICENSE-APACHE", texts(crate._replace(licence="MIT OR Apache-2.0"), []))
        (directory / "MIT-LICENSE.txt").write_text("of the crate")
        self.assertEqual(texts(crate, []), "of the crate\nof the bundled code")

    def test_the_text_may_be_in_a_copy_of_the_crates_repository(self) -> None:
        crate = Crate(self.directory({"heap/LICENSE": "of the repository"}), "MIT", REPOSITORY)
        self.assertEqual(texts(crate, []), "of the repository")

    def test_only_a_crate_of_the_same_repository_and_licence_lends_its_text(self) -> None:
        crate = Crate(self.directory({"NOTICE": "a notice"}), "MIT", REPOSITORY)
        files = {"LICENSE": "of the repository", "bundled/LICENSE": "of the bundled code"}
        sibling = crate._replace(directory=self.directory(files))
        self.assertEqual(texts(crate, [crate, sibling]), "of the repository\na notice")
        strangers = [sibling._replace(licence="ISC"), sibling._replace(repository="")]
        self.assertRaises(SystemExit, texts, crate, strangers)
        self.assertRaises(SystemExit, texts, crate._replace(repository=""), strangers)


class Notices(unittest.TestCase):
    def test_the_wheel_has_the_texts_of_its_crates(self):
        with zipfile.ZipFile(built("*.whl")) as wheel:
            (name,) = (it for it in wheel.namelist() if it.endswith("/THIRD-PARTY.txt"))
            self.assertIn(b"==== aws-lc-sys ", wheel.read(name))

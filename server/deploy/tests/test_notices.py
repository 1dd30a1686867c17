"""The licence texts of other people's code."""

import runpy
import tempfile
import unittest
import zipfile
from pathlib import Path

from rig import ROOT, built

texts = runpy.run_path(str(ROOT / "server/deploy/notices.py"))["texts"]


class Notices(unittest.TestCase):
    def test_a_crate_without_its_text_fails_unless_it_offers_the_apache_licence(self):
        with tempfile.TemporaryDirectory() as name:
            crate = Path(name)
            (crate / "bundled").mkdir()
            (crate / "bundled/LICENSE").write_text("of the bundled code")
            for licence in ["MIT", "ISC AND (MIT OR Apache-2.0 OR Zlib)"]:
                self.assertRaises(SystemExit, texts, crate, licence)
            self.assertIn("LICENSE-APACHE", texts(crate, "MIT OR Apache-2.0"))
            (crate / "MIT-LICENSE.txt").write_text("of the crate")
            self.assertEqual(texts(crate, "MIT"), "of the crate\nof the bundled code")

    def test_the_wheel_has_the_texts_of_its_crates(self):
        with zipfile.ZipFile(built("*.whl")) as wheel:
            (name,) = (it for it in wheel.namelist() if it.endswith("/THIRD-PARTY.txt"))
            self.assertIn(b"==== ring ", wheel.read(name))

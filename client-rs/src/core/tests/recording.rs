//! Records all that a core does, to show that a change of its code changes no behaviour.
//!
//! With `LEASEHOLD_RECORD=DIRECTORY`, each test writes a file there, with one digest for each of its runs.
//! Compare the directories of two commits. `LEASEHOLD_RECORD_TEXT=1` adds what was digested.

use std::fmt::Arguments;
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hasher};
use std::io::{BufWriter, Write};
use std::path::PathBuf;

use crate::clock::BootTime;
use crate::core::{Event, Held};

pub(super) struct Recording {
    file: Option<BufWriter<File>>,
    has_text: bool,
    digest: DefaultHasher,
}

impl Recording {
    pub(super) fn new() -> Self {
        let file = std::env::var_os("LEASEHOLD_RECORD").map(|directory| {
            fs::create_dir_all(&directory).expect("writable");
            let path =
                PathBuf::from(directory).join(std::thread::current().name().expect("a test"));
            BufWriter::new(File::options().create(true).append(true).open(path).expect("writable"))
        });
        let has_text = std::env::var_os("LEASEHOLD_RECORD_TEXT").is_some();
        Self { file, has_text, digest: DefaultHasher::new() }
    }

    pub(super) fn note(&mut self, now: BootTime, what: Arguments<'_>) {
        let Some(file) = &mut self.file else { return };
        let line = format!("{} {what}\n", now.0);
        self.digest.write(line.as_bytes());
        if self.has_text {
            file.write_all(line.as_bytes()).expect("writable");
        }
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) {
        self.digest.write(bytes);
    }

    /// Leaves out the private parts of a hold's cell.
    pub(super) fn event(&mut self, now: BootTime, event: &Event) {
        match event {
            Event::Acquired { op, result: Ok(Held { cell }) } => {
                let grant = (cell.token(), cell.floor(), cell.mode(), cell.until());
                self.note(now, format_args!("{op:?} has {grant:?} {:?}", cell.acquisition));
            }
            Event::Hold { op, key, change, .. } => {
                self.note(now, format_args!("{op:?} {key:?} is {change:?}"));
            }
            event => self.note(now, format_args!("{event:?}")),
        }
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        if let Some(file) = &mut self.file {
            writeln!(file, "{:016x}", self.digest.finish()).expect("writable");
        }
    }
}

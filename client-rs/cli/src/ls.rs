//! `ls [PREFIX]`.

use std::borrow::Cow;
use std::process::ExitCode;
use std::time::Duration;

use leasehold::keys::{Holder, KeyState};
use leasehold_input::show::printable;

use super::exit::CliError;
use super::get::age;
use super::listing::{JsonArray, Scope};
use super::options::Options;
use super::output::Table;
use super::times::lasted;
use super::{hint, say};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// Prefix of the keys to list; by default, all keys that this client may read
    #[arg(default_value = "")]
    prefix: String,
    /// Continue a listing after this key
    #[arg(long, value_name = "KEY", default_value = "")]
    after: String,
    /// Maximum number of keys
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Read the contacted node's own state, which may be stale, and show its maximum age
    #[arg(long)]
    stale: bool,
}

pub(super) async fn run(options: &Options, args: Args) -> Result<ExitCode, CliError> {
    let client = options.connect().await?;
    let scope = Scope::of(&client, &args.prefix).await;
    let (mut after, mut remaining) = (args.after, args.limit as usize);
    let (mut array, mut shown) = (JsonArray::default(), Shown::default());
    let more = loop {
        let (keys, more) = scope.page(&client, &after, remaining, args.stale).await?;
        let Some(last) = keys.last() else { break false };
        after.clone_from(&last.info.key);
        remaining -= keys.len();
        if options.json {
            array.print(&keys)?;
        } else {
            shown.add(keys);
        }
        if !more || remaining == 0 {
            break more;
        }
    };
    if options.json { array.end() } else { shown.print() }?;
    if more {
        hint(&continuation(&after));
    }
    Ok(ExitCode::SUCCESS)
}

/// Says how to go on after a key. The key is quoted, because people paste this into a shell.
fn continuation(last: &str) -> String {
    let shown = printable(last);
    let quoted = shlex::try_quote(&shown).expect("a printable text has no byte 0");
    format!("more keys follow: --after {quoted}")
}

/// The lines of a listing so far. Its keys are not kept, because they can be large.
#[derive(Default)]
struct Shown {
    table: Option<Table>,
    /// The keys may come from several nodes; the oldest stale read counts.
    oldest: Option<KeyState>,
}

impl Shown {
    fn add(&mut self, keys: Vec<KeyState>) {
        add_rows(self.table.get_or_insert_with(|| table(&[])), &keys);
        let stale = keys.into_iter().filter(|read| read.stale).chain(self.oldest.take());
        self.oldest = stale.max_by_key(|read| read.age.unwrap_or(Duration::MAX));
    }

    fn print(self) -> Result<(), CliError> {
        let Some(table) = self.table else {
            hint("no such key is held or waited for");
            return Ok(());
        };
        table.print()?;
        self.oldest.map_or(Ok(()), |oldest| say(&format!("read from one node{}", age(&oldest))))
    }
}

/// Returns a table with one line per key.
pub(super) fn table(keys: &[KeyState]) -> Table {
    let mut table = Table::new(&["KEY", "HELD BY", "TOKEN", "FOR", "WAITING"]);
    add_rows(&mut table, keys);
    table
}

fn add_rows(table: &mut Table, keys: &[KeyState]) {
    for KeyState { info, .. } in keys {
        let first = info.holders.first();
        let of_first = |text: fn(&Holder) -> String| first.map_or_else(|| "-".to_owned(), text);
        let label = first.map_or("-", |holder| &holder.label);
        let held_by: Cow<'_, str> = match info.holders_total {
            0 | 1 => label.into(),
            total => format!("{label} and {} more", total - 1).into(),
        };
        table.row([
            info.key.as_str(),
            &held_by,
            &of_first(|holder| holder.token.to_string()),
            &of_first(|holder| lasted(holder.since_ms)),
            &info.waiters_total.to_string(),
        ]);
    }
}

#[cfg(test)]
mod tests {
    use super::continuation;

    #[test]
    fn a_shell_reads_the_key_of_a_continuation_as_one_word() {
        assert_eq!(continuation("jobs/7"), "more keys follow: --after jobs/7");
        for key in ["a b", "$(echo x); *", "it's \"é\"", "a\\b `c`"] {
            let word = continuation(key).replace("more keys follow: --after", "printf '<%s>'");
            let shell = std::process::Command::new("sh").args(["-c", &word]).output().unwrap();
            assert_eq!(String::from_utf8(shell.stdout).unwrap(), format!("<{key}>"));
        }
    }
}

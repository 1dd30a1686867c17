//! The jobs through `leasehold pipe`. A task is an id, which sends its next request when it is answered.

use std::time::Duration;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::driver::{Driver, Fault, Program, timed};
use super::job::{Feature, Job};

pub(super) struct Pipe(pub(super) Program);

/// The fields of a line that matter here.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Line {
    id: Option<usize>,
    ok: bool,
    message: String,
    holders: Vec<IgnoredAny>,
    keys: Vec<Key>,
    more: bool,
}

#[derive(Deserialize)]
struct Key {
    key: String,
}

/// Returns the requests of one task, the last one first.
fn requests(job: &Job, key: &str) -> Option<Vec<Value>> {
    let [acquire, release, get] =
        ["acquire", "release", "get"].map(|op| json!({ "op": op, "key": key }));
    let repeated =
        |step: &[Value]| step.iter().cycle().take(step.len() * job.steps).cloned().collect();
    Some(match job.feature {
        Feature::Lock | Feature::Queue => repeated(&[release, acquire]),
        Feature::Get => repeated(&[get]),
        Feature::List => repeated(&[list(key, "")]),
        Feature::Value => {
            let set = json!({ "op": "set_value", "key": key, "value": "v".repeat(job.size) });
            [vec![release], repeated(&[set]), vec![acquire]].concat()
        }
        Feature::MinHold | Feature::Session | Feature::Watch | Feature::Group => return None,
    })
}

fn list(prefix: &str, after: &str) -> Value {
    json!({ "op": "ls", "prefix": prefix, "after": after, "limit": u32::MAX })
}

impl Pipe {
    /// Returns false if the task has ended.
    fn send_next(&mut self, id: usize, requests: &mut Vec<Value>) -> Result<bool, Fault> {
        let Some(mut request) = requests.pop() else { return Ok(false) };
        request["id"] = id.into();
        self.0.write(&format!("{request}\n"))?;
        Ok(true)
    }
}

impl Driver for Pipe {
    fn run(&mut self, job: &Job) -> Result<Option<(Duration, usize)>, Fault> {
        let tasks = (0..job.tasks).map(|task| requests(job, &job.key_of(task)));
        let Some(mut tasks) = tasks.collect::<Option<Vec<_>>>() else { return Ok(None) };
        timed(|| {
            let (mut running, mut read) = (0, 0);
            for (id, requests) in tasks.iter_mut().enumerate() {
                running += usize::from(self.send_next(id, requests)?);
            }
            while running > 0 {
                let line: Line = serde_json::from_str(&self.0.read()?)?;
                let Some(id) = line.id else { continue };
                if !line.ok {
                    return Err(line.message.into());
                }
                read += line.holders.len() + line.keys.len();
                let last = line.keys.last().filter(|_| line.more);
                tasks[id].extend(last.map(|last| list(&job.key, &last.key)));
                running -= usize::from(!self.send_next(id, &mut tasks[id])?);
            }
            Ok(if matches!(job.feature, Feature::Get | Feature::List) { read } else { job.items() })
        })
    }
}

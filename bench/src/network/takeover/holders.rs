//! Healthy primaries, each with a client of its own. After a loss, each takes another lock.

use std::io::{self, BufRead as _, BufReader};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use leasehold_harness::clock::now_ns;
use leasehold_harness::process::Process;
use leasehold_harness::runtime;
use tokio::runtime::Runtime;

use super::{Arbiter, Candidate as _};

pub(super) struct Holders {
    losses: Receiver<()>,
    in_c: Option<Process>,
    _runtime: Runtime,
}

impl Holders {
    pub(super) fn start(arbiter: &impl Arbiter, count: u32, ttl: Duration) -> io::Result<Self> {
        let (runtime, (tell, losses)) = (runtime::with_workers(1), channel());
        for _ in 0..count {
            let (candidate, tell) = (arbiter.candidate(), tell.clone());
            let lead = move || candidate.clone().lead(format!("healthy-{}", now_ns()), ttl);
            let mut keeps = Ok(runtime.block_on(lead())?);
            runtime.spawn(async move {
                loop {
                    if let Ok(keeps) = keeps {
                        let _ = (keeps.await, tell.send(()));
                    }
                    tokio::time::sleep(ttl).await;
                    keeps = lead().await;
                }
            });
        }
        let mut in_c = arbiter.start_c_holders(ttl)?;
        if let Some(output) = in_c.as_mut().and_then(|process| process.child().stdout.take()) {
            let mut lines = BufReader::new(output).lines();
            lines.next().ok_or_else(|| io::Error::other("the holders in C did not start"))??;
            std::thread::spawn(move || lines.try_for_each(|_| tell.send(())));
        }
        Ok(Self { losses, in_c, _runtime: runtime })
    }

    /// Returns the number of losses since the last call.
    pub(super) fn take_losses(&mut self) -> io::Result<u64> {
        match self.in_c.as_mut().map(Process::try_wait).transpose()?.flatten() {
            Some(status) => Err(io::Error::other(format!("the holders in C have ended: {status}"))),
            None => Ok(self.losses.try_iter().count() as u64),
        }
    }
}

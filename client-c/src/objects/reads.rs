//! The requests that ask the cluster who holds a key, who waits, and what a grant includes.

use std::ops::ControlFlow;
use std::sync::Arc;

use leasehold::error::ErrorCode;
use leasehold::keys::ListKeys;
use leasehold::{Error, Token};
use leasehold_protocol::limits::PERMITS_MAX;

use super::client::Client;
use super::hold::{BoxFuture, Owned};
use super::lock::Lock;
use super::request::Request;
use crate::ffi::error::{self, Failure};
use crate::ffi::key_reports::KeyReports;
use crate::ffi::layout::Facts;
use crate::ffi::structs::{GrantReport, KeyReport};
use crate::ffi::time::TimeLimit;

/// How much of a listing is in memory at a time, if a handler takes its keys.
const PAGE_BYTES_MAX: usize = 8 << 20;

impl Client {
    pub(crate) fn get(self: &Arc<Self>, key: &[u8], is_stale: bool) -> Request {
        let (get, api) = (self.api.get(key), self.api.clone());
        let get = if is_stale { get.stale() } else { get };
        Request::new(self, async move {
            let read = get.await?;
            let details =
                if read.stale { Vec::new() } else { api.waiter_details(&read.info).await? };
            let mut keys = KeyReports::default();
            keys.add(&read, &details);
            Ok(Facts { keys, ..Facts::default() })
        })
    }

    pub(crate) fn list(self: &Arc<Self>, listing: ListKeys) -> Request {
        Request::new(self, async move {
            let mut keys = KeyReports::default();
            let add = |read| {
                keys.add(&read, &[]);
                ControlFlow::Continue(())
            };
            let more = listing.for_each(add).await?;
            Ok(Facts { keys, more, ..Facts::default() })
        })
    }

    /// Passes the keys of a listing on, page by page. `limit` applies to each page.
    pub(crate) fn list_to(
        self: &Arc<Self>,
        (mut rest, mut keys_left): (ListKeys, usize),
        limit: TimeLimit,
        report: impl Fn(&KeyReport),
    ) -> Result<(), Failure> {
        loop {
            let page = self.list(rest.clone().max_bytes(PAGE_BYTES_MAX)).wait(limit)?;
            keys_left -= page.facts.keys.keys.len();
            let goes_on = page.facts.more && keys_left > 0;
            let last = if goes_on { page.facts.keys.last_key().map(<[u8]>::to_vec) } else { None };
            page.lay_out(self)?.keys().iter().for_each(&report);
            let Some(last) = last else { return Ok(()) };
            rest = rest.after(last).limit(keys_left);
        }
    }
}

impl Lock {
    pub(crate) fn read_position(&self) -> Result<Request, Failure> {
        self.client.check()?;
        let read = self.position();
        Ok(Request::new(&self.client, async {
            let position = if let Some(read) = read { read.await? } else { None };
            let text = "the request is not in a queue of the cluster";
            let position = position.ok_or_else(|| Error::new(ErrorCode::NOT_QUEUED, text))?;
            Ok(Facts { position: (position.ahead, position.waiters_total), ..Facts::default() })
        }))
    }

    pub(crate) fn read_grant(&self, index: usize) -> Result<Request, Failure> {
        let read = self.with_owned(|owned| grant_of(owned, index))?;
        Ok(Request::new(&self.client, async {
            let (Token(token), Token(floor), taken) = read.await?;
            let mut slots = [0; PERMITS_MAX as usize];
            slots.iter_mut().zip(&taken).for_each(|(slot, taken)| *slot = *taken as u16);
            let grant = Some(Box::new(GrantReport { token, floor, slots_len: taken.len(), slots }));
            Ok(Facts { grant, ..Facts::default() })
        }))
    }
}

/// Token, floor and slots of one key.
type Granted = (Token, Token, Vec<u32>);

fn grant_of(owned: &Owned, index: usize) -> Result<BoxFuture<Result<Granted, Error>>, Failure> {
    let monitor = owned.hold().monitor;
    let (token, floor) = (monitor.token(), monitor.floor());
    Ok(match owned {
        Owned::Keys(guard) if index < guard.keys().count() => {
            let slots = guard.slots();
            // The monitor knows the token and the floor of a single key, and asking it makes no thread a user.
            let of_several =
                guard.as_single().is_none().then(|| (guard.holds()[index].1, guard.floors()));
            Box::pin(async move {
                let (token, floor) = match of_several {
                    Some((token, floors)) => (token, floors.await?[index]),
                    None => (token, floor),
                };
                Ok((token, floor, slots.await?.swap_remove(index)))
            })
        }
        Owned::Partition(_) if index == 0 => {
            Box::pin(async move { Ok((token, floor, Vec::new())) })
        }
        _ => {
            let text = format!("index is {index}; the lock has no such key");
            return Err(Failure::new(error::BAD_ARGUMENT, text));
        }
    })
}

//! The sizes beyond which the core takes another path. Tests lower them, to get there with a few requests.

/// What is limited.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    /// The unanswered requests of one queue; further ones wait in the backlog.
    Window,
    /// The open requests of one connection; further ones get an overflow connection.
    RequestsPerConn,
    /// The leases that one message renews.
    RenewalBatch,
    /// The numbers of a lease above its floor; further acquires wait in the lease.
    Numbers,
    /// The queued acquires of a lease.
    OpenWaits,
    /// The results that one command acknowledges.
    Acks,
    /// The keys of a pool's session; further ones get another session.
    KeysPerMember,
    /// The acquires that leave a pool's lobby together.
    LobbyMoves,
}

impl Limit {
    /// Returns the size that applies.
    #[cfg(not(test))]
    #[inline]
    pub(crate) const fn of(self, usual: usize) -> usize {
        let _ = self;
        usual
    }

    #[cfg(test)]
    pub(crate) fn of(self, usual: usize) -> usize {
        LOWERED.with(|lowered| lowered[self as usize].get()).unwrap_or(usual)
    }

    /// Sets the limit for all clients of this thread. `None` restores the usual one.
    #[cfg(test)]
    pub(crate) fn lower(self, to: Option<usize>) {
        LOWERED.with(|lowered| lowered[self as usize].set(to));
    }
}

#[cfg(test)]
thread_local! {
    static LOWERED: [std::cell::Cell<Option<usize>>; Limit::LobbyMoves as usize + 1] = Default::default();
}

//! A core's `io_uring`: its operations, and the memory that the kernel uses for them.
//!
//! The ring owns each operation's descriptor and buffer until the kernel reports its completion,
//! whatever happens to the task that started it. Every operation completes exactly once, and needs
//! nothing newer than Linux 5.15.
//!
//! An older kernel works if it has a backport, as Debian's has. Otherwise a node uses epoll. The tests have
//! run from Linux 6.1 on. Two newer flags are optional. `COOP_TASKRUN` keeps messages from interrupting a busy
//! core, which cost 14 % of the processor time on 256 connections. The other keeps an idle core from counting
//! as I/O wait.
//!
//! Rejected:
//!
//! - `DEFER_TASKRUN`, and receives that poll first. They gain nothing, and need a second code path.
//! - Multishot receives with shared buffers. They need Linux 6.0, and defeat back-pressure.
//! - Submitting each send and sync at once. A lone request gains at most 3 %, for more system calls. Under
//!   load, batches shrink and latency rises.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use io_uring::types::{Fd, FsyncFlags, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, opcode, squeue};
use slab::Slab;

/// The `user_data` of cancellations, whose own results do not matter.
const CANCELLATION: u64 = u64::MAX;

/// What an operation does with its descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Replaces the buffer's contents with bytes from a socket, up to the buffer's capacity.
    Receive,
    /// The same for an eventfd.
    Read,
    /// Sends the buffer's contents, or their beginning. Fails if the socket has no room: a send that
    /// waited for a half-closed socket would occupy a kernel thread.
    Send,
    /// Waits until a socket is writable, has failed or is half-closed. The result is the events of `poll`.
    AwaitWritable,
    /// `fdatasync`.
    Sync,
}

enum Progress {
    Running(Waker),
    /// Still running, but its `Operation` was dropped.
    Abandoned,
    Complete(i32),
}

struct Slot {
    /// The slot's index, below a serial number: a late cancellation cannot hit the slot's next use.
    user_data: u64,
    kind: Kind,
    /// Keeps the descriptor's number from being reused before the kernel has looked it up.
    _fd: Rc<OwnedFd>,
    buffer: Vec<u8>,
    progress: Progress,
}

struct Queues {
    uring: IoUring,
    slots: Slab<Slot>,
    /// Entries that are not in the submission queue yet: at most two for each slot.
    backlog: VecDeque<squeue::Entry>,
    serial: u32,
}

/// See the module documentation.
pub(super) struct Ring(Rc<RefCell<Queues>>);

impl Ring {
    /// Creates a ring that submits up to `entries` operations in one system call.
    pub(super) fn new(entries: u32) -> io::Result<Self> {
        let mut builder = IoUring::builder();
        builder.setup_cqsize(4 * entries);
        // Otherwise each message for a busy core interrupts it, although it would read the message
        // only at its next turn. Kernels before 5.19 refuse these flags.
        let cooperative = builder.clone().setup_coop_taskrun().setup_taskrun_flag().build(entries);
        let uring = cooperative.or_else(|_| builder.build(entries))?;
        let queues = Queues { uring, slots: Slab::new(), backlog: VecDeque::new(), serial: 0 };
        Ok(Self(Rc::new(RefCell::new(queues))))
    }

    /// Queues an operation for the next `turn`.
    pub(super) fn start(&self, kind: Kind, fd: &Rc<OwnedFd>, mut buffer: Vec<u8>) -> Operation {
        let (raw, bytes) = (Fd(fd.as_raw_fd()), buffer.as_mut_ptr());
        let (len, room) = (buffer.len() as u32, buffer.capacity() as u32);
        let entry = match kind {
            Kind::Receive => opcode::Recv::new(raw, bytes, room).build(),
            Kind::Read => opcode::Read::new(raw, bytes, room).build(),
            Kind::Send => opcode::Send::new(raw, bytes, len)
                .flags(libc::MSG_NOSIGNAL | libc::MSG_DONTWAIT)
                .build(),
            Kind::AwaitWritable => opcode::PollAdd::new(raw, libc::POLLOUT as u32).build(),
            Kind::Sync => opcode::Fsync::new(raw).flags(FsyncFlags::DATASYNC).build(),
        };
        let mut queues = self.0.borrow_mut();
        queues.serial = queues.serial.wrapping_add(1);
        let index = queues.slots.vacant_key();
        let user_data = u64::from(queues.serial) << 32 | index as u64;
        let progress = Progress::Running(Waker::noop().clone());
        queues.slots.insert(Slot { user_data, kind, _fd: Rc::clone(fd), buffer, progress });
        queues.backlog.push_back(entry.user_data(user_data));
        Operation { queues: Rc::downgrade(&self.0), index }
    }

    /// Submits the queued operations, waits up to `timeout` for a completion, and adds the wakers of
    /// all completed operations to `ready`. A signal may end the wait early.
    pub(super) fn turn(&self, timeout: Duration, ready: &mut Vec<Waker>) {
        self.0.borrow_mut().turn(timeout, ready).expect("the kernel serves the ring");
    }
}

impl Queues {
    fn turn(&mut self, mut timeout: Duration, ready: &mut Vec<Waker>) -> io::Result<()> {
        loop {
            let mut submissions = self.uring.submission();
            while let Some(entry) = self.backlog.front() {
                // SAFETY: the entry points only into the heap block of its slot's buffer. That block
                // is neither used nor freed before `reap` has seen the entry's completion.
                if unsafe { submissions.push(entry) }.is_err() {
                    timeout = Duration::ZERO;
                    break;
                }
                self.backlog.pop_front();
            }
            let has_unposted_completions = submissions.taskrun() || submissions.cq_overflow();
            let has_work = !submissions.is_empty() || has_unposted_completions;
            drop(submissions);
            if has_work || !timeout.is_zero() {
                self.enter(std::mem::take(&mut timeout))?;
            }
            self.reap(ready);
            let submissions = self.uring.submission();
            if self.backlog.is_empty() && submissions.is_empty() && !submissions.cq_overflow() {
                return Ok(());
            }
        }
    }

    fn enter(&self, timeout: Duration) -> io::Result<()> {
        // Otherwise the kernel reports an idle core as waiting for a disk.
        let mut flags = EnterFlags::empty();
        flags.set(EnterFlags::NO_IOWAIT, self.uring.params().is_feature_no_iowait());
        let (awaited, timeout) = (usize::from(!timeout.is_zero()), Timespec::from(timeout));
        let args = SubmitArgs::new().timespec(&timeout);
        let entered = self.uring.submitter().submit_with_args_and_flags(awaited, &args, flags);
        entered.map(drop).or_else(|error| match error.raw_os_error() {
            // The last two ask for completions to be reaped first.
            Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN) => Ok(()),
            _ => Err(error),
        })
    }

    fn reap(&mut self, ready: &mut Vec<Waker>) {
        for completion in self.uring.completion().filter(|c| c.user_data() != CANCELLATION) {
            let (index, result) = (completion.user_data() as u32 as usize, completion.result());
            let slot = &mut self.slots[index];
            assert_eq!(slot.user_data, completion.user_data(), "a slot outlives its operation");
            if matches!(slot.kind, Kind::Receive | Kind::Read) {
                // SAFETY: the kernel has written this many bytes, and no more than the capacity.
                unsafe { slot.buffer.set_len(result.max(0) as usize) };
            }
            match std::mem::replace(&mut slot.progress, Progress::Complete(result)) {
                Progress::Running(waker) => ready.push(waker),
                _ => drop(self.slots.remove(index)),
            }
        }
    }

    /// Frees a slot now, or as soon as the kernel has finished with it.
    fn abandon(&mut self, index: usize) {
        let slot = &mut self.slots[index];
        if matches!(slot.progress, Progress::Complete(_)) {
            self.slots.remove(index);
            return;
        }
        slot.progress = Progress::Abandoned;
        // An interrupted sync could consume a write error that the next sync must report.
        if slot.kind != Kind::Sync {
            let cancellation = opcode::AsyncCancel::new(slot.user_data).build();
            self.backlog.push_back(cancellation.user_data(CANCELLATION));
        }
    }
}

impl Drop for Queues {
    /// The kernel tears a closed ring down in the background, and may use buffers until then. So
    /// this waits for the operations that have one.
    fn drop(&mut self) {
        while self.slots.iter().any(|(_, slot)| slot.buffer.capacity() > 0) {
            for index in self.slots.iter().map(|(index, _)| index).collect::<Vec<_>>() {
                self.abandon(index);
            }
            if self.turn(Duration::from_millis(1), &mut Vec::new()).is_err() {
                std::mem::forget(std::mem::take(&mut self.slots));
            }
        }
    }
}

/// An operation's result, with its buffer. Dropping the future cancels the operation, which may
/// still take effect.
#[derive(Debug)]
pub(super) struct Operation {
    queues: Weak<RefCell<Queues>>,
    index: usize,
}

impl Future for Operation {
    type Output = (io::Result<usize>, Vec<u8>);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let queues = self.queues.upgrade().expect("the operation is in a ring");
        let mut queues = queues.borrow_mut();
        let result = match &mut queues.slots[self.index].progress {
            Progress::Complete(result) => *result,
            Progress::Running(waker) => {
                waker.clone_from(cx.waker());
                return Poll::Pending;
            }
            Progress::Abandoned => unreachable!("only a dropped operation is abandoned"),
        };
        self.queues = Weak::new();
        let result = usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result));
        Poll::Ready((result, queues.slots.remove(self.index).buffer))
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        if let Some(queues) = self.queues.upgrade() {
            queues.borrow_mut().abandon(self.index);
        }
    }
}

#[cfg(test)]
mod tests;

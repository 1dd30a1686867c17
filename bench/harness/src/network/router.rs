//! A router in user space, which delays and drops IP packets on kernels without netem.
//!
//! Each host has a TUN device. One thread reads what the hosts send, asks the [`Model`] when each
//! packet arrives, and writes it to its receiver's device at that time.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::net::Ipv4Addr;
use std::num::NonZeroU64;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::event::{EventfdFlags, Timespec, epoll, eventfd};
use rustix::io::Errno;

use super::model::{Hosts, Impairment, Model};
use super::{Host, Layout};
use crate::clock::now_ns;
use crate::random;

/// The name of each host's device.
const DEVICE: &[u8] = b"eth0";
/// The default MTU of a TUN device.
const PACKET_LEN_MAX: usize = 1_500;
/// The epoll token of the signal to stop. Those of devices are their hosts' addresses.
const STOP: u64 = 0;

/// A running router. Dropping it ends its thread.
#[derive(Debug)]
pub(super) struct Router {
    shared: Arc<Shared>,
    stop: OwnedFd,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    epoll: OwnedFd,
    /// By the host's address.
    devices: Mutex<BTreeMap<u32, (Host, File)>>,
    model: Mutex<Model>,
}

/// Keeps an impairment in force until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Impaired {
    shared: Arc<Shared>,
    id: u64,
}

impl Drop for Impaired {
    fn drop(&mut self) {
        lock(&self.shared.model).repair(self.id);
    }
}

impl Router {
    pub(super) fn start(layout: Layout) -> io::Result<Self> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let stop = eventfd(0, EventfdFlags::CLOEXEC)?;
        epoll::add(&epoll, &stop, epoll::EventData::new_u64(STOP), epoll::EventFlags::IN)?;
        let model = Mutex::new(Model::new(layout, u64::from_le_bytes(random::bytes())));
        let shared = Arc::new(Shared { epoll, devices: Mutex::default(), model });
        let thread = std::thread::Builder::new().name("router".to_owned()).spawn({
            let shared = Arc::clone(&shared);
            move || {
                raise_priority();
                shared.forward();
            }
        })?;
        Ok(Self { shared, stop, thread: Some(thread) })
    }

    /// Creates the host's device `eth0`. The calling thread must be in the host's namespace.
    pub(super) fn connect(&self, host: Host) -> io::Result<()> {
        let (device, address) = (create_device()?, host.ip().to_bits());
        let token = epoll::EventData::new_u64(address.into());
        let mut devices = lock(&self.shared.devices);
        epoll::add(&self.shared.epoll, &device, token, epoll::EventFlags::IN)?;
        devices.insert(address, (host, device));
        Ok(())
    }

    /// Removes the host's device.
    pub(super) fn disconnect(&self, host: Host) {
        if let Some((_, device)) = lock(&self.shared.devices).remove(&host.ip().to_bits()) {
            // Closing is not enough: a child between `fork` and `exec` has a copy.
            let _ = epoll::delete(&self.shared.epoll, &device);
        }
    }

    pub(super) fn model(&self) -> MutexGuard<'_, Model> {
        lock(&self.shared.model)
    }

    pub(super) fn impair(&self, from: Hosts, to: Hosts, impairment: Impairment) -> Impaired {
        Impaired { shared: Arc::clone(&self.shared), id: self.model().impair(from, to, impairment) }
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        if rustix::io::write(&self.stop, &1_u64.to_ne_bytes()).is_ok()
            && let Some(thread) = self.thread.take()
        {
            let _ = thread.join();
        }
    }
}

impl Shared {
    /// Forwards packets until the router is dropped.
    fn forward(&self) {
        // Receivers and packets, by the time of arrival and then in the order of sending.
        let mut in_flight: BTreeMap<(u64, u64), (u32, Vec<u8>)> = BTreeMap::new();
        let mut sent = 0;
        let mut events = [MaybeUninit::uninit(); 16];
        let mut buffer = [0; PACKET_LEN_MAX];
        loop {
            let timeout = in_flight.first_key_value().map(|((arrival_ns, _), _)| {
                let left = Duration::from_nanos(arrival_ns.saturating_sub(now_ns()));
                Timespec::try_from(left).expect("a delay is short")
            });
            let ready = match epoll::wait(&self.epoll, &mut events, timeout.as_ref()) {
                Err(Errno::INTR) => continue,
                result => result.expect("the epoll instance is valid").0,
            };
            let (devices, now) = (lock(&self.devices), now_ns());
            // One packet for each event, which saves a read that would find none.
            for event in ready {
                let token = event.data.u64();
                if token == STOP {
                    return;
                }
                let Some((from, device)) = devices.get(&(token as u32)) else { continue };
                let Ok(len) = { device }.read(&mut buffer) else { continue };
                let Some(address) = destination(&buffer[..len]) else { continue };
                let Some((to, _)) = devices.get(&address) else { continue };
                if let Some(arrival_ns) = lock(&self.model).arrival_ns((*from, *to), len, now) {
                    sent += 1;
                    in_flight.insert((arrival_ns, sent), (address, buffer[..len].to_vec()));
                }
            }
            while let Some(first) = in_flight.first_entry().filter(|first| first.key().0 <= now) {
                let (address, packet) = first.remove();
                if let Some((_, device)) = devices.get(&address) {
                    // A host whose device is down loses the packet.
                    let _ = { device }.write(&packet);
                }
            }
        }
    }
}

/// Returns the address to which an IPv4 packet is sent.
fn destination(packet: &[u8]) -> Option<u32> {
    let address: [u8; 4] = packet.get(16..20)?.try_into().ok()?;
    (packet[0] >> 4 == 4).then(|| Ipv4Addr::from(address).to_bits())
}

/// Creates a TUN device in the calling thread's namespace. It exists until the file is closed.
#[expect(unsafe_code, reason = "rustix has no wrapper for this ioctl")]
fn create_device() -> io::Result<File> {
    let mut options = OpenOptions::new();
    let file =
        options.read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
    // SAFETY: all fields are integers or pointers, for which zero is valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(DEVICE) {
        *to = *from as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short;
    // SAFETY: TUNSETIFF takes a pointer to an `ifreq`, which outlives the call.
    if unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) } < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(file)
}

/// Lets the calling thread wake on time, even if all cores are busy. Where that is forbidden,
/// delays are longer under load.
pub fn raise_priority() {
    set_real_time(1);
}

/// The same with this real-time priority.
#[expect(unsafe_code, reason = "rustix cannot set the scheduling policy")]
pub(crate) fn set_real_time(priority: i32) {
    let _ = rustix::thread::set_current_timer_slack(Some(NonZeroU64::MIN));
    // SAFETY: zero is valid for all fields, and the parameters outlive the call.
    unsafe {
        let mut parameters: libc::sched_param = std::mem::zeroed();
        parameters.sched_priority = priority;
        libc::pthread_setschedparam(libc::pthread_self(), libc::SCHED_FIFO, &raw const parameters);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

//! What the handles stand for. No raw pointer gets here: the exports have checked and copied the arguments.

mod answer;
mod call;
mod changes;
mod client;
mod close;
mod dispatch;
mod expiry;
mod group;
mod hold;
mod keep_alive;
mod kinds;
mod lock;
mod reads;
mod request;
mod roll_call;
mod session;
mod standby;
mod task;
mod wanted;
mod watch;

pub(crate) use self::call::Call;
pub(crate) use self::client::Client;
pub(crate) use self::close::{close, note_release};
pub(crate) use self::dispatch::dispatch;
pub(crate) use self::expiry::fd;
pub(crate) use self::group::Group;
pub(crate) use self::kinds::Object;
pub(crate) use self::lock::Lock;
pub(crate) use self::request::Request;
pub(crate) use self::session::Session;
pub(crate) use self::watch::Watch;

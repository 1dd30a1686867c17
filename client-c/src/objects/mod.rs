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
mod notices;
mod reads;
mod release;
mod request;
mod session;
mod standby;
mod task;
mod wanted;
mod watch;

pub(crate) use self::call::Call;
pub(crate) use self::client::Client;
pub(crate) use self::close::close;
pub(crate) use self::dispatch::dispatch;
pub(crate) use self::group::Group;
pub(crate) use self::lock::Lock;
pub(crate) use self::request::Request;
pub(crate) use self::session::Session;
pub(crate) use self::watch::Watch;

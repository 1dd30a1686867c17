//! Metrics and health checks for operators, served over HTTP.
//!
//! Owns the table of metrics, the cells that cores write, and the one thread that reads them. It
//! never takes a lock that a core could wait for, and nothing here is on the path of a request.

mod diagnosis;
mod health;
mod histogram;
mod http;
mod keys;
mod metrics;
mod peer_links;
mod process;
mod render;
mod settings;
mod tenants;

pub use self::diagnosis::{Diagnosis, Published, SYNC_HANGS_MS, VitalCells, Vitals};
pub use self::health::{Health, Notes, Phase, ShardReport};
pub use self::http::start;
pub use self::keys::{GroupRow, KeyCells, KeyRow, PrefixRows};
pub use self::metrics::{
    ByTenant, CoreHandle, CoreMetrics, Counter, Distribution, Gauge, Metrics, Spec,
};
pub use self::peer_links::PeerLinks;
pub use self::render::catalogue;
pub use self::settings::{ActiveSettings, PERMISSIONS_IGNORED, RISK, SLOW_FAILOVER, Setting};
pub use self::tenants::TenantCells;

//! The calls that show where a client's time goes.

use std::ffi::c_int;
use std::time::Duration;

use crate::ffi::border::{self, Out};
use crate::ffi::handle::Handle;
use crate::ffi::structs::{AcquisitionReport, ErrorReport, MetricsReport};
use crate::objects::{Client, Lock};

fn nanos(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_acquisition_of(lock: Handle<Lock>) -> AcquisitionReport {
    let acquisition = Lock::read(lock, |_, hold| hold.monitor.acquisition());
    AcquisitionReport {
        took_ns: nanos(acquisition.took),
        queued_ns: nanos(acquisition.queued),
        sends: acquisition.sends.into(),
        node: acquisition.node.map_or(0, |node| node.0),
        reserved: [0; 4],
    }
}

#[unsafe(no_mangle)]
extern "C" fn leasehold_metrics_of(
    client: Handle<Client>,
    metrics: *mut MetricsReport,
    error: *mut ErrorReport,
) -> c_int {
    border::call(error, || {
        let (out, client) = (Out::new(metrics, "metrics")?, Client::usable(client)?);
        let metrics = client.api.metrics();
        out.write(MetricsReport {
            waiting: metrics.waiting,
            grants: metrics.grants,
            renewals: metrics.renewals,
            at_risk: metrics.at_risk,
            lost: metrics.lost,
            connects: metrics.connects,
            disconnects: metrics.disconnects,
            renewal_count: metrics.renewal_latency.count,
            renewal_sum_ns: nanos(metrics.renewal_latency.sum),
            renewal_last_ns: nanos(metrics.renewal_latency.last),
            renewal_max_ns: nanos(metrics.renewal_latency.max),
            reserved: [0; 13],
        });
        Ok(())
    })
}

//! Logs the outages that the metadata shows. Every broker does, so that each broker's log has both the start
//! and the end of an outage, even if the controller changes.

use std::collections::BTreeSet;

use quire_engine::controller::Image;
use quire_handlers::outages::find_outages;
use quire_node::findings::{Findings, Reporter};
use quire_protocol::CollectBTree;

#[derive(Default)]
pub(super) struct Outages {
    seen: BTreeSet<String>,
}

impl Outages {
    /// Logs an outage once two checks in a row find it. A failover or a quick restart needs no operator.
    pub(super) fn check(&mut self, image: &Image, findings: &Findings) {
        let mut found = find_outages(image);
        let before =
            std::mem::replace(&mut self.seen, found.iter().map(|it| it.summary.clone()).collect_set());
        found.retain(|finding| before.contains(&finding.summary));
        findings.report(Reporter::Outages, found);
    }
}
